//! HAProxy as the edge.

use std::fs;
use std::net::SocketAddr;

use anyhow::{Context, Result};

use crate::built::Built;
use crate::contender::{Launch, Place, Setup};
use crate::neighbour::{MAX_RATE, MAX_REQUESTS, NOISY_HOST};
use crate::site::HOST;

/// Writes `haproxy.cfg` and the joined certificate and key that HAProxy wants.
pub(crate) fn launch(place: &Place, built: &Built) -> Result<Launch> {
    let pair = place.home.join("pair.pem");
    let certificate = fs::read_to_string(&place.certificate).context("certificate")?;
    let key = fs::read_to_string(&place.key).context("key")?;
    fs::write(&pair, certificate + &key).context("pair.pem")?;
    let configuration = match place.setup {
        Setup::Passthrough(backend) => passthrough(place, backend),
        _ => configuration(place, &pair.display().to_string()),
    };
    let path = place.home.join("haproxy.cfg");
    fs::write(&path, &configuration).context("haproxy.cfg")?;
    let mut command = built.peer("haproxy")?;
    command.arg("-db").arg("-f").arg(&path);
    Ok(Launch {
        command,
        configuration,
    })
}

fn configuration(place: &Place, pair: &str) -> String {
    let Place {
        http,
        https,
        backend,
        ..
    } = place;
    let neighbour = place.setup.neighbour().map_or_else(String::new, |backend| {
        format!(
            "    use_backend noisy if {{ req.hdr(host),field(1,:) -m str {NOISY_HOST} }}
backend noisy
    http-request return status 429 if {{ be_sess_rate gt {MAX_RATE} }}
    http-request return status 503 if {{ be_conn gt {MAX_REQUESTS} }}
    server worker {backend}
"
        )
    });
    format!(
        "\
global
    nbthread 1
    maxconn 9500
    ssl-default-bind-options ssl-min-ver TLSv1.2
    ssl-default-bind-curves X25519:P-256
defaults
    mode http
    timeout connect 3s
    timeout client 600s
    timeout server 60s
    timeout http-keep-alive 600s
    timeout http-request 10s
    http-reuse always
frontend plain
    bind {http}
    http-request redirect scheme https code 308
frontend secure
    bind {https} ssl crt {pair} alpn h2,http/1.1
    http-request del-header X-Forwarded-For
    option forwardfor
    http-request set-header X-Forwarded-Proto https
    http-request set-header X-Forwarded-Host %[req.hdr(host)]
    http-request set-header X-Forwarded-Port 443
    http-request set-header Forwarded for=%[src];host=%[req.hdr(host)];proto=https
    use_backend workers if {{ req.hdr(host),field(1,:) -m str {HOST} }}
    default_backend nobody
{neighbour}backend workers
    server worker {backend}
backend nobody
    http-request deny deny_status 404
"
    )
}

fn passthrough(place: &Place, backend: SocketAddr) -> String {
    let https = place.https;
    format!(
        "\
global
    nbthread 1
    maxconn 1000
    tune.bufsize 65536
defaults
    mode tcp
    timeout connect 3s
    timeout client 600s
    timeout server 600s
    option splice-response
frontend secure
    bind {https}
    tcp-request inspect-delay 10s
    tcp-request content accept if {{ req.ssl_hello_type 1 }}
    use_backend workers if {{ req.ssl_sni -i {HOST} }}
backend workers
    server worker {backend}
"
    )
}
