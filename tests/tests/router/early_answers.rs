//! Answers that come before the request has ended: status and page arrive whole.

use std::io;
use std::sync::Mutex;
use std::sync::mpsc::channel;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use harness::ca::KeyKind;
use harness::clients::any::{Version, body};
use harness::clients::blocking;
use harness::clients::http1::TlsClient;
use harness::clients::http2::{self, H2Connection};
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::servers::backend::{Backend, Conversation};
use harness::servers::nginx::{Ingress, pattern};
use harness::tool::Tool;
use harness::{folder, wait};
use http::Request;

use crate::every_protocol::{edge_for_all, for_every_protocol};

for_every_protocol! {
    the_page_of_an_endpoint_that_reads_on_arrives_whole,
    the_page_of_an_endpoint_that_resets_arrives_whole,
    a_page_that_comes_long_after_its_head_arrives_whole,
    an_answer_of_the_routers_own_arrives_whole,
    nginx_refuses_an_upload,
    a_drain_cuts_no_page_short,
}

/// Far more than fits into any buffer on the way.
const UPLOAD: usize = 30 * 1024 * 1024;
/// More than three TLS records.
const PAGE: usize = 50_000;

fn page() -> Vec<u8> {
    pattern(PAGE)
}

fn refusal() -> Vec<u8> {
    let head =
        format!("HTTP/1.1 413 Too Large\r\nConnection: close\r\nContent-Length: {PAGE}\r\n\r\n");
    [head.as_bytes(), &page()].concat()
}

/// Refuses each upload after its head.
fn refuse(conversation: &mut Conversation) -> io::Result<()> {
    if conversation.head()?.is_some() {
        conversation.send(refusal())?;
    }
    Ok(())
}

/// Uploads to `host`, `times` times; each is to be answered with `status` and `page`.
fn upload(
    edge: &Edge,
    version: Version,
    (host, has_length): (&str, bool),
    times: u32,
    (status, page): (u16, Option<&[u8]>),
) {
    for round in 0..times {
        let response = match version {
            Version::H1 => upload_by_curl(edge, "--http1.1", host, has_length),
            Version::H2 => upload_by_curl(edge, "--http2", host, has_length),
            // Debian 12's curl has no HTTP/3.
            Version::H3 => upload_by_quinn(edge, host, has_length),
        };
        let response = response.unwrap_or_else(|error| panic!("round {round}: {error:#}"));
        assert_eq!(response.0, status, "round {round}");
        assert!(
            page.is_none_or(|it| it == response.1),
            "{} bytes",
            response.1.len()
        );
    }
}

fn upload_by_curl(
    edge: &Edge,
    option: &str,
    host: &str,
    has_length: bool,
) -> Result<(u16, Vec<u8>)> {
    let (file, page) = (edge.folder().join("large"), edge.folder().join("page"));
    std::fs::File::create(&file)?.set_len(UPLOAD as u64)?;
    std::fs::write(&page, "")?;
    let mut curl = Tool::new("curl")
        .args(edge.curl(host)?)
        .args([option, "-H", "Expect:", "-w", "%{http_code}", "-o"])
        .args([&page])
        .args(["-T"])
        .args([&file]);
    if !has_length {
        curl = curl.args(["-H", "Transfer-Encoding: chunked"]);
    }
    let status = curl.args([format!("https://{host}/")]).succeed()?;
    Ok((status.parse()?, std::fs::read(page)?))
}

fn upload_by_quinn(edge: &Edge, host: &str, has_length: bool) -> Result<(u16, Vec<u8>)> {
    let bytes = vec![0; UPLOAD];
    let content = if has_length {
        body(bytes)
    } else {
        blocking::upload([bytes.into()])
    };
    let request = Request::put(format!("https://{host}/")).body(content)?;
    let response = edge.client(Version::H3, host)?.exchange(request)?;
    Ok((response.status().into(), response.body().to_vec()))
}

fn the_page_of_an_endpoint_that_reads_on_arrives_whole(version: Version) {
    let edge = edge_for_all("early-polite");
    let _backend = Backend::start(edge.port(9001), |conversation| {
        refuse(conversation)?;
        conversation.swallow(UPLOAD as u64)
    })
    .unwrap();
    let _router = edge.start().unwrap();
    upload(&edge, version, (HOST, true), 5, (413, Some(&page())));
}

fn the_page_of_an_endpoint_that_resets_arrives_whole(version: Version) {
    let edge = edge_for_all("early-abrupt");
    let _backend = Backend::start(edge.port(9001), refuse).unwrap();
    let _router = edge.start().unwrap();
    upload(&edge, version, (HOST, true), 5, (413, Some(&page())));
    // Of unknown length, it goes in chunks.
    upload(&edge, version, (HOST, false), 2, (413, Some(&page())));
}

