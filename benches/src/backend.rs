//! The backend: NGINX, as in the clusters, answering from memory.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};
use harness::servers::nginx::temporary_files;

use crate::process::{self, Cores, Process};
use crate::site::Site;

/// Path of an answer of [`SMALL_BYTES`].
pub(crate) const SMALL: &str = "/small";
/// Path of an answer of [`LARGE_BYTES`].
pub(crate) const LARGE: &str = "/large";
/// Path of a response that no socket buffer holds.
pub(crate) const HUGE: &str = "/huge";
/// Path that answers with the forwarding fields of the request, one per line.
pub(crate) const FORWARDED: &str = "/forwarded";
/// Body of [`SMALL`].
pub(crate) const SMALL_BYTES: usize = 1024;
/// Body of [`LARGE`].
pub(crate) const LARGE_BYTES: usize = 64 * 1024;

/// Fields that every contender has to set.
const FIELDS: [&str; 5] = [
    "X-Forwarded-For",
    "X-Forwarded-Proto",
    "X-Forwarded-Host",
    "X-Forwarded-Port",
    "Forwarded",
];

/// Starts the backend on the client's core. With `tls` it terminates TLS with that site's certificate.
pub(crate) fn start(
    address: SocketAddr,
    tls: Option<&Site>,
    home: &Path,
    cores: Cores,
) -> Result<Process> {
    fs::write(home.join("large"), vec![b'x'; LARGE_BYTES]).context("body")?;
    fs::File::create(home.join("huge"))
        .and_then(|file| file.set_len(1 << 30))
        .context("body")?;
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

fn configuration(address: SocketAddr, tls: Option<&Site>, home: &Path) -> String {
    let tls = tls.map_or_else(String::new, |site| {
        let (certificate, key) = (site.certificate.display(), site.key.display());
        format!(
            " ssl; ssl_protocols TLSv1.3; ssl_certificate {certificate}; ssl_certificate_key {key}"
        )
    });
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
events {{ worker_connections 4096; }}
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
        location = {HUGE} {{ }}
        location = {FORWARDED} {{ return 200 '{fields}'; }}
        location / {{ return 404; }}
    }}
}}
"
    )
}
