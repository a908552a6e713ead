//! The tasks of one cluster take turns, a restore goes first, and a lock is waited for.

use std::sync::Arc;

use harness::broker::{Action, Broker, Client, Verb, until};
use serde_json::json;

use crate::maintenance::{several_checks, watchful};
use crate::several::Site;

fn restore(api: &Client, id: &str) {
    let parameters = json!({"restore_volumes": [{"claim": "shop/data"}]});
    api.update(id, json!({"parameters": parameters}))
        .expect(202);
}

/// Waits until the operation in progress has this description.
#[track_caller]
fn is_described(api: &Client, id: &str, description: &str) {
    until(description, || {
        let body = api.fetch(&format!("{id}/last_operation")).body;
        assert_eq!(body["state"], "in progress", "{body}");
        (body["description"] == description).then_some(())
    });
}

#[test]
fn a_restore_waits_for_a_running_repair() {
    let broker = watchful();
    let api = broker.client();
    let name = api.create("a", "clustered");
    let repair = broker.world.block(Verb::Apply, &name);
    "harmless".clone_into(&mut broker.world.state().cluster(&name).drift);
    repair.wait_for_hit();
    restore(&api, "a");
    let waiting = "Restoring volumes: waiting for a repair of the cluster to finish";
    is_described(&api, "a", waiting);
    assert_eq!(broker.world.state().count(Verb::RestoreVolumes, &name), 0);
    drop(repair);
    api.succeeds("a");
}

#[test]
fn a_restore_waits_for_the_repair_of_another_broker() {
    let site = Site::new();
    let first = site.broker();
    first.configure(json!({"maintenance": {"check_every": "50ms"}}));
    first.restart();
    let name = first.client().create("a", "clustered");
    let repair = site.world.block(Verb::Apply, &name);
    "harmless".clone_into(&mut site.world.state().cluster(&name).drift);
    repair.wait_for_hit();
    let second = site.broker();
    let api = second.client();
    restore(&api, "a");
    let waiting = "Restoring volumes: waiting for a repair of the cluster to finish";
    is_described(&api, "a", waiting);
    // The second broker has read the request by the time it has run a later one.
    api.create("b", "single");
    assert_eq!(site.world.state().count(Verb::RestoreVolumes, &name), 0);
    drop(repair);
    api.succeeds("a");
}

#[test]
fn a_repair_waits_for_a_running_restore_and_checks_do_not() {
    let broker = watchful();
    let api = broker.client();
    let name = api.create("a", "clustered");
    let held = broker.world.block(Verb::RestoreVolumes, &name);
    restore(&api, "a");
    held.wait_for_hit();
    let applies = broker.world.state().count(Verb::Apply, &name);
    "harmless".clone_into(&mut broker.world.state().cluster(&name).drift);
    several_checks(&broker, &name);
    assert_eq!(broker.world.state().count(Verb::Apply, &name), applies);
    drop(held);
    api.succeeds("a");
    broker
        .world
        .wait("the repair", |it| it.cluster(&name).drift == "none");
}

#[test]
fn a_restore_interrupts_its_clusters_backup_and_passes_the_tenants_others() {
    let settings = json!({"backups": {"every": "24h"}, "maintenance": {"check_every": "50ms"}});
    let broker = Broker::start(settings);
    let api = broker.client();
    let backups = broker.world.block(Verb::Backup, "");
    // These two take the tenant's share of the lane, so the backups of the others are queued.
    let running = ["a", "b"].map(|id| api.create(id, "single"));
    until("two backups", || (backups.hits() == 2).then_some(()));
    for id in ["c", "d"] {
        several_checks(&broker, &api.create(id, "single"));
    }
    for id in ["d", "a"] {
        restore(&api, id);
        api.succeeds(id);
    }
    drop(backups);
    for name in &running {
        until("the backup", || broker.world.backups_of(name).pop());
    }
    assert_eq!(broker.world.state().count(Verb::Backup, &running[1]), 1);
}

#[test]
fn a_restore_that_needs_a_replacement_lets_it_go_first() {
    let broker = watchful();
    let api = broker.client();
    let name = api.create("a", "clustered");
    let world = Arc::clone(&broker.world);
    let first_attempt = world.block(Verb::RestoreVolumes, &name);
    let _no_room = broker.world.hook(move |step| {
        let has_spare = world.state().hosts_of(&step.cluster).contains(&"worker-4");
        match step.verb == Verb::RestoreVolumes && !has_spare {
            true => Action::Fail("rejected"),
            false => Action::Proceed,
        }
    });
    restore(&api, "a");
    first_attempt.wait_for_hit();
    broker.world.state().host(&name, "worker-2").is_down = true;
    until("the replacement is due", || {
        let (_, status) = broker.fleet("status a --json");
        status.contains(r#""task": "replace""#).then_some(())
    });
    drop(first_attempt);
    api.succeeds("a");
    assert_eq!(broker.world.state().count(Verb::RestoreVolumes, &name), 2);
}

#[test]
fn a_lock_uses_up_no_attempt_and_holds_no_lane() {
    let broker = Broker::start(json!({"operations": {"orders": 1, "attempts": 1}}));
    let api = broker.client();
    let name = api.create("a", "clustered");
    let lock = |verb, holder| broker.world.before(verb, &name, Action::Locked(holder));
    let locked = lock(Verb::RestoreVolumes, "broker");
    restore(&api, "a");
    until("several tries", || (locked.hits() > 3).then_some(()));
    let waiting =
        "Restoring volumes: waiting while an earlier task of the broker holds the lock of a host";
    is_described(&api, "a", waiting);
    drop(locked);
    api.succeeds("a");

    let locked = lock(Verb::Apply, "operator");
    api.update("a", json!({"parameters": {"workers": 3}}))
        .expect(202);
    let waiting = "Updating the cluster: waiting while an operator is working on the cluster";
    is_described(&api, "a", waiting);
    api.create("b", "single");
    drop(locked);
    api.succeeds("a");
}

#[test]
fn a_lock_is_waited_for_until_the_timeout() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    let name = api.create("a", "single");
    broker.configure(json!({"operations": {"timeout": "1s"}}));
    broker.restart();
    let _lock = broker.world.fail(Verb::RestoreVolumes, &name, "locked");
    restore(&api, "a");
    let result = api.wait("a");
    let description = result["description"].as_str().unwrap();
    let expected = "Restoring volumes failed: another process holds the lock of a host";
    assert!(description.starts_with(expected), "{description}");
}
