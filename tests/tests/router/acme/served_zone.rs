//! Routers as the name servers of their zone.

use std::net::SocketAddr;

use harness::edge::{Edge, HOST};
use harness::servers::pebble::Pebble;
use harness::tool::Tool;
use harness::wait;
use serde_json::json;

use super::route;

fn name_server(edge: &Edge) -> SocketAddr {
    edge.port(5353)
}

/// The `dns` section of `own`.
fn section(own: &Edge, all: &[&Edge]) -> String {
    let router = |(edge, number): (&&Edge, u8)| json!({"name_server": format!("ns{number}.example.org"), "addresses": [format!("192.0.2.{number}")], "check": name_server(edge)});
    let routers = Vec::from_iter(all.iter().zip(1..).map(router));
    let dns =
        json!({"zone": "acme.example.org", "addresses": [name_server(own)], "routers": routers});
    format!("dns: {dns}\n")
}

fn addresses(server: SocketAddr, transport: &str) -> Vec<String> {
    let (ip, port) = (format!("@{}", server.ip()), server.port().to_string());
    let dig = Tool::new("dig").args(["+short", "+tries=1", transport, &ip, "-p", &port, HOST]);
    let mut lines = Vec::from_iter(dig.succeed().unwrap().lines().map(str::to_owned));
    lines.sort();
    lines
}

#[test]
fn the_wildcard_needs_no_hook_and_a_dead_router_leaves_the_records() {
    let (mut first, mut second) = (Edge::new("zone-1").unwrap(), Edge::new("zone-2").unwrap());
    let mut pebble = Pebble::start(first.https[0].ip(), &json!({})).unwrap();
    pebble
        .restart_with_name_server(name_server(&first))
        .unwrap();
    let acme = pebble.section("  dns: {names: ['*.acme.example.org']}\n");
    first.more = acme + &section(&first, &[&first, &second]);
    second.more = pebble.section("") + &section(&second, &[&first, &second]);
    for edge in [&first, &second] {
        route(edge, "apps", &["*-apps-7.acme.example.org"]);
    }
    let router = first.start().unwrap();
    pebble.wait_for(first.https[0], HOST).unwrap();
    assert_eq!(pebble.orders(), 1);

    let lists = |expected: &[&str]| {
        wait::until_true("the records", || {
            addresses(name_server(&first), "+notcp") == expected
        })
        .unwrap();
        assert_eq!(addresses(name_server(&first), "+tcp"), expected);
    };
    lists(&["192.0.2.1"]);
    let other = second.start().unwrap();
    lists(&["192.0.2.1", "192.0.2.2"]);
    drop(other);
    lists(&["192.0.2.1"]);

    // Only the second router's file is current, and it disables the first.
    second.more = second
        .more
        .replacen("\"name_server\"", "\"enabled\":false,\"name_server\"", 1);
    let other = second.start().unwrap();
    lists(&["192.0.2.2"]);
    drop(other);
    lists(&["192.0.2.1"]);
    assert!(
        router
            .moved_metrics()
            .unwrap()
            .contains("router_dns_queries_total")
    );
    let metrics = router.admin("/metrics").unwrap();
    assert!(
        metrics.contains("router_dns_routers{state=\"removed\"} 1"),
        "{metrics}"
    );
}
