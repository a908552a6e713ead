//! Every metric of the registry can move.

use std::fmt::Write as _;
use std::fs::File;
use std::net::TcpStream;
use std::time::Duration;

use harness::address::Claim;
use harness::edge::router::Router;
use harness::edge::{HOST, Upstream, route_file};
use harness::servers::etcd::{Cluster, Place};
use harness::wait;
use serde_json::json;

use crate::single_router::{edge, put};

/// These move in the tests of `restore` and in the registry's `server::tests::patience`.
const ELSEWHERE: [&str; 2] = [
    "router_registry_foreign_store",
    "router_registry_connections_over_limit_total",
];

#[test]
fn every_metric_of_the_registry_can_move() {
    let mut edge = edge("registry-metrics");
    let claim = Claim::new().unwrap();
    let quota = "--quota-backend-bytes=300000";
    let mut etcd = Cluster::start_with(edge.folder(), &[Place::at(&claim)], &[quota]).unwrap();
    edge.more = edge
        .more
        .replace("ca.pem\n", "ca.pem\n    audit_log: audit.jsonl\n");
    let [ca, certificate, key] = [etcd.ca(), etcd.certificate(), etcd.key()];
    let endpoints = etcd.endpoints();
    writeln!(
        edge.more,
        "  store: {{etcd: {{endpoints: {endpoints:?}, ca: {ca:?}, certificate: {certificate:?}, key: {key:?}, compaction: 1m}}}}"
    )
    .unwrap();
    // The audit log is as large as the router may make a file.
    let audit_log = File::create(edge.folder().join("audit.jsonl")).unwrap();
    audit_log.set_len(1 << 25).unwrap();
    let limited = "trap '' XFSZ; exec prlimit --fsize=33554432 \"$0\" \"$@\"";
    let router = edge.start_under(&["sh", "-c", limited]).unwrap();
    let mut unmoved = router.metric_names().unwrap();
    unmoved.retain(|name| name.starts_with("router_registry_") || name == "router_ticket_epoch");
    unmoved.retain(|name| !ELSEWHERE.contains(&name.as_str()));
    let mut cross_off = |router: &Router, awaited: &str| {
        let awaited = format!("router_registry_{awaited}");
        wait::until(&awaited, Duration::from_secs(150), || {
            let moved = router.moved_metrics().unwrap();
            unmoved.retain(|name| !moved.contains(name));
            (!unmoved.contains(&awaited)).then_some(())
        })
        .unwrap();
    };
    cross_off(&router, "connected");

    let endpoint = edge.port(9001);
    put(
        &edge,
        "/v1/zones/acme/*.acme.example.org",
        &json!({"addresses": [endpoint.ip()]}),
    );
    put(
        &edge,
        &format!("/v1/routes/{HOST}?tenant=acme"),
        &json!({"endpoints": [endpoint]}),
    );
    cross_off(&router, "routes");
    let silent = TcpStream::connect(edge.port(8444)).unwrap();
    cross_off(&router, "connections_open");
    drop(silent);
    cross_off(&router, "handshakes_failed_total");
    cross_off(&router, "audit_failures_total");

    // At startup, a file takes a name from the registry.
    drop(router);
    let file = route_file(
        "platform",
        &[Upstream::plain("web", &[endpoint])],
        &[(HOST, "web")],
    );
    edge.routes("platform", &file).unwrap();
    let router = edge.start().unwrap();
    cross_off(&router, "routes_skipped");
    cross_off(&router, "etcd_compactions_total");

    let large = "x".repeat(100_000);
    wait::until_true("etcd to be full", || {
        etcd.etcdctl(&["put", "large", &large]).is_err()
    })
    .unwrap();
    cross_off(&router, "etcd_full");
    etcd.kill(0);
    cross_off(&router, "stale_seconds");
    assert!(unmoved.is_empty(), "{unmoved:?}");
}
