//! HAProxy as the edge.

use std::fs::{self, File};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::{io, thread};

use anyhow::{Context, Result};
use harness::bench::peers::Peers;

use crate::contender::{Launch, Place, Setup};
use crate::neighbour::{MAX_RATE, MAX_REQUESTS, NOISY_HOST};
use crate::site::HOST;
use crate::tenants;

/// The fields of the router's access log, as far as HAProxy has them.
const LOG_FORMAT: &str = concat!(
    r#"{"time":"%tr","client":"%ci:%cp","protocol":"%HV","tls":"%sslv","resumed":%[ssl_fc_is_resumed],"#,
    r#""method":"%HM","host":"%[capture.req.hdr(0),json]","path":"%[capture.req.uri,json]","status":%ST,"#,
    r#""request_bytes":%U,"response_bytes":%B,"duration":%Ta,"tenant":"%b","upstream":"workers","#,
    r#""endpoint":"%si:%sp","target":"access"}"#,
);

/// Writes `haproxy.cfg` and the joined certificate and key that HAProxy wants.
pub(crate) fn launch(place: &Place, peers: &Peers) -> Result<Launch> {
    let pair = place.home.join("pair.pem");
    let certificate = fs::read_to_string(&place.certificate).context("certificate")?;
    let key = fs::read_to_string(&place.key).context("key")?;
    fs::write(&pair, certificate + &key).context("pair.pem")?;
    let line = |it| format!("{} {}\n", tenants::host(it), tenants::name(it));
    let hosts: String = place.setup.tenants().map(line).collect();
    fs::write(place.home.join("hosts.map"), hosts).context("hosts.map")?;
    if let Some(file) = &place.access_log {
        collect_log(&place.home.join("log.sock"), file).context("HAProxy's log socket")?;
    }
    let configuration = match place.setup {
        Setup::Passthrough => passthrough(place),
        _ => configuration(place, &pair.display().to_string()),
    };
    let path = place.home.join("haproxy.cfg");
    fs::write(&path, &configuration).context("haproxy.cfg")?;
    let mut command = peers.command("haproxy");
    command.arg("-db").arg("-f").arg(&path);
    Ok(Launch {
        command,
        configuration,
    })
}

/// HAProxy buffers its log only on the way to a socket. This copies it to a file, on the client's core.
fn collect_log(socket: &Path, file: &Path) -> io::Result<()> {
    let (listener, mut file) = (UnixListener::bind(socket)?, File::create(file)?);
    // After an error lines are missing, which fails the window.
    thread::spawn(move || io::copy(&mut listener.accept()?.0, &mut file));
    Ok(())
}

fn configuration(place: &Place, pair: &str) -> String {
    let (http, https, home) = (place.http, place.https, place.home.display());
    let backends: String = place.setup.tenants().map(|it| backend(place, it)).collect();
    let connections = place.setup.connections();
    let quic = match place.setup {
        Setup::Http3 => format!("\n    bind quic4@{https} ssl crt {pair} alpn h3"),
        _ => String::new(),
    };
    let choice = match place.setup {
        Setup::ManyTenants => format!("%[req.hdr(host),field(1,:),map_str({home}/hosts.map)]"),
        _ => format!(
            "{} if {{ req.hdr(host),field(1,:) -m str {HOST} }}",
            tenants::name(0)
        ),
    };
    let log = place.access_log.as_ref().map_or_else(String::new, |_| {
        format!(
            "    capture request header Host len 255
    option dontlognull
    log ring@access local0
    log-format '{LOG_FORMAT}'
ring access
    format raw
    size 4194304
    timeout connect 3s
    timeout server 600s
    server file unix@{home}/log.sock
"
        )
    });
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
    maxconn {connections}
    no strict-limits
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
    default-server pool-purge-delay 55s
frontend plain
    bind {http}
    http-request redirect scheme https code 308
frontend secure
    bind {https} ssl crt {pair} alpn h2,http/1.1{quic}
    http-request del-header X-Forwarded-For
    option forwardfor
    http-request set-header X-Forwarded-Proto https
    http-request set-header X-Forwarded-Host %[req.hdr(host)]
    http-request set-header X-Forwarded-Port 443
    http-request set-header Forwarded for=%[src];host=%[req.hdr(host)];proto=https
    use_backend {choice}
    default_backend nobody
{neighbour}{log}{backends}backend nobody
    http-request deny deny_status 404
"
    )
}

fn backend(place: &Place, tenant: u32) -> String {
    let tls = place.credentials.as_ref().map_or_else(String::new, |it| {
        let pair = it.pair(tenant);
        let (ca, pair) = (it.server_ca.display(), pair.display());
        format!(" ssl verify required ca-file {ca} sni str({HOST}) crt {pair}")
    });
    let (name, address) = (tenants::name(tenant), place.backend);
    format!("backend {name}\n    server worker {address}{tls}\n")
}

fn passthrough(place: &Place) -> String {
    let Place { https, backend, .. } = place;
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
