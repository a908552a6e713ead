//! The first configuration: one name, one endpoint, and a registry for whatever comes next.

use std::net::SocketAddr;
use std::path::Path;

use config::route::HostMatch;

use super::{Made, folder, write_public};

/// Writes it where nothing is. `is_root` says which ports can be had.
pub(super) fn write(
    file: &Path,
    host: &HostMatch,
    endpoint: SocketAddr,
    is_root: bool,
    made: &mut Vec<Made>,
) -> anyhow::Result<()> {
    let routes = file.with_file_name("routes.d");
    folder(&routes)?;
    let first = routes.join("first.yaml");
    anyhow::ensure!(!first.exists(), "{} already exists", first.display());
    write_public(&first, &route(host, endpoint))?;
    write_public(file, &router(is_root))?;
    made.push(Made::new(file, "router configuration"));
    made.push(Made::new(
        &first,
        format!("route from {host} to {endpoint}"),
    ));
    Ok(())
}

fn router(is_root: bool) -> String {
    // Others can use neither the usual ports nor /var/lib.
    let (listeners, state) = if is_root {
        ("https: {http3: true}\n", "/var/lib/gatehouse/router")
    } else {
        let listeners = "\
http: {addresses: [\"127.0.0.1:8080\"], https_port: 8443}
https: {addresses: [\"127.0.0.1:8443\"], http3: true}
";
        (listeners, "state")
    };
    format!(
        "\
{listeners}certificates: {{directory: certs}}     # NAME.crt and NAME.key pairs; host names are read from the certificates
routes: [routes.d]                   # loads every *.yaml in this directory
admin: 127.0.0.1:9180                # status page and metrics
registry:                            # route registry, for routes that registrars announce
  state: {state}
  api:
    addresses: [\"127.0.0.1:8444\"]
    certificate: registry.crt
    key: registry.key
    operators: operators.tokens
"
    )
}

fn route(host: &HostMatch, endpoint: SocketAddr) -> String {
    format!(
        "\
tenant: first
upstreams:
  app: {{endpoints: [\"{endpoint}\"]}}
routes:
  - {{host: \"{host}\", upstream: app}}
"
    )
}
