//! TLS passthrough: the client's handshake is with the endpoint, on the port where the router terminates other names.

use std::io::{self, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use harness::ca::{Ca, KeyKind};
use harness::clients::http1::{Connection, TlsClient};
use harness::clients::http2::{self, H2Connection};
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use harness::servers::nginx::{Ingress, LARGE, Nginx, pattern};
use harness::wait;
use rustls::ClientConnection;

use crate::tenant_limits::get;

/// Under the same wildcard certificate as [`HOST`].
const API: &str = "api.acme.example.org";
const OPEN: &str = "router_passthrough_connections_open ";
const ACCESS_DENIED: [u8; 7] = [21, 3, 3, 0, 2, 2, 49];
const INTERNAL_ERROR: [u8; 7] = [21, 3, 3, 0, 2, 2, 80];

/// [`HOST`] is terminated, and [`API`] passed through to `ports`. `upstream` and `route` are more fields for the latter.
fn edge(ports: &[u16], upstream: &str, route: &str) -> Edge {
    let edge = Edge::with_backend("passthrough", 9000).unwrap();
    let endpoints: Vec<_> = ports.iter().map(|it| edge.port(*it).to_string()).collect();
    let text = format!(
        "tenant: acme\nupstreams: {{api: {{endpoints: {endpoints:?}, passthrough: true, {upstream}}}}}\n\
         routes: [{{host: {API}, upstream: api, {route}}}, {{host: '*.example.net', upstream: api}}]\n"
    );
    edge.routes("api", &text).unwrap();
    edge
}

/// NGINX at port 9001 with a certificate that the router does not have, and a client that trusts only that one.
fn nginx(edge: &Edge) -> (Nginx, TlsClient) {
    let ca = Ca::new("the tenant's CA").unwrap();
    let leaf = ca.issue(&[API, "a.example.net"], KeyKind::Ecdsa).unwrap();
    let ingress = Ingress {
        https: Some((vec![edge.port(9001)], &leaf)),
        ..Ingress::plain("acme", "w1", edge.port(9080))
    };
    let nginx = ingress.start(edge.folder()).unwrap();
    (nginx, TlsClient::new(&ca, &["http/1.1"]))
}

fn client_hello(edge: &Edge) -> Vec<u8> {
    let config = TlsClient::new(&edge.ca, &[]).config();
    let mut client = ClientConnection::new(config, API.try_into().unwrap()).unwrap();
    let mut hello = Vec::new();
    client.write_tls(&mut hello).unwrap();
    hello
}

/// A connection on which `before` and a ClientHello for [`API`] were sent.
fn begin(edge: &Edge, before: &str) -> Connection {
    let mut client = Connection::plain(edge.https[0]).unwrap();
    client
        .send([before.as_bytes(), &client_hello(edge)].concat())
        .unwrap();
    client
}

fn echo(edge: &Edge, port: u16) -> Backend {
    let backend = Backend::start(edge.port(port), |it| {
        loop {
            match it.some()? {
                bytes if bytes.is_empty() => return Ok(()),
                bytes => it.send(bytes)?,
            }
        }
    });
    backend.unwrap()
}

fn ping(client: &mut Connection) {
    client.send("are you there?").unwrap();
    client.take_through(b"are you there?").unwrap();
}

#[test]
fn the_endpoint_terminates_tls_on_the_same_port_as_the_router() {
    let edge = edge(&[9001], "", "");
    let _plain = Backend::answering(edge.port(9000), OK).unwrap();
    let (_nginx, tls) = nginx(&edge);
    let router = edge.start().unwrap();
    assert_eq!(get(&edge, HOST).status, 200);
    for name in [API, "a.example.net"] {
        let mut client = tls.connect(edge.https[0], name).unwrap();
        let response = client.exchange("GET /files/large HTTP/1.1\r\nHost: x\r\n\r\n");
        assert!(response.unwrap().body == pattern(LARGE));
        assert_eq!(router.metric(OPEN).unwrap(), 1);
        drop(client);
        router.wait_for_metric(OPEN, 0).unwrap();
    }
    let endpoint = edge.port(9001).to_string();
    let logged = [
        "\"protocol\":\"passthrough\"",
        API,
        "\"status\":200",
        "\"tenant\":\"acme\"",
        &endpoint,
    ];
    router.wait_for_log(&logged).unwrap();
    let counted = "router_requests_total{protocol=\"passthrough\",status=\"2xx\"}";
    assert_eq!(router.metric(counted).unwrap(), 2);
    assert!(router.metric("router_client_bytes_sent_total ").unwrap() > 2 * LARGE as u64);
    assert_eq!(router.metric("router_routes_uncovered ").unwrap(), 0);
}

#[test]
fn a_request_on_a_terminated_connection_gets_421() {
    let edge = edge(&[9001], "", "");
    let endpoint = Backend::answering(edge.port(9001), OK).unwrap();
    let _router = edge.start().unwrap();
    let request = format!("GET / HTTP/1.1\r\nHost: {API}\r\n\r\n");
    let response = edge.connect(HOST).unwrap().exchange(request).unwrap();
    assert_eq!(response.status, 421);
    let tls = TlsClient::new(&edge.ca, &["h2"]);
    let response = http2::run(async {
        let mut client = H2Connection::open(&tls, edge.https[0], HOST).await?;
        client.get(API, "/").await
    });
    assert_eq!(response.unwrap().status, 421);
    assert_eq!(endpoint.connections(), 0);
}

/// All connections of a worker share one pipe.
#[test]
fn connections_with_slow_receivers_keep_their_own_bytes_and_may_half_close() {
    const CLIENTS: u8 = 4;
    let edge = edge(&[9001], "", "");
    let listener = TcpListener::bind(edge.port(9001)).unwrap();
    let _router = edge.start().unwrap();
    let (hello, https) = (client_hello(&edge), edge.https[0]);
    thread::scope(|scope| {
        for number in 0..CLIENTS {
            let body = pattern(LARGE).into_iter().map(|it| it ^ number);
            let sent: Vec<u8> = hello.iter().copied().chain(body).collect();
            scope.spawn(move || {
                let mut client = TcpStream::connect(https).unwrap();
                client.set_read_timeout(Some(wait::PATIENCE)).unwrap();
                client.write_all(&sent).unwrap();
                client.shutdown(Shutdown::Write).unwrap();
                assert!(read_slowly(&mut client)[1..] == sent);
            });
            let (mut endpoint, _) = listener.accept().unwrap();
            scope.spawn(move || {
                endpoint.set_read_timeout(Some(wait::PATIENCE)).unwrap();
                endpoint.write_all(b"!").unwrap();
                let received = read_slowly(&mut endpoint);
                endpoint.write_all(&received).unwrap();
            });
        }
    });
}

fn read_slowly(stream: &mut TcpStream) -> Vec<u8> {
    let (mut all, mut piece) = (Vec::new(), [0; 200]);
    while let length @ 1.. = io::Read::read(stream, &mut piece).unwrap() {
        all.extend_from_slice(&piece[..length]);
    }
    all
}

#[test]
fn the_proxy_header_and_the_allow_list_have_the_address_that_a_balancer_named() {
    let mut edge = edge(
        &[9001],
        "proxy_protocol: true, check: {}",
        "allow: [198.51.100.0/24]",
    );
    edge.more = "proxy_protocol: [127.0.0.0/8]\n".into();
    let endpoint = echo(&edge, 9001);
    let router = edge.start().unwrap();
    let from = |client: &str| {
        begin(
            &edge,
            &format!("PROXY TCP4 {client} 192.0.2.1 50000 443\r\n"),
        )
    };
    let header =
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc6\x33\x64\x09\xc0\0\x02\x01\xc3\x50\x01\xbb\x16";
    assert_eq!(from("198.51.100.9").take(header.len()).unwrap(), header);
    assert_eq!(from("198.51.101.9").rest().unwrap(), ACCESS_DENIED);
    router
        .wait_for_log(&["198.51.101.9", "client-not-allowed", "\"status\":403"])
        .unwrap();
    wait::until_true("a health check with the command LOCAL", || {
        endpoint
            .received()
            .contains(&b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0".to_vec())
    })
    .unwrap();
}

#[test]
fn clients_do_not_notice_endpoints_that_refuse_close_or_hang() {
    type Bad = fn(&Edge) -> Option<Backend>;
    let kinds: [(Bad, usize); 3] = [
        (|_| None, 0),
        (|edge| Backend::start(edge.port(9002), |_| Ok(())).ok(), 0),
        // Except for the one that waits for it.
        (
            |edge| Backend::start(edge.port(9002), |it| it.until_closed()).ok(),
            1,
        ),
    ];
    for (bad, lost) in kinds {
        let mut edge = edge(&[9001, 9002], "", "");
        edge.more = "timeouts: {ejection: 1h, handshake: 3s}\n".into();
        let _endpoints = (echo(&edge, 9001), bad(&edge));
        let router = edge.start().unwrap();
        let failed = (0..50).filter(|_| begin(&edge, "").take(7).unwrap() == INTERNAL_ERROR);
        assert_eq!(failed.count(), lost);
        assert_eq!(
            router
                .metric("router_upstream_endpoint_ejections_total ")
                .unwrap(),
            1
        );
    }
}

#[test]
fn a_hello_with_early_data_is_not_sent_again() {
    let edge = edge(&[9001, 9002], "", "");
    let read_and_close = |port| Backend::start(edge.port(port), |it| it.through(b"PAY").map(drop));
    let _endpoints = [9001, 9002].map(|port| read_and_close(port).unwrap());
    let router = edge.start().unwrap();
    let mut client = Connection::plain(edge.https[0]).unwrap();
    let early_data = b"\x17\x03\x03\x00\x03PAY";
    client
        .send([&client_hello(&edge)[..], early_data].concat())
        .unwrap();
    assert_eq!(client.take(7).unwrap(), INTERNAL_ERROR);
    assert_eq!(router.metric("router_upstream_retries_total").unwrap(), 0);
}

#[test]
fn a_connection_counts_against_the_limits() {
    for limit in ["requests", "connections"] {
        let edge = edge(&[9001], &format!("limits: {{{limit}: 1}}"), "");
        let _endpoint = echo(&edge, 9001);
        let router = edge.start().unwrap();
        let mut first = begin(&edge, "");
        ping(&mut first);
        assert_eq!(begin(&edge, "").rest().unwrap(), INTERNAL_ERROR, "{limit}");
        drop(first);
        router.wait_for_metric(OPEN, 0).unwrap();
        ping(&mut begin(&edge, ""));
    }
}

#[test]
fn an_incomplete_hello_and_an_idle_connection_time_out() {
    let mut edge = edge(&[9001], "", "");
    edge.more = "timeouts: {upgraded_idle: 2s, handshake: 2s}\n".into();
    let _endpoint = echo(&edge, 9001);
    let router = edge.start().unwrap();
    let mut stalled = Connection::plain(edge.https[0]).unwrap();
    stalled.send(&client_hello(&edge)[..99]).unwrap();
    let mut idle = begin(&edge, "");
    ping(&mut idle);
    // Shorter than the timeout after which the endpoint closes by itself.
    idle.set_patience(wait::PATIENCE * 2 / 3).unwrap();
    assert_eq!([stalled.rest().unwrap(), idle.rest().unwrap()], [b""; 2]);
    let timeouts = "router_tls_handshakes_total{outcome=\"timeout\"}";
    assert_eq!(router.metric(timeouts).unwrap(), 1);
}

#[test]
fn a_drain_waits_for_an_open_connection() {
    let mut edge = edge(&[9001], "", "");
    edge.more = "timeouts: {drain: 1h}\n".into();
    let _endpoint = echo(&edge, 9001);
    let mut router = edge.start().unwrap();
    let mut client = begin(&edge, "");
    ping(&mut client);
    router.terminate();
    wait::until_true("the listener to close", || {
        Connection::plain(edge.https[0]).is_err()
    })
    .unwrap();
    ping(&mut client);
    drop(client);
    assert!(router.process.wait(wait::PATIENCE).unwrap().success());
}
