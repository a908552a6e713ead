//! The backend: NGINX, as in the clusters, answering from memory.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};
use harness::servers::nginx::temporary_files;

use crate::process::{self, Cores, Process};
use crate::site::Site;
use crate::tenants::Credentials;

/// Path of an answer of [`SMALL_BYTES`].
pub(crate) const SMALL: &str = "/small";
/// Path of an answer of [`LARGE_BYTES`].
pub(crate) const LARGE: &str = "/large";
/// Path of a response of [`IMAGE_BYTES`].
pub(crate) const IMAGE: &str = "/image";
/// Path of a response of [`DOWNLOAD_BYTES`].
pub(crate) const DOWNLOAD: &str = "/download";
/// Path of a response that no socket buffer holds.
pub(crate) const HUGE: &str = "/huge";
/// Path that answers with the forwarding fields of the request, one per line.
pub(crate) const FORWARDED: &str = "/forwarded";
/// Body of [`SMALL`].
pub(crate) const SMALL_BYTES: usize = 1024;
/// Body of [`LARGE`].
pub(crate) const LARGE_BYTES: usize = 64 * 1024;
/// Body of [`IMAGE`].
pub(crate) const IMAGE_BYTES: usize = 20_000;
/// Body of [`DOWNLOAD`].
pub(crate) const DOWNLOAD_BYTES: usize = 32 << 20;

/// Fields that every contender has to set.
const FIELDS: [&str; 5] = [
    "X-Forwarded-For",
    "X-Forwarded-Proto",
    "X-Forwarded-Host",
    "X-Forwarded-Port",
    "Forwarded",
];

/// How the backend terminates TLS.
pub(crate) struct Tls<'a> {
    /// Has the server certificate.
    pub(crate) site: &'a Site,
    /// If set, a client must present one of these certificates.
    pub(crate) clients: Option<&'a Credentials>,
}

impl Tls<'_> {
    /// The end of the `listen` directive, and the directives that follow it.
    fn directives(self) -> String {
        let (certificate, key) = (self.site.certificate.display(), self.site.key.display());
        let verify = self.clients.map_or_else(String::new, |it| {
            // NGINX requires `ssl_client_certificate` and sends its names in the handshake, where those of all tenants do not fit.
            let (named, trusted) = (it.server_ca.display(), it.client_cas.display());
            format!(
                ";
        ssl_verify_client on;
        ssl_client_certificate {named};
        ssl_trusted_certificate {trusted}"
            )
        });
        format!(
            " ssl;
        ssl_protocols TLSv1.3;
        ssl_conf_command Ciphersuites TLS_AES_128_GCM_SHA256;
        ssl_certificate {certificate};
        ssl_certificate_key {key}{verify}"
        )
    }
}

/// Starts the backend on the client's core.
pub(crate) fn start(
    address: SocketAddr,
    tls: Option<Tls<'_>>,
    home: &Path,
    cores: Cores,
) -> Result<Process> {
    fs::write(home.join("large"), vec![b'x'; LARGE_BYTES]).context("body")?;
    for (name, bytes) in [
        ("image", IMAGE_BYTES),
        ("download", DOWNLOAD_BYTES),
        ("huge", 1 << 30),
    ] {
        fs::File::create(home.join(name))
            .and_then(|file| file.set_len(bytes as u64))
            .context("body")?;
    }
    let path = home.join("nginx.conf");
    fs::write(&path, configuration(address, tls, home)).context("nginx.conf")?;
    let mut command = process::command("nginx");
    command
        .arg("-p")
        .arg(home)
        .arg("-e")
        .arg("stderr")
        .arg("-c")
        .arg(&path);
    let mut backend = Process::start("backend", &command, cores.rig, home)?;
    backend.wait_for(address)?;
    Ok(backend)
}

fn configuration(address: SocketAddr, tls: Option<Tls<'_>>, home: &Path) -> String {
    let tls = tls.map_or_else(String::new, Tls::directives);
    let temporary = temporary_files(home);
    let home = home.display();
    let small = "x".repeat(SMALL_BYTES);
    let fields = FIELDS.map(|name| {
        let variable = name.to_ascii_lowercase().replace('-', "_");
        format!("{name}: $http_{variable}")
    });
    let fields = fields.join("\n");
    format!(
        "\
daemon off;
user root;
worker_processes 1;
pid {home}/nginx.pid;
error_log stderr error;
events {{ worker_connections 8192; }}
http {{
    access_log off;
    {temporary}
    sendfile on;
    tcp_nopush on;
    open_file_cache max=16;
    keepalive_requests 1000000000;
    keepalive_time 24h;
    keepalive_timeout 75s;
    server {{
        listen {address}{tls};
        default_type text/plain;
        root {home};
        location = {SMALL} {{ return 200 \"{small}\"; }}
        location = {LARGE} {{ }}
        location = {IMAGE} {{ }}
        location = {DOWNLOAD} {{ }}
        location = {HUGE} {{ }}
        location = {FORWARDED} {{ return 200 '{fields}'; }}
        location / {{ return 404; }}
    }}
}}
"
    )
}