/// curl ends its upload as soon as it has read the head.
fn a_page_that_comes_long_after_its_head_arrives_whole(version: Version) {
    let edge = edge_for_all("early-slow");
    let _backend = Backend::start(edge.port(9001), |conversation| {
        if conversation.head()?.is_none() {
            return Ok(());
        }
        for piece in refusal().chunks(PAGE / 2) {
            conversation.send(piece)?;
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    })
    .unwrap();
    let _router = edge.start().unwrap();
    upload(&edge, version, (HOST, true), 3, (413, Some(&page())));
}

fn an_answer_of_the_routers_own_arrives_whole(version: Version) {
    let edge = edge_for_all("early-own");
    let _router = edge.start().unwrap();
    let page = b"503 Service Unavailable\n";
    upload(&edge, version, (HOST, true), 3, (503, Some(page)));
    let page = b"404 Not Found\n";
    upload(
        &edge,
        version,
        ("nobody.acme.example.org", true),
        3,
        (404, Some(page)),
    );
}

/// An edge that leads to an NGINX that takes no body beyond 1 MiB.
fn with_nginx(
    label: &str,
    protocol: &'static str,
    tls: bool,
) -> (Edge, harness::servers::nginx::Nginx) {
    let edge = edge_for_all(label);
    let address = edge.port(31380);
    let leaf = edge
        .ca
        .issue(&["ingress.internal"], KeyKind::Ecdsa)
        .unwrap();
    folder::write(&edge.folder().join("upstream-ca.pem"), edge.ca.pem()).unwrap();
    let ingress = Ingress {
        http: if tls { Vec::new() } else { vec![address] },
        https: tls.then(|| (vec![address], &leaf)),
        plain_http2: protocol == "http2",
        most_body: "1m",
        ..Ingress::plain("acme", "a1", address)
    };
    let nginx = ingress.start(edge.folder()).unwrap();
    let upstream = Upstream {
        protocol,
        tls: tls.then(|| "{server_name: ingress.internal, ca: ../upstream-ca.pem}".into()),
        ..Upstream::plain("workers", &[address])
    };
    edge.routes(
        "acme",
        &route_file("acme", &[upstream], &[(HOST, "workers")]),
    )
    .unwrap();
    (edge, nginx)
}

fn nginx_refuses_an_upload(version: Version) {
    for (label, protocol, tls) in [
        ("early-nginx-h1", "http1", false),
        ("early-nginx-h1-tls", "http1", true),
        ("early-nginx-h2", "http2", false),
        ("early-nginx-h2-tls", "http2", true),
    ] {
        let (edge, _nginx) = with_nginx(label, protocol, tls);
        let _router = edge.start().unwrap();
        upload(&edge, version, (HOST, true), 3, (413, None));
    }
}

#[test]
fn a_client_that_reads_only_after_it_has_sent_everything_gets_the_page() {
    let edge = Edge::with_backend("early-deaf", 9001).unwrap();
    let _backend = Backend::start(edge.port(9001), refuse).unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.connect(HOST).unwrap();
    client
        .send(format!(
            "PUT / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {UPLOAD}\r\n\r\n"
        ))
        .unwrap();
    for piece in vec![0; UPLOAD].chunks(1024 * 1024) {
        client.send(piece).unwrap();
    }
    let answer = client.response("PUT").unwrap();
    assert_eq!(answer.status, 413);
    assert!(answer.body == page());
    assert!(client.has_ended().unwrap());
}

fn a_drain_cuts_no_page_short(version: Version) {
    let edge = edge_for_all("early-drain");
    let (go_on, gate) = channel::<()>();
    let gate = Mutex::new(gate);
    let backend = Backend::start(edge.port(9001), move |conversation| {
        conversation.head()?;
        let _ = gate.lock().unwrap().recv();
        conversation.send(refusal())
    })
    .unwrap();
    let mut router = edge.start().unwrap();
    std::thread::scope(|scope| {
        let uploading =
            scope.spawn(|| upload(&edge, version, (HOST, true), 1, (413, Some(&page()))));
        backend.wait_for("PUT").unwrap();
        router.terminate();
        wait::until_true("the drain", || edge.connect(HOST).is_err()).unwrap();
        go_on.send(()).unwrap();
        uploading.join().unwrap();
    });
}

#[test]
fn a_stream_ends_with_its_answer_and_then_asks_the_client_to_stop() {
    let edge = Edge::with_backend("early-reset", 9001).unwrap();
    let _backend = Backend::start(edge.port(9001), refuse).unwrap();
    let _router = edge.start().unwrap();
    let tls = TlsClient::new(&edge.ca, &["h2"]);
    http2::run(async {
        let mut connection = H2Connection::open(&tls, edge.https[0], HOST).await?;
        for _ in 0..3 {
            let request = Request::put(format!("https://{HOST}/")).body(())?;
            let mut ready = connection.requests.clone().ready().await?;
            let (answer, mut body) = ready.send_request(request, false)?;
            body.send_data(Bytes::from_static(b"the beginning"), false)?;
            let answer = http2::read(answer).await?;
            assert_eq!(answer.status, 413);
            assert!(answer.body == page());
            let reason = std::future::poll_fn(|cx| body.poll_reset(cx)).await?;
            assert_eq!(reason, h2::Reason::NO_ERROR);
        }
        // The connection is as good as before.
        let answer = connection.get(HOST, "/").await?;
        assert_eq!(answer.status, 413);
        Ok(())
    })
    .unwrap();
}
