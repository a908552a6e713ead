//! Deadlines end what stalls, and nothing that moves.

use std::thread::sleep;
use std::time::Duration;

use harness::clients::any::Version;
use harness::clients::blocking::upload;
use harness::clients::http1::TlsClient;
use harness::clients::http2::{self, H2Connection};
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};

use crate::every_protocol::{edge_for_all, for_every_protocol};

for_every_protocol! {
    an_answer_that_moves_outlives_every_deadline,
    a_response_that_falls_silent_outlives_the_other_idle_timeouts,
    an_endpoint_that_never_answers_is_given_up,
    a_body_that_never_comes_is_given_up,
}

/// Short against the answer below, long against a slow machine's hiccups between two bytes.
const SHORT: &str = "timeouts: {response_head: 2s, body_idle: 2s, client_idle: 2s, request_head: 2s, upstream_idle: 2s}\n";

/// An edge with short deadlines, whose backend answers byte by byte for twice as long, or never.
fn edge(label: &str) -> (Edge, Backend) {
    let mut edge = edge_for_all(label);
    edge.more.push_str(SHORT);
    let backend = Backend::start(edge.port(9001), |client| {
        while let Some(head) = client.head()? {
            if head.windows(7).any(|part| part == b" /never") {
                return client.until_closed();
            }
            if head.starts_with(b"GET /watch") {
                client.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nx")?;
                // The silence is what is tested.
                sleep(Duration::from_secs(3));
                client.send("x")?;
                continue;
            }
            if head.starts_with(b"GET /short") {
                client.send(OK)?;
                continue;
            }
            client.send("HTTP/1.1 200 OK\r\nContent-Length: 20\r\n\r\n")?;
            for _ in 0..20 {
                // The pace is what is tested here, not a wait for something.
                sleep(Duration::from_millis(200));
                client.send("x")?;
            }
        }
        Ok(())
    })
    .unwrap();
    (edge, backend)
}

fn get(version: Version, path: &str) -> (u16, String) {
    let (edge, _backend) = edge("deadlines");
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    let response = client.get(&format!("https://{HOST}{path}")).unwrap();
    (
        response.status().into(),
        String::from_utf8_lossy(response.body()).into(),
    )
}

fn an_answer_that_moves_outlives_every_deadline(version: Version) {
    assert_eq!(get(version, "/slow"), (200, "x".repeat(20)));
}

fn a_response_that_falls_silent_outlives_the_other_idle_timeouts(version: Version) {
    assert_eq!(get(version, "/watch"), (200, "xx".to_owned()));
}

fn an_endpoint_that_never_answers_is_given_up(version: Version) {
    assert_eq!(get(version, "/never").0, 504);
}

#[test]
fn a_client_that_never_finishes_its_head_is_told_so() {
    let (edge, backend) = edge("slow-head");
    let _router = edge.start().unwrap();
    let mut connection = edge.connect(HOST).unwrap();
    let answer = connection
        .exchange(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n"))
        .unwrap();
    assert_eq!(answer.status, 408);
    assert_eq!(backend.connections(), 0);
}

fn a_body_that_never_comes_is_given_up(version: Version) {
    let (edge, _backend) = edge("slow-body");
    let _router = edge.start().unwrap();
    let request = http::Request::post(format!("https://{HOST}/never")).header("content-length", 5);
    let request = request.body(upload(["he".into(), "".into()])).unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    assert_eq!(client.exchange(request).unwrap().status(), 408);
}

#[test]
fn a_client_that_never_opens_its_window_is_let_go() {
    let (edge, _backend) = edge("window");
    let _router = edge.start().unwrap();
    let tls = TlsClient::new(&edge.ca, &["h2"]);
    http2::run(async {
        let mut closed = h2::client::Builder::new();
        closed.initial_window_size(0);
        let mut connection = H2Connection::open_as(&closed, &tls, edge.https[0], HOST).await?;
        let request = http::Request::get(format!("https://{HOST}/short")).body(())?;
        let answer = connection.start(request).await?.await?;
        assert_eq!(answer.status(), 200);
        // The answer's body waits in the router for a window that stays shut; it must not do so
        // for ever. How the connection ends does not matter.
        let _ = connection.driver.await?;
        drop(answer);
        Ok(())
    })
    .unwrap();
}
