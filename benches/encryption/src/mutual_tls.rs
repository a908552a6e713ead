//! Requests from a router to NGINX: in plain text, and by mutual TLS.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::bench::measure::cpu;
use harness::ca::{Ca, KeyKind};
use harness::folder::{Folder, write, write_secret};
use harness::hosts::namespace::Namespace;
use harness::process::Process;
use harness::program;
use harness::servers::nginx::temporary_files;
use harness::tool::Tool;
use harness::wait::until_true;

use crate::comparison::{Comparison, Variant, interleave};

const CONNECTIONS: u32 = 16;

/// The title, the path, and the number of requests in a round.
const CASES: [(&str, &str, u32); 3] = [
    ("1 KiB, kept-alive connection", "small", 20_000),
    ("100 KiB, kept-alive connection", "large", 2_000),
    ("1 KiB, new connection", "close", 1_000),
];

const ROUTER: &str = r#"
https: {addresses: ["127.0.0.1:443"]}
certificates: {directory: certificates, default: server}
routes: [routes.d]
workers: 1
access_log: false
registry:
  state: state
  api:
    addresses: ["127.0.0.1:8444"]
    certificate: certificates/server.crt
    key: certificates/server.key
    client_ca: ca.crt
"#;

const ROUTES: &str = r#"
tenant: bench
upstreams:
  plain: {protocol: http1, endpoints: ["127.0.0.1:31380"]}
  encrypted:
    protocol: http1
    endpoints: ["127.0.0.1:31390"]
    tls: {server_name: ingress.example.org, ca: ../ca.crt, client_certificate: true}
routes:
  - {host: plain.example.org, upstream: plain}
  - {host: encrypted.example.org, upstream: encrypted}
"#;

pub(crate) fn measure(rounds: u32) -> Result<Comparison> {
    let (directory, host) = (Folder::new("mutual-tls")?, Namespace::new()?);
    let home = directory.path();
    write_files(home)?;
    let arguments = ["run", "--config", "router.yaml"];
    let router = start(&host, home, &program::binary("router")?, &arguments, 8444)?;
    write(&home.join("routers.crt"), client_ca(&host, home)?)?;
    let arguments = ["-e", "stderr", "-p", ".", "-c", "nginx.conf"];
    let nginx = start(&host, home, Path::new("nginx"), &arguments, 31390)?;
    until_true("a request by mutual TLS", || {
        load(&host, Variant::Encrypted, "small", CONNECTIONS).is_ok()
    })
    .with_context(|| router.log() + &nginx.log())?;

    let clocks = || anyhow::Ok([cpu(&[router.pid()])?, cpu(&[nginx.pid()])?]);
    let mut rows = Vec::new();
    for (title, path, requests) in CASES {
        let names = ["router", "NGINX"].map(|it| format!("{title}: {it}, µs"));
        rows.extend(interleave(rounds, names, |variant| {
            // Fills the connection pool, or empties it for `close`.
            load(&host, variant, path, requests / 10)?;
            let before = clocks()?;
            load(&host, variant, path, requests)?;
            let after = clocks()?;
            Ok([0, 1].map(|it| ((after[it] - before[it]) / requests).as_secs_f64() * 1e6))
        })?);
    }
    let version = Tool::new("nginx").args(["-v"]).run()?.stderr;
    let version = version.trim().rsplit('/').next().unwrap_or_default();
    let method = format!("- The figures are CPU time per request, user and kernel. The router and NGINX {version} each have one worker and no access log.
- h2load sends HTTP/1.1 over {CONNECTIONS} kept-alive TLS connections to the router, on loopback. The run fails unless every response is 2xx.
- As in a cluster, NGINX's HTTP server ends TLS 1.3, verifies the router's certificate and resumes no session.
  NGINX serves a file itself; an ingress would also proxy to a pod, in both variants.
- For \"new connection\", NGINX closes the connection after each response. This is the worst case: routers keep connections alive.");
    Ok(Comparison {
        title: "Mutual TLS from router to ingress",
        rows,
        method,
    })
}

