//! At `limits.connections` idle connections make room, and without any a newcomer is rejected at once.

use harness::clients::any::Version;
use harness::clients::http1::{Connection, TlsClient};
use harness::clients::http2::{self, H2Connection};
use harness::edge::router::Router;
use harness::edge::{Edge, HOST};
use harness::servers::backend::Backend;
use harness::wait;

use crate::every_protocol::{edge_for_all, fetch, for_every_protocol, url};
use crate::tenant_limits::watch;

for_every_protocol! {
    an_idle_client_makes_room_for_a_newcomer_and_a_busy_one_does_not,
    without_an_idle_connection_a_newcomer_is_rejected_and_the_router_is_not_ready,
}

const OPEN: &str = "router_connections_open{";
const REQUEST: &str = "GET / HTTP/1.1\r\nHost: shop.acme.example.org\r\n\r\n";

/// A router with room for two connections, none of which times out.
fn start(label: &str) -> (Edge, Backend, Router) {
    let mut edge = edge_for_all(label);
    edge.more = "limits: {connections: 2}\ntimeouts: {client_idle: 1h, handshake: 1h, client_keepalive: 1s}\n".into();
    let backend = Backend::hanging(edge.port(9001)).unwrap();
    let router = edge.start().unwrap();
    // The harness has tried both listeners.
    router
        .wait_for_metric("router_connections_total{", 2)
        .unwrap();
    router.wait_for_metric(OPEN, 0).unwrap();
    (edge, backend, router)
}

/// Waits until a new client is served, which takes as long as the other connection is safe from eviction.
fn wait_until_served(edge: &Edge) {
    let served = || edge.connect(HOST).and_then(|mut it| it.exchange(REQUEST));
    wait::until_true("a newcomer to be served", || {
        served().is_ok_and(|it| it.status == 200)
    })
    .unwrap();
}

#[test]
fn an_idle_connection_of_any_kind_makes_room() {
    let (edge, _backend, router) = start("limit-idle");
    let mut busy = watch(&edge, HOST).unwrap();
    let used = |mut client: Connection| {
        client.exchange(REQUEST).unwrap();
        client
    };
    let kinds: [&dyn Fn() -> Connection; 5] = [
        &|| used(edge.connect(HOST).unwrap()),
        &|| used(Connection::plain(edge.http[0]).unwrap()),
        &|| edge.connect(HOST).unwrap(),
        &|| Connection::plain(edge.https[0]).unwrap(),
        &|| Connection::plain(edge.http[0]).unwrap(),
    ];
    for kind in kinds {
        let mut idle = kind();
        router.wait_for_metric(OPEN, 2).unwrap();
        wait_until_served(&edge);
        assert_eq!(idle.rest().unwrap(), b"");
        router.wait_for_metric(OPEN, 1).unwrap();
    }
    let tls = TlsClient::new(&edge.ca, &["h2"]);
    http2::run(async {
        let mut idle = H2Connection::open(&tls, edge.https[0], HOST).await?;
        idle.get(HOST, "/").await?;
        wait_until_served(&edge);
        // An orderly GOAWAY.
        Ok(idle.driver.await??)
    })
    .unwrap();
    assert!(!busy.has_ended().unwrap());
    assert_eq!(
        router.metric("router_connections_evicted_total ").unwrap(),
        6
    );
    router
        .wait_for_log(&["WARN", "closing idle connections"])
        .unwrap();
}

fn an_idle_client_makes_room_for_a_newcomer_and_a_busy_one_does_not(version: Version) {
    let (edge, _backend, router) = start("limit-versions");
    let busy = edge
        .client(version, HOST)
        .unwrap()
        .download(&url("/watch"))
        .unwrap();
    let mut idle = edge.client(version, HOST).unwrap();
    idle.get(&url("/")).unwrap();
    let newcomer = || edge.client(version, HOST)?.get(&url("/"));
    wait::until_true("a newcomer to be served", || {
        newcomer().is_ok_and(|it| it.status() == 200)
    })
    .unwrap();
    router.wait_for_metric(OPEN, 1).unwrap();
    idle.get(&url("/")).unwrap_err();
    drop(busy);
    router.wait_for_metric(OPEN, 0).unwrap();
}

fn without_an_idle_connection_a_newcomer_is_rejected_and_the_router_is_not_ready(version: Version) {
    let (edge, _backend, router) = start("limit-busy");
    let watch = || {
        edge.client(version, HOST)
            .unwrap()
            .download(&url("/watch"))
            .unwrap()
    };
    let mut watches = vec![watch(), watch()];
    if version == Version::H3 {
        assert!(edge.client(version, HOST).is_err());
    } else {
        assert_eq!(
            Connection::plain(edge.https[0]).unwrap().rest().unwrap(),
            b""
        );
    }
    assert_eq!(
        router
            .metric("router_connections_over_limit_total ")
            .unwrap(),
        1
    );
    router
        .wait_for_log(&["WARN", "rejecting new connections"])
        .unwrap();
    let status = |path| router.page(path).unwrap().status;
    assert_eq!(
        ["/readyz", "/readyz?exclude=connections", "/healthz"].map(status),
        [503, 200, 200]
    );
    watches.pop();
    wait::until_true("the router to be ready", || status("/readyz") == 200).unwrap();
    assert_eq!(fetch(&edge, version, HOST).status(), 200);
}

#[test]
fn a_client_that_vanishes_releases_its_watch() {
    let (edge, backend, router) = start("limit-vanished");
    watch(&edge, HOST).unwrap().vanish().unwrap();
    wait::until_true("the watch to end", || backend.closed() == 1).unwrap();
    router.wait_for_metric(OPEN, 0).unwrap();
}
