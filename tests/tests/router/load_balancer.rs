//! Behind a TCP load balancer: the PROXY protocol, and readiness for other hosts.

use harness::clients::http1::{Connection, TlsClient};
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use harness::wait;

const V1: &[u8] = b"PROXY TCP4 198.51.100.9 192.0.2.1 50000 4430\r\n";
const V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const REQUEST: &str =
    "GET / HTTP/1.1\r\nHost: shop.acme.example.org\r\nX-Forwarded-For: 10.6.6.6\r\n\r\n";

fn edge(more: &str) -> (Edge, Backend) {
    let mut edge = Edge::with_backend("balancer", 9001).unwrap();
    edge.more = more.into();
    let backend = Backend::answering(edge.port(9001), OK).unwrap();
    (edge, backend)
}

#[test]
fn a_balancer_names_the_client_and_the_client_names_nobody() {
    let (edge, backend) = edge("proxy_protocol: [127.0.0.0/8]\ntrusted_proxies: [127.0.0.0/8]\n");
    let router = edge.start().unwrap();
    let tls = TlsClient::new(&edge.ca, &["http/1.1"]);
    let ipv6 = "2001:db8::9"
        .parse::<std::net::Ipv6Addr>()
        .unwrap()
        .octets();
    // 36 bytes of addresses, and a padding extension of 1,003.
    let v2 = [
        V2,
        b"\x21\x21\x04\x0f",
        &ipv6,
        &[1; 16],
        b"\xc3\x50\x01\xbb\x04\x03\xe8",
        &[0; 1000],
    ]
    .concat();
    let local = [V2, b"\x20\0\0\0"].concat();
    for (header, client, port) in [
        (V1, "198.51.100.9", 4430),
        (&v2, "2001:db8::9", 443),
        (&local, "10.6.6.6, 127.", 8443),
    ] {
        for pieces in [vec![header], header.chunks(1).collect()] {
            let known = backend.text().len();
            let mut connection = tls.connect_after(&pieces, edge.https[0], HOST).unwrap();
            assert_eq!(connection.exchange(REQUEST).unwrap().status, 200);
            let request = &backend.text()[known..];
            assert!(
                request.contains(&format!("X-Forwarded-For: {client}")),
                "{request}"
            );
            assert!(
                request.contains(&format!("X-Forwarded-Port: {port}\r\n")),
                "{request}"
            );
        }
    }
    let mut plain = Connection::plain(edge.http[0]).unwrap();
    plain.send([V1, REQUEST.as_bytes()].concat()).unwrap();
    assert_eq!(plain.response("GET").unwrap().status, 308);
    router
        .wait_for_log(&["198.51.100.9:50000", "\"status\":308"])
        .unwrap();

    // The harness has made bare TCP checks of both listeners.
    assert_eq!(router.metric("router_refusals_total{").unwrap(), 0);
    assert!(edge.connect(HOST).is_err());
    assert!(
        tls.connect_after(&[b"PROXY TCP4 nobody\r\n"], edge.https[0], HOST)
            .is_err()
    );
    router.wait_for_log(&["proxy-header-missing"]).unwrap();
    router.wait_for_log(&["proxy-header-malformed"]).unwrap();
}

#[test]
fn no_other_peer_may_send_a_header() {
    let (edge, _backend) = edge("proxy_protocol: [192.0.2.0/24]\ntrusted_proxies: [127.0.0.0/8]\n");
    let _router = edge.start().unwrap();
    let tls = TlsClient::new(&edge.ca, &["http/1.1"]);
    assert!(tls.connect_after(&[V1], edge.https[0], HOST).is_err());
    assert_eq!(
        edge.connect(HOST)
            .unwrap()
            .exchange(REQUEST)
            .unwrap()
            .status,
        200
    );
}

#[test]
fn the_readiness_address_shows_a_drain_and_nothing_else() {
    let (mut edge, _backend) = edge("");
    let address = edge.port(9181);
    edge.more = format!("readiness: '{address}'\ntimeouts: {{drain_delay: 5m}}\n");
    edge.routes("broken", "tenant: [").unwrap();
    let mut router = edge.start().unwrap();
    let ask = |line: &str| {
        Connection::plain(address)
            .unwrap()
            .exchange(format!("{line}\r\n\r\n"))
            .unwrap()
    };
    assert!(router.admin("/readyz").unwrap().contains("broken.yaml"));
    assert_eq!(
        ask("GET /readyz HTTP/1.1\r\nHost: edge.example.org").text(),
        "200 OK\n"
    );
    assert_eq!(ask("OPTIONS /healthz HTTP/1.0").status, 200);
    for header in ["PROXY UNKNOWN\r\n", "\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"] {
        assert_eq!(ask(&format!("{header}GET /readyz HTTP/1.0")).status, 200);
    }
    for path in ["/", "/metrics", "/routes", "/config"] {
        assert_eq!(ask(&format!("GET {path} HTTP/1.0")).status, 404, "{path}");
    }
    router.terminate();
    wait::until_true("the drain to show", || {
        ask("GET /readyz HTTP/1.0").status == 503
    })
    .unwrap();
    assert_eq!(
        edge.connect(HOST)
            .unwrap()
            .exchange(REQUEST)
            .unwrap()
            .status,
        200
    );
}
