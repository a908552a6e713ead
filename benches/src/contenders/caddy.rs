//! Caddy as the edge.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};
use harness::bench::peers::Peers;

use crate::contender::{Launch, Place};
use crate::site::HOST;

/// Writes the `Caddyfile`. Caddy sets the other forwarding headers by itself.
pub(crate) fn launch(place: &Place, peers: &Peers) -> Result<Launch> {
    let (http, https, backend) = (place.http.port(), place.https.port(), place.backend);
    let (certificate, key) = (place.certificate.display(), place.key.display());
    let mut tls = String::new();
    if let Some(credentials) = &place.credentials {
        // Go presents only a chain with a certificate from a CA that the backend names, and that names only its own.
        let (pair, ca) = (place.home.join("client.pem"), &credentials.server_ca);
        fs::write(
            &pair,
            [fs::read(credentials.pair(0))?, fs::read(ca)?].concat(),
        )?;
        let (pair, ca) = (pair.display(), ca.display());
        tls = format!(
            "tls_trust_pool file {ca}\ntls_server_name {HOST}\ntls_client_auth {pair} {pair}"
        );
    }
    let configuration = format!(
        "\
{{
    admin off
    auto_https off
    persist_config off
}}
http://:{http} {{
    redir https://{{host}}{{uri}} 308
}}
https://:{https} {{
    tls {certificate} {key}
    reverse_proxy {backend} {{
        header_up X-Forwarded-Port 443
        header_up Forwarded for={{remote_host}};host={{host}};proto=https
        transport http {{
            versions 1.1
            compression off
            keepalive_idle_conns_per_host 256
            {tls}
        }}
    }}
}}
"
    );
    let path = place.home.join("Caddyfile");
    fs::write(&path, &configuration).context("Caddyfile")?;
    // It collects garbage a quarter as often as by default, and keeps its state out of the user's home.
    let mut command = Command::new("env");
    command
        .arg("GOGC=400")
        .arg(format!("HOME={}", place.home.display()));
    command
        .arg(peers.caddy())
        .args(["run", "--config"])
        .arg(&path);
    Ok(Launch {
        command,
        configuration,
    })
}
