//! The rules of the Open Service Broker API, and the broker's limits.

use std::net::TcpStream;
use std::thread;

use harness::broker::{Broker, Client, PASSWORD, SERVICE, Verb, until};
use harness::ca::Ca;
use serde_json::{Value, json};

#[test]
fn a_request_needs_a_password_and_a_version() {
    let broker = Broker::start(json!({}));
    let catalog = |api: &Client| api.exchange("GET", "/v2/catalog", "").unwrap();
    for (name, password) in [("platform", "wrong"), ("unknown", PASSWORD)] {
        let response = catalog(&broker.client().as_account(name, password));
        assert_eq!(response.status, 401);
        assert!(response.header("www-authenticate").is_some());
    }
    for (from, to, status) in [
        ("Authorization", "X-Other", 401),
        ("X-Broker-API-Version", "X-Other", 400),
        (": 2.17", ": 3.0", 412),
        (": 2.17", ": 2.13", 200),
    ] {
        let mut api = broker.client();
        api.headers = api.headers.replace(from, to) + "X-Broker-API-Request-Identity: r1\r\n";
        let response = catalog(&api);
        assert_eq!(response.status, status, "{to}");
        assert_eq!(response.header("x-broker-api-request-identity"), Some("r1"));
    }
    let body: Value = serde_json::from_slice(&catalog(&broker.client()).body).unwrap();
    let plan = &body["services"][0]["plans"][0];
    assert_eq!(plan["maintenance_info"]["version"], "1.32.0");
    assert_eq!([&plan["free"], &plan["binding_rotatable"]], [true, true]);
}

#[test]
fn every_change_of_an_instance_must_accept_an_asynchronous_response() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    api.create("a", "single");
    for (method, path) in [("PUT", "b"), ("PATCH", "a"), ("DELETE", "a")] {
        let path = format!("{path}?service_id={SERVICE}&plan_id=single");
        let reply = api.request(method, &path, &api.order("single", json!({})));
        assert_eq!(reply.expect(422)["error"], "AsyncRequired", "{path}");
    }
    api.fetch("a").expect(200);
}

#[test]
fn a_repeated_order_is_one_order() {
    let broker = Broker::start(json!({}));
    let (api, blocked) = (broker.client(), broker.world.block(Verb::Apply, ""));
    let order = || api.provision("a", "clustered", json!({"workers": 1}));
    let replies = thread::scope(|scope| {
        let order = || {
            broker
                .client()
                .provision("a", "clustered", json!({"workers": 1}))
        };
        let threads = [(); 4].map(|()| scope.spawn(order));
        threads.map(|it| it.join().unwrap())
    });
    assert_eq!(replies[0].status, 202);
    assert!(replies.iter().all(|it| *it == replies[0]), "{replies:?}");
    api.provision("a", "clustered", json!({})).expect(409);
    api.provision("a", "large", json!({"workers": 1}))
        .expect(409);
    api.fetch("a").expect(404);
    blocked.wait_for_hit();
    let progress = api.fetch("a/last_operation").expect(200);
    assert_eq!(progress["description"], "Creating the cluster");
    drop(blocked);
    api.succeeds("a");
    assert_eq!(order().status, 200);
    assert_eq!(broker.world.state().hosts.len(), 2);

    let blocked = broker.world.block(Verb::Destroy, "");
    let accepted = api.deprovision("a").expect(202);
    assert_eq!(api.deprovision("a").expect(202), accepted);
    drop(blocked);
    api.succeeds("a");
    api.deprovision("a").expect(410);
    // A delayed repeat must not create a cluster that the platform has forgotten.
    order().expect(409);
}

