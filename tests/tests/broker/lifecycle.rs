//! Updates, bindings, deletes and restores.

use std::fs;

use harness::broker::{Broker, SERVICE, Verb, until};
use serde_json::json;

#[test]
fn an_update_scales_resizes_and_changes_the_plan() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    let name = api.create("a", "clustered");
    for (body, nodes) in [
        (json!({"parameters": {"workers": 5}}), 6),
        (json!({"parameters": {"workers": 1, "size": "medium"}}), 2),
        (json!({"plan_id": "large"}), 4),
        (json!({"plan_id": "clustered"}), 2),
    ] {
        api.update("a", body).expect(202);
        api.succeeds("a");
        assert!(broker.world.state().has_exactly(&name, nodes));
    }
    assert_eq!(broker.world.state().host(&name, "worker-2").size, "medium");
    assert_eq!(broker.world.state().host(&name, "master-1").size, "small");
    api.update("a", json!({"plan_id": "single"})).expect(422);
    let window = json!({"parameters": {"maintenance_window": "Sat 02:00-04:00"}});
    api.update("a", window).expect(200);
    assert_eq!(
        api.fetch("a").expect(200)["parameters"],
        json!({"workers": 1, "size": "medium", "maintenance_window": "Sat 02:00-04:00"})
    );
}

#[test]
fn an_order_without_enough_hosts_fails_and_releases_what_it_got() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    let name = api.create("a", "clustered");
    broker.world.state().capacity = Some(4);
    api.update("a", json!({"parameters": {"workers": 5}}))
        .expect(202);
    assert_eq!(
        api.wait("a"),
        json!({
            "state": "failed",
            "description": "Updating the cluster failed: no suitable host is available; the cause is on the platform's side: try again later, or contact the operator",
            "instance_usable": true,
            "update_repeatable": true,
        })
    );
    assert_eq!(api.fetch("a").expect(200)["parameters"], json!({}));
    broker
        .world
        .wait("the rollback", |it| it.has_exactly(&name, 3));

    api.provision("b", "clustered", json!({})).expect(202);
    assert_eq!(api.wait("b")["state"], "failed");
    broker.world.wait("the release", |it| it.hosts.len() == 3);
    api.deprovision("b").expect(202);
    api.succeeds("b");
}

#[test]
fn a_failing_creation_is_retried_then_destroyed_and_hides_the_cause() {
    let broker = Broker::start(json!({}));
    let (api, failing) = (broker.client(), broker.world.fail(Verb::Apply, "", "step"));
    api.provision("a", "single", json!({})).expect(202);
    let description = "Creating the cluster failed: a step failed; the cause is on the platform's side: try again later, or contact the operator";
    assert_eq!(api.wait("a")["description"], description);
    assert_eq!(failing.hits(), 3);
    broker.world.wait("the release", |it| it.hosts.is_empty());
}

#[test]
fn an_upgrade_passes_through_every_minor_version() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    let name = api.create("a", "clustered");
    broker.offer(&["1.32.0", "1.33.0", "1.33.4", "1.34.1"]);
    api.update("a", json!({"parameters": {"workers": 3}}))
        .expect(202);
    api.succeeds("a");
    let version = || api.fetch("a").expect(200)["maintenance_info"]["version"].clone();
    assert_eq!(version(), "1.32.0");
    let upgrade = || api.update("a", json!({"maintenance_info": {"version": "1.34.1"}}));
    upgrade().expect(202);
    api.succeeds("a");
    upgrade().expect(200);
    assert_eq!(version(), "1.34.1");
    let mut state = broker.world.state();
    assert_eq!(state.count(Verb::Apply, &name), 4);
    assert!(
        state
            .cluster(&name)
            .nodes
            .values()
            .all(|it| it.version.minor == 34)
    );
}

