//! A domain that still points to its old server.

use std::fs;

use harness::edge::{Edge, HOST};
use harness::servers::backend::Backend;
use harness::servers::pebble::Pebble;
use harness::tool::Tool;
use harness::wait;
use serde_json::{Value, json};

use super::challenges::{dns_script, hook};
use super::{plain_setup, route, wait_for_state};

fn change_dns(pebble: &Pebble, action: &str, record: &Value) {
    let curl = Tool::new("curl").args(["--silent", "--fail", "--data"]);
    curl.args([record.to_string(), pebble.dns_url(action)])
        .succeed()
        .unwrap();
}

/// [`HOST`] resolves to Pebble's own address, where the old server is.
fn setup() -> (Edge, Pebble) {
    let (mut edge, pebble) = plain_setup("");
    edge.more
        .insert_str(0, &format!("name_servers: ['{}']\n", pebble.port(8053)));
    change_dns(
        &pebble,
        "/add-a",
        &json!({"host": HOST, "addresses": [pebble.port(0).ip()]}),
    );
    (edge, pebble)
}

#[test]
fn the_old_server_can_redirect_the_challenge() {
    let (edge, pebble) = setup();
    let router_address = edge.http[0];
    let _old = Backend::start(pebble.port(8080), move |conversation| {
        while let Some(request) = conversation.request()? {
            let request = String::from_utf8_lossy(&request);
            let path = request.split(' ').nth(1).unwrap();
            conversation.send(format!(
                "HTTP/1.1 302 Found\r\nLocation: http://{router_address}{path}\r\nContent-Length: 0\r\n\r\n"
            ))?;
        }
        Ok(())
    })
    .unwrap();
    let _router = edge.start().unwrap();
    pebble.wait_for(edge.https[0], HOST).unwrap();
    assert_eq!(pebble.orders(), 1);
}

#[test]
fn a_cname_delegates_the_challenge_only_to_the_names_own_record() {
    let (mut edge, pebble) = setup();
    edge.more += &hook(&edge, &dns_script(&pebble), "names: ['*.k8s.example.org']");
    let (alias, other) = (
        format!("{HOST}._acme-challenge.k8s.example.org."),
        "other.example",
    );
    route(&edge, "other", &[other]);
    for name in [HOST, other] {
        change_dns(
            &pebble,
            "/set-cname",
            &json!({"host": format!("_acme-challenge.{name}"), "target": alias}),
        );
    }
    let router = edge.start().unwrap();
    pebble.wait_for(edge.https[0], HOST).unwrap();
    wait_for_state(&router, other, "valid");
    let calls = || fs::read_to_string(edge.folder().join("hook.calls")).unwrap();
    wait::until_true("the record to be removed", || {
        calls().contains(&format!("cleanup {alias}"))
    })
    .unwrap();
    assert_eq!(calls().matches(&format!("present {alias}")).count(), 1);
}

#[test]
fn a_changed_address_ends_the_backoff() {
    let (edge, pebble) = setup();
    let router = edge.start().unwrap();
    router
        .wait_for_metric("router_acme_orders_total{outcome=\"failed\"}", 2)
        .unwrap();
    router
        .wait_for_log(&["waiting for a change of the DNS records"])
        .unwrap();
    change_dns(&pebble, "/clear-a", &json!({"host": HOST}));
    router.wait_for_log(&["DNS records changed"]).unwrap();
    pebble.wait_for(edge.https[0], HOST).unwrap();
    assert_eq!(pebble.orders(), 3);
}