fn write_files(home: &Path) -> Result<()> {
    for name in ["certificates", "routes.d"] {
        fs::create_dir(home.join(name))?;
    }
    let ca = Ca::new("bench")?;
    let server = ca.issue(&["*.example.org", "127.0.0.1"], KeyKind::Ecdsa)?;
    server.write(&home.join("certificates"), "server")?;
    let ingress = ca.issue(&["ingress.example.org"], KeyKind::Ecdsa)?;
    write_secret(&home.join("ingress.pem"), ingress.chain + &ingress.key)?;
    let operator = ca.issue_client("spiffe://gatehouse/operator/bench")?;
    operator.write(home, "operator")?;
    write(&home.join("ca.crt"), ca.pem())?;
    write(&home.join("router.yaml"), ROUTER)?;
    write(&home.join("routes.d/bench.yaml"), ROUTES)?;
    write(&home.join("nginx.conf"), nginx_configuration(home))?;
    for (name, kib) in [("small", 1), ("close", 1), ("large", 100)] {
        write(&home.join(name), vec![b'x'; kib << 10])?;
    }
    Ok(())
}

fn nginx_configuration(home: &Path) -> String {
    let (temporary, home) = (temporary_files(home), home.display());
    format!(
        r#"daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
  {temporary}
  access_log off;
  keepalive_requests 1000000;
  server {{
    listen 127.0.0.1:31380;
    root {home};
    location = /close {{ keepalive_timeout 0; }}
  }}
  geo $certificate {{ default {home}/ingress.pem; }}
  server {{
    listen 127.0.0.1:31390 ssl;
    ssl_protocols TLSv1.3;
    ssl_certificate $certificate;
    ssl_certificate_key $certificate;
    ssl_client_certificate {home}/routers.crt;
    ssl_verify_client on;
    ssl_session_tickets off;
    root {home};
    location = /close {{ keepalive_timeout 0; }}
  }}
}}
"#
    )
}

fn start(
    host: &Namespace,
    home: &Path,
    binary: &Path,
    arguments: &[&str],
    port: u16,
) -> Result<Process> {
    let name = binary.file_name().unwrap_or_default().to_string_lossy();
    let mut command = Command::new(binary);
    command.args(arguments).current_dir(home);
    let process = Process::start(&name, command, Some(host), home)?;
    let listens = || host.run(|| TcpStream::connect(("127.0.0.1", port)).is_ok());
    until_true(&format!("{name} to listen"), listens).with_context(|| process.log())?;
    Ok(process)
}

/// The CA of the certificates that the router presents to the tenant.
fn client_ca(host: &Namespace, home: &Path) -> Result<String> {
    let arguments = "registry --registry https://127.0.0.1:8444 --ca ca.crt \
                     --certificate operator.crt --key operator.key client-ca get bench";
    let router = Tool::new(&program::binary("router")?.to_string_lossy());
    let router = router.args(arguments.split(' ')).folder(home);
    router.namespace(Some(host)).succeed()
}

fn load(host: &Namespace, variant: Variant, path: &str, requests: u32) -> Result<()> {
    let name = match variant {
        Variant::Plain => "plain",
        Variant::Encrypted => "encrypted",
    };
    let arguments = format!(
        "--h1 --clients={CONNECTIONS} --requests={requests} --connect-to=127.0.0.1:443 \
         https://{name}.example.org/{path}"
    );
    let h2load = Tool::new("h2load").args(arguments.split(' '));
    let output = h2load.namespace(Some(host)).succeed()?;
    let expected = [format!(" {requests} succeeded"), format!(" {requests} 2xx")];
    ensure!(
        expected.iter().all(|it| output.contains(it)),
        "requests failed:\n{output}"
    );
    Ok(())
}
