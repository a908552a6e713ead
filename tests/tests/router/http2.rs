//! HTTP/2 towards clients and towards upstreams.

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use harness::ca::KeyKind;
use harness::clients::any::{Version, body};
use harness::clients::blocking::upload;
use harness::clients::http1::TlsClient;
use harness::clients::http2::{self, H2Connection};
use harness::edge::{Edge, Upstream, route_file};
use harness::servers::backend::{Backend, OK};
use harness::servers::nginx::{Ingress, LARGE, MEDIUM, Nginx, pattern};
use harness::tool::Tool;
use harness::{folder, wait};
use http::Request;
use nix::sys::signal::Signal;

use crate::every_protocol::{edge_for_all, for_every_protocol, url};

for_every_protocol! {
    large_bodies_pass_both_ways,
    uploads_reach_an_endpoint_that_reads_late,
    a_body_of_unknown_length_arrives_whole_and_once,
}

const ACME: &str = "shop.acme.example.org";
const GLOBEX: &str = "shop.globex.example.org";

/// Two tenants with an NGINX each: acme plain, globex over TLS.
struct Tenants {
    acme: Nginx,
    globex: Nginx,
    edge: Edge,
}

fn tenants(label: &str, protocol: &'static str) -> Tenants {
    let mut edge = Edge::new(label).unwrap();
    edge.http3 = true;
    let h2 = protocol == "http2";
    edge.certificate(
        "all",
        &["*.acme.example.org", "*.globex.example.org"],
        KeyKind::Ecdsa,
    )
    .unwrap();
    let acme = Ingress {
        plain_http2: h2,
        ..Ingress::plain("acme", "a1", edge.port(31380))
    }
    .start(edge.folder())
    .unwrap();
    let leaf = edge
        .ca
        .issue(&["ingress.globex.internal"], KeyKind::Ecdsa)
        .unwrap();
    let globex = Ingress {
        http: Vec::new(),
        https: Some((vec![edge.port(31390)], &leaf)),
        ..Ingress::plain("globex", "g1", edge.port(31390))
    }
    .start(edge.folder())
    .unwrap();
    folder::write(&edge.folder().join("upstream-ca.pem"), edge.ca.pem()).unwrap();
    let plain = Upstream {
        protocol,
        ..Upstream::plain("workers", &[edge.port(31380)])
    };
    edge.routes("acme", &route_file("acme", &[plain], &[(ACME, "workers")]))
        .unwrap();
    let encrypted = Upstream {
        protocol,
        tls: Some("{server_name: ingress.globex.internal, ca: ../upstream-ca.pem}".into()),
        ..Upstream::plain("workers", &[edge.port(31390)])
    };
    edge.routes(
        "globex",
        &route_file("globex", &[encrypted], &[(GLOBEX, "workers")]),
    )
    .unwrap();
    Tenants { edge, acme, globex }
}

/// h2load against one host of the edge; insists that nothing failed.
fn h2load(edge: &Edge, host: &str, path: &str, options: &[&str], requests: usize) {
    let count = requests.to_string();
    let connect = format!("--connect-to={}", edge.https[0]);
    let url = format!("https://{host}{path}");
    let mut arguments = vec!["-n", &count, &connect];
    arguments.extend(options);
    arguments.push(&url);
    let shown = Tool::new("h2load").args(arguments).succeed().unwrap();
    let done = format!(
        "requests: {requests} total, {requests} started, {requests} done, {requests} succeeded, 0 failed, 0 errored, 0 timeout"
    );
    assert!(shown.contains(&done), "{shown}");
    assert!(
        shown.contains(&format!("status codes: {requests} 2xx")),
        "{shown}"
    );
}

#[test]
fn h2load_fails_at_neither_tenant() {
    let Tenants { edge, acme, globex } = tenants("h2-load", "http1");
    let _router = edge.start().unwrap();
    for (host, nginx) in [(ACME, &acme), (GLOBEX, &globex)] {
        h2load(&edge, host, "/hello", &["-c", "4", "-m", "16"], 1_000);
        assert_eq!(nginx.answered(), 1_000, "each request once");
        h2load(&edge, host, "/files/medium", &["-c", "2", "-m", "8"], 100);
    }
    h2load(&edge, ACME, "/hello", &["--h1", "-c", "4"], 500);
}

#[test]
fn h2load_fails_at_neither_tenant_over_http2_upstreams() {
    let Tenants { edge, acme, globex } = tenants("h2-load-h2", "http2");
    let _router = edge.start().unwrap();
    for (host, nginx) in [(ACME, &acme), (GLOBEX, &globex)] {
        h2load(&edge, host, "/hello", &["-c", "4", "-m", "16"], 1_000);
        assert_eq!(nginx.answered(), 1_000, "each request once");
        h2load(&edge, host, "/hello", &["--h1", "-c", "4"], 200);
    }
}