#[test]
fn a_binding_is_issued_rotated_and_revoked_and_its_token_is_never_stored() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    let name = api.create("a", "single");
    let (old, new) = ("a/service_bindings/old", "a/service_bindings/new");
    let access = json!({"role": "view", "namespace": "shop", "expires": "1h"});
    let blocked = broker.world.block(Verb::Grant, "");
    let bind = || broker.client().bind("a", "old", access.clone()).expect(202);
    std::thread::scope(|scope| {
        let repeat = scope.spawn(bind);
        assert_eq!(bind(), repeat.join().unwrap());
    });
    api.bind("a", "old", json!({})).expect(409);
    api.fetch(old).expect(404);
    drop(blocked);
    api.succeeds(old);
    let binding = api.fetch(old).expect(200);
    assert_eq!(binding["parameters"], access);
    assert_eq!(api.bind("a", "old", access).expect(200), binding);
    let time = |field: &str| binding["metadata"][field].as_str().unwrap();
    assert!(time("renew_before") < time("expires_at"));
    assert_eq!(time("expires_at").len(), "2026-12-31T23:59:59.0Z".len());

    let rotation = json!({"predecessor_binding_id": "old"});
    api.request("PUT", new, &rotation).expect(201);
    api.succeeds(new);
    let blocked = broker.world.block(Verb::Revoke, "");
    let unbind = api.deprovision(old).expect(202);
    api.fetch(old).expect(404);
    drop(blocked);
    api.wait_for(old, &unbind).expect(410);
    api.deprovision(old).expect(410);
    let token = api.fetch(new).expect(200)["credentials"]["token"].clone();
    let valid = broker.world.state().cluster(&name).credentials.clone();
    let access = json!({"role": "view", "namespace": "shop", "lifetime_seconds": 3600});
    assert_eq!(
        json!(Vec::from_iter(valid.values())),
        json!([[token, access]])
    );

    let store = fs::read(broker.directory().join("state/broker.redb")).unwrap();
    let store = String::from_utf8_lossy(&store);
    assert!(store.contains(&name) && token.to_string().contains("secret-token"));
    assert!(!store.contains("secret-token") && !broker.log().contains("secret-token"));
}

#[test]
fn an_applications_binding_does_not_expire() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    let name = api.create("a", "single");
    let mut body = api.order("single", json!({}));
    api.request("PUT", "a/service_bindings/key", &body)
        .expect(201);
    body["bind_resource"] = json!({"app_guid": "shop"});
    let binding = api
        .request("PUT", "a/service_bindings/app", &body)
        .expect(201);
    assert_eq!(binding["parameters"], json!({"role": "cluster-admin"}));
    let credentials = broker.world.state().cluster(&name).credentials.clone();
    let mut days = Vec::from_iter(
        credentials
            .values()
            .map(|it| it.1["lifetime_seconds"].as_u64().unwrap() / 86_400),
    );
    days.sort_unstable();
    assert_eq!(days, [30, 50 * 365]);
}

#[test]
fn an_account_is_its_own_tenant_unless_it_is_a_marketplace_or_has_been_one() {
    const GUIDS: [&str; 2] = [
        "0b0e6c1e-7a43-4d0c-9a55-3c1f4be0a6d2",
        "5d1c0a77-21b9-4f6e-8c3a-9e2b7d40f118",
    ];
    let broker = Broker::start(json!({}));
    let tenant_of_order = |id: &str, organization: &str, marketplace: Option<bool>| {
        let mut account = json!({"name": "platform", "password_file": "password"});
        if let Some(marketplace) = marketplace {
            account["marketplace"] = json!(marketplace);
        }
        broker.stop();
        broker.configure(json!({"accounts": [account]}));
        broker.run();
        let name = broker.client().as_tenant(organization).create(id, "single");
        let status = broker.fleet(&format!("status {name} --json")).1;
        serde_json::from_str::<serde_json::Value>(&status).unwrap()["tenant"].clone()
    };
    assert_eq!(tenant_of_order("a", "org", None), "platform");
    assert_eq!(tenant_of_order("b", "org", Some(true)), "org");
    assert_eq!(tenant_of_order("c", "org", None), "org");
    assert_eq!(tenant_of_order("d", "org", Some(false)), "platform");
    assert_eq!(tenant_of_order("e", GUIDS[0], None), "platform");
    assert_eq!(tenant_of_order("f", GUIDS[0], Some(true)), GUIDS[0]);
    assert_eq!(tenant_of_order("g", GUIDS[1], None), GUIDS[1]);
    assert_eq!(tenant_of_order("h", "globex", None), "platform");
}

