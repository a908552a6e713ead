//! IP allow lists on routes that the router terminates.

use harness::clients::any::{Version, body};
use harness::clients::http1::TlsClient;
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use harness::wait;

use crate::every_protocol::{edge_for_all, for_every_protocol};

for_every_protocol! {
    every_request_is_checked_against_the_current_list,
}

fn allow(edge: &Edge, range: &str) {
    let text = format!(
        "tenant: acme\nupstreams: {{web: {{endpoints: ['{}']}}}}\nroutes: [{{host: {HOST}, upstream: web, allow: [{range}]}}]\n",
        edge.port(9001)
    );
    edge.routes("acme", &text).unwrap();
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
