//! Routes of TCP ports: any protocol, whoever speaks first.

use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use harness::clients::http1::Connection;
use harness::edge::router::tool;
use harness::edge::upgradable::Upgradable;
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};

use crate::tenant_limits::get;

const BANNER: &[u8] = b"SSH-2.0-test\r\n";
const PORT: u16 = 2222;

/// `upstream` and `route` are more fields for the tenant `git`, whose endpoint has port 9001.
fn write_route(edge: &Edge, upstream: &str, route: &str) {
    let text = format!(
        "tenant: git\nupstreams: {{ssh: {{endpoints: ['{}'], {upstream}}}}}\nroutes: [{{host: tcp:{PORT}, upstream: ssh, {route}}}]\n",
        edge.port(9001)
    );
    edge.routes("git", &text).unwrap();
}

/// The endpoint sends its banner, echoes, and says goodbye when the client has closed its side.
fn edge(settings: &str, upstream: &str, route: &str) -> (Edge, Backend) {
    let mut edge = Edge::with_backend("tcp-ports", 9000).unwrap();
    edge.more = format!("tcp: {{ports: [{PORT}-2223]}}\n{settings}\n");
    write_route(&edge, &format!("passthrough: true, {upstream}"), route);
    let backend = Backend::start(edge.port(9001), |it| {
        it.send(BANNER)?;
        loop {
            match it.some()? {
                bytes if bytes.is_empty() => return it.send("bye"),
                bytes => it.send(bytes)?,
            }
        }
    });
    (edge, backend.unwrap())
}

fn connect(edge: &Edge) -> Connection {
    let mut client = Connection::plain(edge.port(PORT)).unwrap();
    assert_eq!(client.take(BANNER.len()).unwrap(), BANNER);
    client
}

fn ping(client: &mut Connection) {
    client.send("ping").unwrap();
    assert_eq!(client.take(4).unwrap(), b"ping");
}

fn is_refused(edge: &Edge, port: u16) -> bool {
    Connection::plain(edge.port(port))
        .unwrap()
        .rest()
        .unwrap()
        .is_empty()
}

#[test]
fn the_server_speaks_first_and_may_answer_a_client_that_has_closed() {
    let (edge, _backend) = edge("", "", "");
    let router = edge.start().unwrap();
    let mut client = connect(&edge);
    ping(&mut client);
    client.finish().unwrap();
    assert_eq!(client.rest().unwrap(), b"bye");
    router
        .wait_for_log(&[
            "\"host\":\"tcp:2222\"",
            "\"status\":200",
            "\"tenant\":\"git\"",
        ])
        .unwrap();
    assert!(is_refused(&edge, 2223));
    assert_eq!(router.metric("router_routes_uncovered ").unwrap(), 0);
}

#[test]
fn a_client_outside_the_allow_list_reaches_nothing() {
    let (edge, backend) = edge("", "", "allow: [192.0.2.0/24]");
    let router = edge.start().unwrap();
    assert!(is_refused(&edge, PORT));
    router.wait_for_log(&["client-not-allowed"]).unwrap();
    assert_eq!(backend.connections(), 0);
    for (client, outcome) in [("192.0.2.1", "relayed"), ("10.0.0.1", "closed")] {
        let config = edge.configuration().display().to_string();
        let explain = tool(&[
            "explain", "--config", &config, "--client", client, "tcp:2222",
        ]);
        let text = explain.unwrap().succeed().unwrap();
        assert!(
            text.contains(outcome) && text.contains("tenant git"),
            "{text}"
        );
    }
}

#[test]
fn the_proxy_header_arrives_before_the_client_has_sent_anything() {
    let (edge, _backend) = edge("", "proxy_protocol: true", "");
    let _router = edge.start().unwrap();
    let mut client = connect(&edge);
    let header = client.take(28).unwrap();
    assert!(header.starts_with(b"\r\n\r\n\0\r\nQUIT\n\x21"));
    let ports = [client.local_address().unwrap().port(), PORT].map(u16::to_be_bytes);
    assert_eq!(header[24..], ports.concat());
}

#[test]
fn a_session_outlasts_the_timeouts_of_http_a_reload_and_an_upgrade() {
    let (edge, _backend) = edge(
        "timeouts: {upgraded_idle: 1s, body_idle: 1s, client_idle: 1s}",
        "",
        "",
    );
    let mut router = Upgradable::start(&edge).unwrap();
    let mut first = connect(&edge);
    write_route(&edge, "passthrough: true", "upgraded_idle_timeout: 1s");
    router.first.reload();
    router.upgrade().unwrap();
    let mut second = connect(&edge);
    assert!(
        second.rest().unwrap().is_empty(),
        "the route's own timeout applies"
    );
    thread::sleep(Duration::from_secs(2));
    ping(&mut first);
}

#[test]
fn a_flood_of_one_tenants_port_costs_its_neighbour_no_request() {
    let (edge, _backend) = edge("limits: {connections: 200}", "", "");
    let _neighbour = Backend::answering(edge.port(9000), OK).unwrap();
    let _router = edge.start().unwrap();
    let mut held = Vec::new();
    for _ in 0..40 {
        held.extend((0..20).map(|_| TcpStream::connect(edge.port(PORT)).unwrap()));
        assert_eq!(get(&edge, HOST).status, 200);
    }
}

#[test]
fn check_names_a_port_that_cannot_work() {
    let (mut edge, _backend) = edge("", "", "");
    let check = |edge: &Edge| {
        edge.write_settings().unwrap();
        let output = tool(&["check", "--config", edge.configuration().to_str().unwrap()])
            .unwrap()
            .run()
            .unwrap();
        output.stdout + &output.stderr
    };
    edge.more.clear();
    assert!(
        check(&edge).contains("does not listen on port 2222"),
        "{}",
        check(&edge)
    );
    write_route(&edge, "", "");
    assert!(
        check(&edge).contains("needs `passthrough: true`"),
        "{}",
        check(&edge)
    );
    edge.more = format!("tcp: {{ports: [{}]}}\n", edge.https[0].port());
    assert!(
        check(&edge).contains("is also in `tcp`"),
        "{}",
        check(&edge)
    );
}