#[test]
fn a_second_operation_is_a_concurrency_error() {
    let broker = Broker::start(json!({}));
    let (api, blocked) = (broker.client(), broker.world.block(Verb::Apply, ""));
    let scale = |workers| api.update("a", json!({"parameters": {"workers": workers}}));
    api.provision("a", "clustered", json!({})).expect(202);
    for reply in [scale(3), api.bind("a", "x", json!({}))] {
        assert_eq!(reply.expect(422)["error"], "ConcurrencyError");
    }
    drop(blocked);
    api.succeeds("a");
    let blocked = broker.world.block(Verb::Apply, "");
    assert_eq!(scale(3).expect(202), scale(3).expect(202));
    for reply in [scale(4), api.fetch("a")] {
        assert_eq!(reply.expect(422)["error"], "ConcurrencyError");
    }
    drop(blocked);
    api.succeeds("a");
    assert_eq!(scale(3).expect(200), json!({}));
}

#[test]
fn an_outdated_maintenance_info_is_a_conflict() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    api.create("a", "single");
    let mut body = api.order("single", json!({}));
    body["maintenance_info"] = json!({"version": "1.31.0"});
    for (method, id) in [("PUT", "b"), ("PATCH", "a")] {
        let reply = api.request(method, &format!("{id}?accepts_incomplete=true"), &body);
        assert_eq!(reply.expect(422)["error"], "MaintenanceInfoConflict");
    }
}

#[test]
fn only_the_poll_of_a_delete_is_told_that_the_object_is_gone() {
    let broker = Broker::start(json!({"backups": {"undelete_within": "0s"}}));
    broker.world.state().allows_data_loss = true;
    let api = broker.client();
    let created = api.provision("a", "single", json!({})).expect(202);
    api.succeeds("a");
    api.fetch("a/last_operation?operation=other").expect(400);
    api.fetch("a/service_bindings/x/last_operation").expect(404);
    let deleted = api.deprovision("a").expect(202);
    until("the purge", || {
        (api.wait_for("a", &deleted).status == 410).then_some(())
    });
    api.wait_for("a", &created).expect(404);
    api.fetch("b/last_operation").expect(404);
    assert_eq!(broker.world.state().count(Verb::Backup, ""), 0);
}

#[test]
fn concurrent_orders_cannot_exceed_a_quota() {
    let broker = &Broker::start(json!({"quota": {"clusters": 2, "hosts": 6}}));
    let statuses = thread::scope(|scope| {
        let order = |id| broker.client().provision(id, "clustered", json!({})).status;
        let threads = ["a", "b", "c", "d", "e", "f"].map(|id| (id, scope.spawn(move || order(id))));
        threads.map(|(id, thread)| (id, thread.join().unwrap()))
    });
    let accepted: Vec<_> = statuses.iter().filter(|it| it.1 != 422).collect();
    assert_eq!(accepted.len(), 2, "{statuses:?}");
    let api = broker.client();
    accepted.iter().for_each(|it| api.succeeds(it.0));
    let scale = || api.update(accepted[0].0, json!({"parameters": {"workers": 3}}));
    assert!(scale().expect(422).to_string().contains("7 hosts"));
    broker.client().as_tenant("other").create("g", "single");
    api.deprovision(accepted[1].0).expect(202);
    api.succeeds(accepted[1].0);
    scale().expect(202);
    api.succeeds(accepted[0].0);
}

#[test]
fn another_account_or_tenant_reaches_nothing() {
    let broker = Broker::start(json!({}));
    let api = broker.client().as_tenant("acme");
    let name = api.create("a", "single");
    api.create_binding("a", "x");
    let other = broker.client().as_account("acme", PASSWORD);
    for id in ["a", &name, "..%2Fplatform%2Fa"] {
        for path in ["", "/last_operation", "/service_bindings/x"] {
            other.fetch(&format!("{id}{path}")).expect(404);
        }
        other.update(id, json!({})).expect(400);
        other.bind(id, "y", json!({})).expect(400);
        other
            .deprovision(&format!("{id}/service_bindings/x"))
            .expect(410);
        other.deprovision(id).expect(410);
    }
    api.deprovision("a").expect(202);
    api.succeeds("a");
    for client in [&other, &broker.client()] {
        for source in ["a", &name] {
            let reply = client.provision("b", "single", json!({"restore": source}));
            assert!(reply.expect(400).to_string().contains("no deleted cluster"));
        }
    }
    assert_ne!(other.create("a", "single"), name);
}

