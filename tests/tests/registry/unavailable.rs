//! Names that a tenant owns while nothing announces them.

use std::fs;

use harness::address::Claim;
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use harness::servers::etcd::{Cluster, Place};
use harness::servers::pebble::Pebble;
use harness::{folder, wait};
use serde_json::json;

use crate::single_router::{command, edge};

fn operator(edge: &Edge, line: &str) {
    let output = command(edge, "operator/ops", line);
    assert!(output.status.success(), "{line}: {}", output.stderr);
}

fn lease(edge: &Edge, zone: &str) {
    operator(edge, &format!("zone add acme {zone} --address 127.0.0.0/8"));
}

fn add_route(edge: &Edge, route: &str) {
    operator(
        edge,
        &format!(
            "route add {route} --tenant acme --endpoint {}",
            edge.port(9001)
        ),
    );
}

/// Waits until the status and body, or the TLS error, contain `expected`.
fn expect(edge: &Edge, host: &str, expected: &str) {
    wait::until_true(&format!("{expected} from {host}"), || {
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
        let seen = match edge.connect(host).and_then(|mut it| it.exchange(request)) {
            Ok(response) => format!("{} {}", response.status, response.text()),
            Err(error) => format!("{error:#}"),
        };
        seen.contains(expected)
    })
    .unwrap();
}

#[test]
fn owned_names_are_unavailable_also_after_a_restart_without_the_store() {
    let (mut edge, claim) = (edge("unavailable"), Claim::new().unwrap());
    let mut etcd = Cluster::start(edge.folder(), &[Place::at(&claim)]).unwrap();
    let store = json!({"endpoints": etcd.endpoints(), "ca": etcd.ca(), "certificate": etcd.certificate(), "key": etcd.key()});
    edge.more += &format!(
        "  store:\n    etcd: {store}\nerror_pages: [{{statuses: [503], file: down.html}}]\n"
    );
    folder::write(&edge.folder().join("down.html"), "Back soon").unwrap();
    let mut router = edge.start().unwrap();
    lease(&edge, "*-shared.acme.example.org --shared");
    lease(&edge, "*-7.acme.example.org");
    let routes = [
        ("open-7.acme.example.org", "", "503 Back soon"),
        ("closed-7.acme.example.org", " --allow 192.0.2.0/24", "403"),
        (
            "relayed-7.acme.example.org",
            " --passthrough",
            "InternalError",
        ),
    ];
    for (host, options, _) in routes {
        add_route(&edge, &format!("{host} --ttl 5s{options}"));
    }
    let saved =
        |file| fs::read_to_string(edge.folder().join("state").join(file)).unwrap_or_default();
    wait::until_true("the leases to expire", || {
        let known = saved("last-known-routes.jsonl");
        routes
            .iter()
            .all(|it| saved("withdrawn-routes.json").contains(it.0))
            && known.matches("zone/").count() == 2
            && !known.contains("route/")
    })
    .unwrap();
    for restarts in [false, true] {
        if restarts {
            drop(router);
            etcd.kill(0);
            router = edge.start().unwrap();
        }
        for (host, _, expected) in routes {
            expect(&edge, host, expected);
        }
        expect(&edge, "new-7.acme.example.org", "503 Back soon");
        wait::until_true("the tenant's 503s in the metrics", || {
            router.admin("/metrics").unwrap().lines().any(|it| {
                it.contains("tenant=\"acme\"") && it.contains("5xx") && !it.ends_with(" 0")
            })
        })
        .unwrap();
        expect(&edge, "new-8.acme.example.org", "404");
        expect(&edge, "new-shared.acme.example.org", "404");
        router
            .wait_for_log(&["upstream-no-endpoint", "\"tenant\":\"acme\""])
            .unwrap();
    }
}

#[test]
fn a_name_falls_to_another_tenants_wildcard_only_without_its_zone() {
    let edge = edge("unavailable-shared");
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    let routes = json!({
        "tenant": "other",
        "upstreams": {"web": {"endpoints": [edge.port(9001)]}},
        "routes": [{"host": "*.acme.example.org", "upstream": "web", "shared": true}],
    });
    edge.routes("other", &routes.to_string()).unwrap();
    let router = edge.start().unwrap();
    lease(&edge, HOST);
    expect(&edge, HOST, "503");
    let explained = router
        .admin(&format!("/explain?url=https://{HOST}/"))
        .unwrap();
    assert!(
        explained.contains("no healthy instance announces it"),
        "{explained}"
    );
    operator(&edge, &format!("zone delete acme {HOST}"));
    expect(&edge, HOST, "200");
}

#[test]
fn no_route_lifts_the_allow_list_of_its_zone() {
    let edge = edge("zone-options");
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    let _router = edge.start().unwrap();
    lease(&edge, &format!("{HOST} --allow 192.0.2.0/24"));
    add_route(&edge, &format!("{HOST} --allow 0.0.0.0/0"));
    expect(&edge, HOST, "403");
    operator(
        &edge,
        &format!("zone extend acme {HOST} --address 10.0.0.1"),
    );
    assert!(
        command(&edge, "operator/ops", "zone list")
            .stdout
            .contains(" allow")
    );
    lease(&edge, &format!("{HOST} --allow 127.0.0.0/8 --replace"));
    expect(&edge, HOST, "200");
}

#[test]
fn the_certificate_of_an_unavailable_name_is_renewed() {
    let (mut edge, name) = (edge("unavailable-acme"), "www.shop.example");
    let pebble = Pebble::start(edge.https[0].ip(), &json!({})).unwrap();
    edge.more += &pebble.section("");
    let router = edge.start().unwrap();
    lease(&edge, "unused.shop.example");
    lease(&edge, name);
    add_route(&edge, name);
    let first = pebble.wait_for(edge.https[0], name).unwrap();
    operator(&edge, &format!("route delete {name}"));
    drop(router);
    let router = edge.start().unwrap();
    wait::until_true("the name to be managed", || {
        router.admin("/acme").unwrap().contains(name)
    })
    .unwrap();
    harness::edge::router::tool(&["renew", name])
        .unwrap()
        .succeed()
        .unwrap();
    wait::until_true("a new certificate", || {
        pebble
            .verified(edge.https[0], name)
            .is_some_and(|it| it != first)
    })
    .unwrap();
    assert_eq!(pebble.orders(), 2);
}
