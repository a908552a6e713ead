//! Every metric can move. Those of the registry are tested with it.

use std::collections::BTreeSet;

use harness::ca::KeyKind;
use harness::clients::http1::{Connection, TlsClient};
use harness::clients::http2::{self, H2Connection};
use harness::edge::router::Router;
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use harness::tool::Tool;
use harness::wait;

use crate::tenant_limits::{get, watch};

/// Waits until the metric that is named has moved, and crosses off every one that has.
fn cross_off(unmoved: &mut BTreeSet<String>, router: &Router, awaited: &str) {
    wait::until_true(&format!("{awaited} to move"), || {
        let moved = router.moved_metrics().unwrap();
        unmoved.retain(|name| !moved.contains(name));
        !unmoved.contains(awaited)
    })
    .unwrap();
}

#[test]
fn every_metric_can_move() {
    let mut edge = Edge::new("metrics").unwrap();
    edge.more = "limits: {connections: 4}\n".into();
    let [limited, flaky, dead] =
        ["limited", "flaky", "dead"].map(|it| format!("{it}.acme.example.org"));
    edge.certificate("acme", &["*.acme.example.org"], KeyKind::Ecdsa)
        .unwrap();
    let ports = [9001, 9002, 9003].map(|port| edge.port(port));
    let routes = format!(
        "tenant: acme\nupstreams:\n  a: {{endpoints: ['{0}']}}\n  b: {{endpoints: ['{0}'], limits: {{requests: 1}}}}\n  \
         c: {{endpoints: ['{1}']}}\n  d: {{endpoints: ['{2}'], check: {{failures: 1, interval: 1s, timeout: 1s}}}}\n\
         routes: [{{host: {HOST}, upstream: a}}, {{host: {limited}, upstream: b}}, {{host: {flaky}, upstream: c}}, \
         {{host: {dead}, upstream: d}}, {{host: uncovered.example.net, upstream: a}}]\n",
        ports[0], ports[1], ports[2]
    );
    edge.routes("acme", &routes).unwrap();
    edge.routes("broken", "tenant: [").unwrap();
    let _hanging = Backend::hanging(ports[0]).unwrap();
    let _flaky = Backend::start(ports[1], |it| {
        it.request()?;
        match it.index {
            0 => Ok(()),
            1 => it.send(OK),
            _ => {
                it.send("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")?;
                it.until_closed()
            }
        }
    })
    .unwrap();
    // Both logs go to a full disk.
    let mut router = edge
        .start_under(&["sh", "-c", "exec \"$0\" \"$@\" >/dev/full 2>&1"])
        .unwrap();
    let mut unmoved = router.metric_names().unwrap();
    unmoved.retain(|name| !name.starts_with("router_registry_") && name != "router_ticket_epoch");
    // See `binary_upgrade`.
    unmoved.remove("router_binary_upgrade_failed");
    // `acme` moves these.
    unmoved.retain(|name| !name.starts_with("router_acme_") && !name.starts_with("router_dns_"));
    // `passthrough` and `endpoints` test these.
    unmoved.remove("router_passthrough_connections_open");
    unmoved.remove("router_endpoint_names_failing");
    // `shares` tests these.
    unmoved.remove("router_buffered_bytes");
    unmoved.remove("router_tenant_dropped_total");
    // See `http3`.
    unmoved.remove("router_quic_retries_total");
    // See `slow_clients`.
    unmoved.remove("router_tenant_slowed_total");
    assert!(unmoved.len() > 40);
    let exchange = |client: &mut Connection, rest: &str| {
        client
            .exchange(format!("POST / HTTP/1.1\r\n{rest}"))
            .unwrap()
            .status
    };

    assert_eq!(
        [&dead, &flaky].map(|host| get(&edge, host).status),
        [503, 200]
    );
    let resuming = ["--http1.1", "--header", "Connection: close", "--data", "x"];
    let url = format!("https://{HOST}/");
    Tool::new("curl")
        .args(edge.curl(HOST).unwrap())
        .args(resuming)
        .args([&url, &url])
        .succeed()
        .unwrap();
    let tls = TlsClient::new(&edge.ca, &["h2"]);
    http2::run(async {
        let mut client = H2Connection::open(&tls, edge.https[0], HOST).await?;
        let request = http::Request::get(format!("https://{HOST}/watch")).body(())?;
        drop(client.start(request).await?.await?);
        Ok(())
    })
    .unwrap();
    cross_off(&mut unmoved, &router, "router_h2_streams_reset_total");
    router
        .wait_for_metric("router_connections_open{", 0)
        .unwrap();

    let mut busy = vec![
        watch(&edge, &limited).unwrap(),
        edge.connect(&flaky).unwrap(),
    ];
    let upgrade = format!("Host: {flaky}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n");
    assert_eq!(
        busy[1]
            .exchange(format!("GET / HTTP/1.1\r\n{upgrade}"))
            .unwrap()
            .status,
        101
    );
    let mut idle = [
        Connection::plain(edge.http[0]).unwrap(),
        edge.connect(&limited).unwrap(),
    ];
    let host = format!("Host: {limited}\r\n\r\n");
    assert_eq!(idle.each_mut().map(|it| exchange(it, &host)), [308, 503]);
    for _ in 0..2 {
        busy.push(
            wait::until("an idle connection to make room", wait::PATIENCE, || {
                let mut client = edge.connect(HOST).ok()?;
                client
                    .send(format!("GET /watch HTTP/1.1\r\nHost: {HOST}\r\n\r\n"))
                    .ok()?;
                client.take_through(b"\r\n\r\n").ok().map(|_| client)
            })
            .unwrap(),
        );
    }
    assert!(edge.connect(HOST).is_err());
    cross_off(&mut unmoved, &router, "router_workers_at_connection_limit");
    cross_off(&mut unmoved, &router, "router_endpoints_unhealthy");
    cross_off(&mut unmoved, &router, "router_tenant_bytes_total");
    cross_off(&mut unmoved, &router, "router_access_log_dropped_total");

    // A snapshot is retained only for a moment.
    let mut generation = 0;
    wait::until_true("a replaced snapshot to show", || {
        generation += 1;
        edge.routes("acme", &format!("{}{routes}", "\n".repeat(generation)))
            .unwrap();
        router.reload();
        router.metric("router_snapshots_retained ").unwrap() > 0
            && unmoved.remove("router_snapshots_retained")
    })
    .unwrap();

    // Without descriptors the admin page cannot accept either, so one connection to it stays open.
    let mut admin = Connection::plain(edge.admin).unwrap();
    let mut page = || {
        admin
            .exchange("GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .unwrap()
            .text()
    };
    page();
    Tool::new("prlimit")
        .args(["--nofile=3:", "--pid", &router.process.pid().to_string()])
        .succeed()
        .unwrap();
    let _waiting = Connection::plain(edge.https[0]).unwrap();
    wait::until_true("accept to fail", || {
        !page().contains("\nrouter_accept_errors_total 0\n")
    })
    .unwrap();
    unmoved.remove("router_accept_errors_total");
    assert_eq!(unmoved, BTreeSet::new());
}