#[test]
fn invalid_input_is_rejected_and_odd_ids_are_text() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    let with = |field: &str, value: Value| {
        let mut body = api.order("clustered", json!({}));
        body[field] = value;
        body.to_string()
    };
    for (body, named) in [
        (String::new(), "not a JSON object"),
        ("[".repeat(60_000), "not a JSON object"),
        (with("service_id", json!("other")), "not in the catalog"),
        (with("plan_id", json!("other")), "not in the catalog"),
        (with("space_guid", Value::Null), "space_guid"),
        (with("organization_guid", json!("a b")), "organization_guid"),
        (with("parameters", json!({"workers": 6})), "1 to 5"),
        (
            with("parameters", json!({"size": "large"})),
            "small or medium",
        ),
    ] {
        let target = "/v2/service_instances/a?accepts_incomplete=true";
        let response = api.exchange("PUT", target, &body).unwrap();
        assert_eq!(response.status, 400, "{named}");
        assert!(response.text().contains(named), "{}", response.text());
    }
    for id in ["%00", "%FF", "a%0Ab", &"x".repeat(256)] {
        api.provision(id, "single", json!({})).expect(400);
    }
    assert_eq!(broker.world.state().count(Verb::Acquire, ""), 0);
    for id in ["a", "a%2Fb", "..", "%24(id)%20%C3%BC", &"x".repeat(255)] {
        api.create(id, "single");
    }
    assert_eq!(broker.world.state().clusters.len(), 5);
}

#[test]
fn a_body_above_the_limit_gets_413_from_both_apis() {
    const LIMIT: usize = 64 * 1024;
    let broker = Broker::start(json!({}));
    let (api, user) = (broker.client(), broker.log_in("acme"));
    let instance = "/v2/service_instances/a?accepts_incomplete=true";
    for (client, method, target) in [
        (&api, "PUT", instance),
        (&api, "PATCH", instance),
        (&api, "PUT", "/v2/service_instances/a/service_bindings/b"),
        (&user, "PUT", "/v1/accounts/acme/clusters/a"),
        (&broker.visitor(), "POST", "/v1/login/password"),
    ] {
        let send = |bytes| {
            client.disconnect();
            client.exchange(method, target, &" ".repeat(bytes)).unwrap()
        };
        assert_eq!(send(LIMIT).status, 400, "{target}");
        let response = send(LIMIT + 1);
        assert_eq!(response.status, 413, "{target}");
        let body: Value = serde_json::from_str(&response.text()).unwrap();
        let expected = "the request's body is larger than the limit of 64 KiB: send less";
        assert_eq!(body, json!({"description": expected}));
    }
}

#[test]
fn a_renewed_certificate_is_served_without_a_restart() {
    let broker = Broker::start(json!({}));
    let ca = Ca::new("renewed").unwrap();
    let api = Client::new(&ca, broker.address(), broker.world.clone());
    assert!(api.exchange("GET", "/v2/catalog", "").is_err());
    broker.issue_certificate(&ca);
    until("the new certificate", || {
        thread::sleep(std::time::Duration::from_millis(200));
        api.exchange("GET", "/v2/catalog", "").ok()
    });
}

#[test]
fn unauthenticated_connections_do_not_block_orders() {
    let broker = Broker::start(json!({}));
    let catalog = |api: &Client| api.exchange("GET", "/v2/catalog", "").unwrap().status;
    let connected = broker.client();
    assert_eq!(catalog(&connected), 200);
    // More than the broker's limit, and from the platform's own address.
    let _idle: Vec<_> = (0..600)
        .map(|_| TcpStream::connect(broker.address()).unwrap())
        .collect();
    let new = broker.client();
    assert_eq!([catalog(&new), catalog(&connected)], [200, 200]);
    new.create("a", "single");
}
