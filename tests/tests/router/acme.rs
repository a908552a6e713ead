//! Automatic certificates of a single router, from Pebble. Several routers: `registry/acme.rs`.

mod challenges;
mod failures;
mod front;
mod manual;
mod moving_in;
mod outages;
mod renewal;
mod served_zone;

use harness::edge::router::Router;
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::servers::pebble::Pebble;
use harness::wait;
use serde_json::{Value, json};

/// An edge with a route for [`HOST`] and no certificate, and the CA that it is configured for.
fn setup(pebble: &Value, acme: &str) -> (Edge, Pebble) {
    let mut edge = Edge::new("acme").unwrap();
    let pebble = Pebble::start(edge.https[0].ip(), pebble).unwrap();
    edge.more = pebble.section(acme);
    route(&edge, "shop", &[HOST]);
    (edge, pebble)
}

fn plain_setup(acme: &str) -> (Edge, Pebble) {
    setup(&json!({}), acme)
}

fn route(edge: &Edge, tenant: &str, hosts: &[&str]) {
    let routes: Vec<_> = hosts.iter().map(|host| (*host, "web")).collect();
    let upstreams = [Upstream::plain("web", &[edge.port(9001)])];
    edge.routes(tenant, &route_file(tenant, &upstreams, &routes))
        .unwrap();
}

fn status(router: &Router) -> Value {
    serde_json::from_str(&router.admin("/acme").unwrap()).unwrap()
}

/// Waits until a name has this state; returns its entry of `/acme`.
fn wait_for_state(router: &Router, name: &str, state: &str) -> Value {
    wait::until(&format!("{name} to be {state}"), wait::PATIENCE, || {
        let status = status(router);
        let mut names = status["names"].as_array()?.iter();
        names
            .find(|it| it["name"] == name && it["state"] == state)
            .cloned()
    })
    .unwrap_or_else(|error| panic!("{error}: {}", status(router)))
}

/// Waits until a problem prevents all orders; returns it.
fn wait_for_error(router: &Router) -> String {
    wait::until("an ACME error", wait::PATIENCE, || {
        status(router)["error"].as_str().map(str::to_owned)
    })
    .unwrap()
}