#[test]
fn a_binding_is_synchronous_unless_it_fails() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    let name = api.create("a", "single");
    let send = |method, id: &str| {
        let path = format!("a/service_bindings/{id}?service_id={SERVICE}&plan_id=single");
        api.request(method, &path, &api.order("single", json!({})))
    };
    let created = send("PUT", "x").expect(201);
    assert!(created["credentials"]["token"].is_string());
    assert_eq!(created["parameters"]["expires"], "30d");

    let down = [Verb::Grant, Verb::Revoke].map(|it| broker.world.fail(it, "", "invalid"));
    send("PUT", "y").expect(503);
    api.bind("a", "y", json!({})).expect(202);
    // Its token was never delivered.
    send("DELETE", "y").expect(200);
    assert_eq!(down[1].hits(), 1);
    send("DELETE", "x").expect(503);
    drop(down);
    send("DELETE", "x").expect(200);
    assert!(broker.world.state().cluster(&name).credentials.is_empty());
}

#[test]
fn a_deleted_cluster_is_restored_with_its_objects_and_without_its_bindings() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    let name = api.create("a", "clustered");
    api.create_binding("a", "x");
    api.provision("b", "clustered", json!({"restore": "a"}))
        .expect(422);
    api.deprovision("a").expect(202);
    api.succeeds("a");
    assert!(broker.world.state().hosts.is_empty());
    broker.offer(&["1.32.0", "1.33.0"]);

    // A platform deletes an instance whose creation has failed. The backup must survive that.
    let failing = broker.world.fail(Verb::Restore, "", "invalid");
    api.provision("b", "clustered", json!({"restore": "a"}))
        .expect(202);
    assert_eq!(api.wait("b")["state"], "failed");
    api.deprovision("b").expect(202);
    api.succeeds("b");
    drop(failing);

    let restored = api.provision("c", "clustered", json!({"restore": "b"}));
    assert_eq!(restored.cluster(), name);
    api.succeeds("c");
    assert!(broker.world.state().cluster(&name).objects.contains("a"));
    let instance = api.fetch("c").expect(200);
    assert_eq!(instance["service_id"], SERVICE);
    assert_eq!(instance["maintenance_info"]["version"], "1.32.0");
    api.fetch("c/service_bindings/x").expect(404);
}

#[test]
fn backups_are_purged_when_a_delete_can_no_longer_be_undone() {
    let broker = Broker::start(json!({"backups": {"undelete_within": "200ms"}}));
    let api = broker.client();
    let name = api.create("a", "single");
    let deleted = api.deprovision("a").expect(202);
    until("the purge", || {
        (api.wait_for("a", &deleted).status == 410).then_some(())
    });
    assert_eq!(broker.world.state().count(Verb::Backup, &name), 1);
    assert!(!broker.world.backups().join(&name).exists());
    api.provision("b", "single", json!({"restore": name}))
        .expect(400);
    assert_ne!(api.create("a", "single"), name);
}

#[test]
fn a_failing_final_backup_destroys_nothing() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    let name = api.create("a", "single");
    let failing = broker.world.fail(Verb::Backup, "", "step");
    api.deprovision("a").expect(202);
    let result = api.wait("a");
    assert_eq!(result["state"], "failed");
    assert_eq!(result["instance_usable"], true);
    assert!(broker.world.state().has_exactly(&name, 1));
    api.fetch("a").expect(200);
    drop(failing);

    // Once the backup is done there is no way back, so `attempts` does not apply.
    let failing = broker.world.fail(Verb::Destroy, "", "invalid");
    api.deprovision("a").expect(202);
    until("more than 3 attempts", || {
        (failing.hits() > 3).then_some(())
    });
    drop(failing);
    api.succeeds("a");
}