/// Checks large bodies in both directions with curl, by bytes.
fn large_bodies(tenants: &Tenants) {
    let Tenants { edge, acme, globex } = tenants;
    let upload = edge.folder().join("upload.bin");
    std::fs::write(&upload, pattern(LARGE)).unwrap();
    let download = edge.folder().join("download.bin");
    for (host, nginx) in [(ACME, acme), (GLOBEX, globex)] {
        for version in ["--http2", "--http1.1"] {
            let mut arguments = edge.curl(host).unwrap();
            arguments.extend(
                [
                    version,
                    "--fail",
                    "--output",
                    &download.to_string_lossy(),
                    "--write-out",
                    "%{http_version}",
                ]
                .map(str::to_owned),
            );
            for (path, size) in [("/files/medium", MEDIUM), ("/files/large", LARGE)] {
                let mut arguments = arguments.clone();
                arguments.push(format!("https://{host}{path}"));
                let spoken = Tool::new("curl").args(arguments).succeed().unwrap();
                assert_eq!(version.trim_start_matches("--http"), spoken);
                assert!(
                    std::fs::read(&download).unwrap() == pattern(size),
                    "{host} {path} {version}"
                );
            }
            let name = format!("{}.bin", version.trim_start_matches("--").replace('.', "-"));
            arguments.extend([
                "--upload-file".to_owned(),
                upload.to_string_lossy().into_owned(),
                format!("https://{host}/upload/{name}"),
            ]);
            Tool::new("curl").args(arguments).succeed().unwrap();
            assert!(
                nginx.uploaded(&name).unwrap() == pattern(LARGE),
                "{host} {version}"
            );
        }
    }
}

#[test]
fn curl_moves_large_bodies_both_ways() {
    for protocol in ["http1", "http2"] {
        let tenants = tenants("curl-large", protocol);
        let _router = tenants.edge.start().unwrap();
        large_bodies(&tenants);
    }
}

fn large_bodies_pass_both_ways(version: Version) {
    for protocol in ["http1", "http2"] {
        let Tenants { edge, acme, globex } = &tenants("large", protocol);
        let _router = edge.start().unwrap();
        for (host, nginx) in [(ACME, acme), (GLOBEX, globex)] {
            let mut client = edge.client(version, host).unwrap();
            for (path, size) in [("/files/medium", MEDIUM), ("/files/large", LARGE)] {
                let response = client.get(&format!("https://{host}{path}")).unwrap();
                assert!(*response.body() == pattern(size), "{protocol} {host}{path}");
            }
            let request =
                Request::put(format!("https://{host}/upload/large")).body(body(pattern(LARGE)));
            assert_eq!(client.exchange(request.unwrap()).unwrap().status(), 201);
            assert!(
                nginx.uploaded("large").unwrap() == pattern(LARGE),
                "{protocol} {host}"
            );
        }
    }
}

/// The end of an upload may have to wait in the router's TLS until the endpoint reads on.
fn uploads_reach_an_endpoint_that_reads_late(version: Version) {
    let mut tenants = tenants("h2-late", "http1");
    let _router = tenants.edge.start().unwrap();
    let mut client = tenants.edge.client(version, GLOBEX).unwrap();
    // The kernel takes as much as it likes, and TLS 64 KiB more.
    for size in (1..=48).map(|step| step * 48 * 1024) {
        // Leaves a connection to the endpoint that is used again.
        assert_eq!(
            client
                .get(&format!("https://{GLOBEX}/hello"))
                .unwrap()
                .status(),
            200
        );
        tenants.globex.process.signal(Signal::SIGSTOP);
        let request =
            Request::put(format!("https://{GLOBEX}/upload/{size}")).body(body(pattern(size)));
        let pending = client.start(request.unwrap()).unwrap();
        std::thread::sleep(Duration::from_millis(50));
        tenants.globex.process.signal(Signal::SIGCONT);
        let response = pending.response().with_context(|| format!("{size} bytes"));
        assert_eq!(response.unwrap().status(), 201, "{size} bytes");
    }
}

fn a_body_of_unknown_length_arrives_whole_and_once(version: Version) {
    let edge = edge_for_all("h2-unknown");
    let backend = Backend::answering(edge.port(9001), OK).unwrap();
    let _router = edge.start().unwrap();
    let pieces = upload(["one, ", "two, ", "three"].map(Bytes::from));
    let request = Request::post(url("/up")).body(pieces).unwrap();
    let mut client = edge.client(version, ACME).unwrap();
    assert_eq!(client.exchange(request).unwrap().status(), 200);
    let recorded = backend.text();
    let (head, body) = recorded.split_once("\r\n\r\n").unwrap();
    assert!(
        head.to_ascii_lowercase()
            .contains("transfer-encoding: chunked"),
        "{head}"
    );
    // Without the chunk sizes, which are the router's to choose.
    let text: String = body.split("\r\n").skip(1).step_by(2).collect();
    assert_eq!(text, "one, two, three", "{body:?}");
    assert!(body.ends_with("0\r\n\r\n"));
}

#[test]
fn a_drain_says_goaway_and_lets_streams_finish() {
    let edge = Edge::with_backend("h2-goaway", 9001).unwrap();
    let (backend, go_on) = Backend::gated(edge.port(9001)).unwrap();
    let mut router = edge.start().unwrap();
    let tls = TlsClient::new(&edge.ca, &["h2"]);
    http2::run(async {
        let mut connection = H2Connection::open(&tls, edge.https[0], ACME).await?;
        let request = http::Request::get(format!("https://{ACME}/")).body(())?;
        let pending = connection.start(request).await?;
        while backend.count("GET / ") == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        router.terminate();
        // New streams are refused from the GOAWAY on.
        loop {
            let mut requests = connection.requests.clone();
            if std::future::poll_fn(|cx| requests.poll_ready(cx))
                .await
                .is_err()
            {
                break;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        go_on.send(())?;
        assert_eq!(http2::read(pending).await?.body, b"ok");
        drop(connection.requests);
        connection.driver.await??;
        Ok(())
    })
    .unwrap();
    assert!(
        router.process.wait(wait::PATIENCE).unwrap().success(),
        "{}",
        router.log()
    );
}
