//! Traffic limits that an operator sets in the registry.

use harness::clients::http1::Connection;
use harness::edge::fleet::{Fleet, FleetPlan};
use harness::edge::{Edge, HOST};
use harness::servers::backend::Backend;
use harness::wait;
use serde_json::json;

use crate::single_router::{command, edge, put};

/// Opens a watch, and returns it with the status of its response.
fn watch(edge: &Edge) -> (Connection, String) {
    watch_host(edge, HOST)
}

fn watch_host(edge: &Edge, host: &str) -> (Connection, String) {
    let mut client = edge.connect(host).unwrap();
    client
        .send(format!("GET /watch HTTP/1.1\r\nHost: {host}\r\n\r\n"))
        .unwrap();
    let head = client.take_through(b"\r\n\r\n").unwrap();
    (client, String::from_utf8_lossy(&head[9..12]).into_owned())
}

#[test]
fn only_an_operator_sets_limits_and_they_survive_a_restart() {
    let edge = edge("registry-limits");
    let backend = Backend::hanging(edge.port(9001)).unwrap();
    let mut router = edge.start().unwrap();
    put(
        &edge,
        "/v1/zones/acme/*.acme.example.org",
        &json!({"addresses": [backend.address().ip()]}),
    );
    put(
        &edge,
        &format!("/v1/routes/{HOST}?tenant=acme"),
        &json!({"endpoints": [backend.address()]}),
    );
    for line in [
        "limits set acme --requests 1",
        "limits set globex --requests 7",
    ] {
        let set = command(&edge, "operator/ops", line);
        assert!(set.status.success(), "{set:?}");
    }
    for line in ["limits set acme --requests 9", "limits delete acme"] {
        assert_eq!(
            command(&edge, "tenant/acme", line).status.code(),
            Some(1),
            "{line}"
        );
    }
    let own = command(&edge, "tenant/acme", "limits list --json").stdout;
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&own).unwrap(),
        json!([{"tenant": "acme", "per_tenant": {"requests": 1}, "per_upstream": {}}])
    );

    router.process.crash();
    drop(router);
    let router = edge.start().unwrap();
    router
        .wait_for_metric("router_registry_routes ", 1)
        .unwrap();
    let (_open, status) = watch(&edge);
    assert_eq!([status, watch(&edge).1], ["200", "503"]);
    assert!(
        command(&edge, "operator/ops", "limits delete acme")
            .status
            .success()
    );
    wait::until_true("the limit to be lifted", || watch(&edge).1 == "200").unwrap();
}

#[test]
fn limits_are_validated_and_kept_with_the_last_known_routes() {
    let plan = FleetPlan {
        etcd: 1,
        routers: 1,
        ..FleetPlan::default()
    };
    let fleet = Fleet::bare("limits-etcd", &plan).unwrap();
    let api = fleet.operator(0);
    for wrong in [
        json!({"per_tenant": {"requests": 0}}),
        json!({"per_tenant": {"request": 5}}),
    ] {
        let response = api.call("PUT", "/v1/limits/acme", Some(&wrong)).unwrap();
        assert!(
            [400, 422].contains(&response.status),
            "{wrong}: {response:?}"
        );
    }
    let limits = json!({"per_upstream": {"connections": 5}});
    for path in ["/v1/limits/acme", "/v1/limits/globex"] {
        api.succeed("PUT", path, Some(&limits)).unwrap();
    }
    let first = api.succeed("GET", "/v1/limits?limit=1", None).unwrap();
    let last = api
        .succeed("GET", "/v1/limits?limit=1&after=acme", None)
        .unwrap();
    assert_eq!(
        (&first["next"], &last["next"]),
        (&json!("acme"), &json!(null))
    );
    assert_eq!(last["limits"][0]["tenant"], "globex");
    wait::until_true("the limits to be saved", || {
        fleet.routers[0]
            .remembered()
            .is_ok_and(|it| it.contains("limits/globex"))
    })
    .unwrap();
}

#[test]
fn the_tenants_of_one_owner_have_one_share_and_one_limit() {
    let mut edge = edge("registry-owners");
    edge.more += "limits: {connections: 40}\n";
    let backend = Backend::hanging(edge.port(9001)).unwrap();
    let router = edge.start().unwrap();
    let host = |tenant: &str| format!("{tenant}.acme.example.org");
    for tenant in ["k1", "k2", "k3", "other"] {
        put(
            &edge,
            &format!("/v1/zones/{tenant}/{}", host(tenant)),
            &json!({"addresses": [backend.address().ip()]}),
        );
        put(
            &edge,
            &format!("/v1/routes/{}?tenant={tenant}", host(tenant)),
            &json!({"endpoints": [backend.address()]}),
        );
    }
    for tenant in ["k1", "k2", "k3"] {
        assert!(
            command(
                &edge,
                "operator/ops",
                &format!("owner set {tenant} acme/corp")
            )
            .status
            .success()
        );
    }
    for line in ["owner set k1 nobody", "owner delete k1"] {
        assert_eq!(
            command(&edge, "tenant/k1", line).status.code(),
            Some(1),
            "{line}"
        );
    }
    let own = command(&edge, "tenant/k1", "owner list --json").stdout;
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&own).unwrap(),
        json!([{"tenant": "k1", "owner": "acme/corp"}])
    );
    drop(router);

    let hold_all = |edge: &Edge, tenant| {
        let watches = std::iter::repeat_with(|| watch_host(edge, &host(tenant)));
        Vec::from_iter(watches.take_while(|(_, status)| status == "200"))
    };
    for (limits, expected) in [
        ("connections: 40", [19, 1, 1, 10]),
        ("connections: 40, per_owner: {requests: 4}", [4, 0, 0, 18]),
    ] {
        edge.more = edge.more.replace("connections: 40", limits);
        let router = edge.start().unwrap();
        router
            .wait_for_metric("router_registry_routes ", 4)
            .unwrap();
        let held = ["k1", "k2", "k3", "other"].map(|tenant| hold_all(&edge, tenant));
        assert_eq!(held.each_ref().map(Vec::len), expected);
    }
}
