//! A test double for what Debian's Pebble lacks, renewal information, rate limits and outages: NGINX
//! serves some of the CA's URLs.

use std::net::TcpStream;
use std::process::Command;

use harness::edge::Edge;
use harness::process::Process;
use harness::servers::pebble::Pebble;
use harness::{folder, wait};
use serde_json::json;

const PORT: u16 = 14_443;

/// Points the edge at a directory whose `field` is a URL that NGINX serves with these directives.
/// `front.access` in the edge's directory lists the requests.
pub(super) fn front(edge: &mut Edge, pebble: &Pebble, field: &str, directives: &str) -> Process {
    let address = pebble.port(PORT);
    let mut directory = json!({
        "newNonce": pebble.url("/nonce-plz"),
        "newAccount": pebble.url("/sign-me-up"),
        "newOrder": pebble.url("/order-plz"),
    });
    directory[field] = format!("https://{address}/{field}").into();
    let locations = format!(
        "location = /dir {{ return 200 '{directory}'; }} location /{field} {{ {directives} }}"
    );
    serve(edge, pebble, &locations)
}

/// Points the edge at a proxy for Pebble. Requests below `path` get these directives instead, until
/// [`repair`].
pub(super) fn broken(edge: &mut Edge, pebble: &Pebble, path: &str, directives: &str) -> Process {
    let (origin, flag) = (pebble.url(""), edge.folder().join("repaired"));
    let locations = format!(
        "proxy_set_header Host $http_host;
        location / {{ proxy_pass {origin}; }}
        location {path} {{ if (!-f {}) {{ {directives} }} proxy_pass {origin}; }}",
        flag.display()
    );
    serve(edge, pebble, &locations)
}

pub(super) fn repair(edge: &Edge) {
    folder::write(&edge.folder().join("repaired"), "").unwrap();
}

fn serve(edge: &mut Edge, pebble: &Pebble, locations: &str) -> Process {
    let address = pebble.port(PORT);
    let home = edge.folder().display();
    let [certificate, key] = ["pebble.crt", "pebble.key"].map(|it| pebble.file(it));
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary
        .map(|it| format!("{it}_temp_path {home};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid {home}/front.pid; events {{}}
         http {{ {temporary} access_log {home}/front.access; server {{
           listen {address} ssl; ssl_certificate {}; ssl_certificate_key {};
           {locations}
        }} }}",
        certificate.display(),
        key.display(),
    );
    let file = edge.folder().join("front.conf");
    folder::write(&file, config).unwrap();
    let mut command = Command::new("nginx");
    command.args(["-e", "stderr", "-c"]).arg(file);
    let process = Process::start("front", command, None, edge.folder()).unwrap();
    wait::until_true("NGINX to listen", || TcpStream::connect(address).is_ok()).unwrap();
    let url = format!("https://{address}/dir");
    edge.more = edge.more.replace(&pebble.url("/dir"), &url);
    process
}
