//! Gatehouse's router.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use harness::folder::write_secret;

use crate::contender::{Launch, Place, Setup, first_line};
use crate::neighbour::{MAX_RATE, MAX_REQUESTS, NOISY_HOST};
use crate::site::HOST;
use crate::tenants::{self, SECRET_FILE};

/// Writes `router.yaml`, a route file for each tenant and a certificate folder.
pub(crate) fn launch(place: &Place, binary: &Path) -> Result<Launch> {
    let certificates = place.home.join("certificates");
    let routes = place.home.join("routes.d");
    fs::create_dir_all(&certificates).context("certificate folder")?;
    fs::create_dir_all(&routes).context("route folder")?;
    fs::copy(&place.certificate, certificates.join("bench.crt")).context("certificate")?;
    let key = certificates.join("bench.key");
    fs::copy(&place.key, &key).context("key")?;
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).context("key")?;

    let mut settings = settings(place, &certificates);
    if let Some(credentials) = &place.credentials {
        let state = place.home.join("state");
        fs::create_dir_all(&state).context("state directory")?;
        write_secret(&state.join(SECRET_FILE), fs::read(&credentials.secret)?)?;
        settings.push_str("registry: {state: state}\n");
    }
    let path = place.home.join("router.yaml");
    fs::write(&path, &settings).context("router.yaml")?;
    let mut command = Command::new(binary);
    command.arg("run").arg("--config").arg(&path);
    let mut configuration = settings;
    let mut add = |tenant: &str, route: &str| {
        configuration.push_str(&format!("\n# routes.d/{tenant}.yaml\n{route}"));
        fs::write(routes.join(tenant).with_extension("yaml"), route).context("route file")
    };
    for tenant in place.setup.tenants() {
        add(&tenants::name(tenant), &route(place, tenant))?;
    }
    if let Some(backend) = place.setup.neighbour() {
        let route = format!(
            "\
tenant: noisy
limits: {{requests: {MAX_REQUESTS}, requests_per_second: {MAX_RATE}}}
upstreams:
  workers: {{endpoints: [\"{backend}\"]}}
routes:
  - {{host: \"{NOISY_HOST}\", upstream: workers}}
"
        );
        add("noisy", &route)?;
    }
    Ok(Launch {
        command,
        configuration,
    })
}

pub(crate) fn version(binary: &Path) -> String {
    first_line(binary, &["--version"])
}

fn settings(place: &Place, certificates: &Path) -> String {
    let Place { http, https, .. } = place;
    let certificates = certificates.display();
    // A baseline may predate the setting.
    let http3 = if place.setup == Setup::Http3 {
        ", http3: true"
    } else {
        ""
    };
    let log = match &place.access_log {
        Some(file) => format!("access_log_file: {}", file.display()),
        None => "access_log: false".to_owned(),
    };
    format!(
        "\
http: {{addresses: [\"{http}\"], redirect: 308}}
https: {{addresses: [\"{https}\"]{http3}}}
certificates: {{directory: {certificates}, default: bench}}
routes: [routes.d]
state: state
workers: 1
{log}
timeouts: {{client_idle: 600s}}
limits: {{idle_per_endpoint: 256}}
"
    )
}

fn route(place: &Place, tenant: u32) -> String {
    let (name, host, backend) = (tenants::name(tenant), tenants::host(tenant), place.backend);
    let protocol = match place.setup {
        Setup::Passthrough => "passthrough: true",
        _ => "protocol: http1",
    };
    let tls = place.credentials.as_ref().map_or_else(String::new, |it| {
        let ca = it.server_ca.display();
        format!(", tls: {{server_name: {HOST}, ca: {ca}, client_certificate: true}}")
    });
    format!(
        "\
tenant: {name}
upstreams:
  workers: {{{protocol}, endpoints: [\"{backend}\"]{tls}}}
routes:
  - {{host: \"{host}\", upstream: workers}}
"
    )
}
