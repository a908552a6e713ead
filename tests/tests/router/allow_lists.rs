//! IP allow lists on routes that the router terminates.

use std::io::Read as _;
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use harness::clients::any::{Version, body};
use harness::clients::http1::TlsClient;
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use harness::wait;

use crate::every_protocol::{edge_for_all, for_every_protocol};

for_every_protocol! {
    every_request_is_checked_against_the_current_list,
    an_open_response_ends_only_when_its_client_is_excluded,
}

fn allow(edge: &Edge, range: &str) {
    let text = format!(
        "tenant: acme\nupstreams: {{web: {{endpoints: ['{}']}}}}\nroutes: [{{host: {HOST}, upstream: web, allow: [{range}]}}]\n",
        edge.port(9001)
    );
    edge.routes("acme", &text).unwrap();
}

/// The response is silent, as a watch may be.
fn an_open_response_ends_only_when_its_client_is_excluded(version: Version) {
    let edge = edge_for_all("allow-open");
    allow(&edge, "127.0.0.0/8");
    let next_event = Arc::new(Barrier::new(2));
    let barrier = Arc::clone(&next_event);
    let _backend = Backend::start(edge.port(9001), move |conversation| {
        conversation.request()?;
        conversation.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")?;
        barrier.wait();
        conversation.send("5\r\nevent\r\n")?;
        conversation.request().map(drop)
    })
    .unwrap();
    let mut router = edge.start().unwrap();
    let client = edge.client(version, HOST).unwrap();
    let response = client.download(&format!("https://{HOST}/")).unwrap();
    let mut events = response.into_body();

    allow(&edge, "127.0.0.0/8, 192.0.2.0/24");
    router.reload();
    // Open requests check their routes once a second.
    thread::sleep(Duration::from_millis(1500));
    next_event.wait();
    events.read_exact(&mut [0; 5]).unwrap();

    allow(&edge, "192.0.2.0/24");
    router.reload();
    router
        .wait_for_log(&["client-not-allowed", "\"status\":200"])
        .unwrap();
    assert!(events.read(&mut [0]).is_err());
}

fn every_request_is_checked_against_the_current_list(version: Version) {
    let mut edge = edge_for_all("allow");
    edge.more = "trusted_proxies: [127.0.0.0/8]\n".into();
    allow(&edge, "127.0.0.0/8");
    let backend = Backend::answering(edge.port(9001), OK).unwrap();
    let mut router = edge.start().unwrap();
    let request = || {
        http::Request::get(format!("https://{HOST}/"))
            .header("x-forwarded-for", "192.0.2.1")
            .body(body(""))
            .unwrap()
    };
    let mut open = edge.client(version, HOST).unwrap();
    assert_eq!(open.exchange(request()).unwrap().status(), 200);

    allow(&edge, "192.0.2.0/24");
    router.reload();
    wait::until_true("403", || open.exchange(request()).unwrap().status() == 403).unwrap();
    let forwarded = backend.count("GET");
    let mut new = edge.client(version, HOST).unwrap();
    assert_eq!(new.exchange(request()).unwrap().status(), 403);
    assert_eq!(backend.count("GET"), forwarded);
    let rejected = "router_refusals_total{reason=\"client-not-allowed\"}";
    router.wait_for_metric(rejected, 2).unwrap();
}

#[test]
fn behind_a_balancer_the_client_is_checked_and_not_the_balancer() {
    let mut edge = Edge::with_backend("allow-balancer", 9001).unwrap();
    edge.more = "proxy_protocol: [127.0.0.0/8]\n".into();
    allow(&edge, "127.0.0.0/8, 198.51.100.9");
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    let _router = edge.start().unwrap();
    let tls = TlsClient::new(&edge.ca, &["http/1.1"]);
    for (client, status) in [("198.51.100.9", 200), ("198.51.100.10", 403)] {
        let header = format!("PROXY TCP4 {client} 192.0.2.1 50000 443\r\n");
        let connection = tls.connect_after(&[header.as_bytes()], edge.https[0], HOST);
        let response = connection
            .unwrap()
            .exchange(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n"));
        assert_eq!(response.unwrap().status, status);
    }
}
