//! The safeguards as tenants and operators meet them. The broker's simulation covers their interleavings.

use std::fs;

use harness::broker::{Broker, Verb, until};
use serde_json::json;

use crate::maintenance::{several_checks, watchful};

/// Waits until a command has this result and prints `text`.
#[track_caller]
fn prints(broker: &Broker, line: &str, succeeds: bool, text: &str) {
    let mut last = (false, String::new());
    let waited = harness::wait::until_true(text, || {
        last = broker.fleet(line);
        last.0 == succeeds && last.1.contains(text)
    });
    assert!(waited.is_ok(), "{line}: no {text:?} in {}", last.1);
}

fn has_hosts(broker: &Broker, name: &str, nodes: &[&str]) {
    broker.world.wait(&nodes.join(" "), |it| {
        it.has_exactly(name, nodes.len()) && it.hosts_of(name) == nodes
    });
}

fn edit_plans(broker: &Broker, from: &str, to: &str) {
    let file = broker.directory().join("plans.yaml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(from, to)).unwrap();
}

#[test]
fn a_scale_down_removes_empty_workers_and_only_the_claims_that_it_names() {
    let broker = watchful();
    let api = broker.client();
    let name = api
        .provision("a", "clustered", json!({"workers": 3}))
        .cluster();
    api.succeeds("a");
    for (node, claim) in [("worker-3", "shop/cache"), ("worker-4", "shop/db")] {
        broker
            .world
            .state()
            .host(&name, node)
            .claims
            .push(claim.to_owned());
    }
    let update = |parameters| api.update("a", json!({"parameters": parameters}));
    update(json!({"workers": 1})).expect(202);
    let refused = api.wait("a");
    assert!(
        refused["state"] == "failed" && refused.to_string().contains("shop/db"),
        "{refused}"
    );
    assert!(broker.world.state().has_exactly(&name, 4));
    prints(&broker, "status", true, "none needs attention");

    update(json!({"accept_data_loss": ["shop/cache"]})).expect(400);
    broker.world.state().allows_data_loss = true;
    update(json!({"workers": 1, "accept_data_loss": ["shop/cache"]})).expect(202);
    let loss = "the volumes of shop/cache were given up with worker-3";
    assert!(api.wait("a").to_string().contains(loss));
    has_hosts(&broker, &name, &["master-1", "worker-4"]);
    prints(&broker, "status a", true, loss);
}

#[test]
fn a_dead_worker_with_volumes_is_held_until_it_returns_or_is_given_up() {
    let broker = watchful();
    let name = broker.client().create("a", "clustered");
    let set_down = |is_down| broker.world.state().host(&name, "worker-2").is_down = is_down;
    broker
        .world
        .state()
        .host(&name, "worker-2")
        .claims
        .push("shop/db".to_owned());
    set_down(true);
    has_hosts(
        &broker,
        &name,
        &["master-1", "worker-2", "worker-3", "worker-4"],
    );
    prints(&broker, "status a", false, "worker-2 is held");
    assert!(
        broker.client().fetch("a").body["metadata"]
            .to_string()
            .contains("shop/db")
    );
    prints(&broker, "replace a worker-2", false, "--accept-data-loss");
    set_down(false);
    has_hosts(&broker, &name, &["master-1", "worker-2", "worker-3"]);

    set_down(true);
    broker.world.state().allows_data_loss = true;
    prints(
        &broker,
        "replace a worker-2 --accept-data-loss",
        true,
        "Replacing",
    );
    has_hosts(&broker, &name, &["master-1", "worker-3", "worker-5"]);
    prints(&broker, "status a", true, "as the operator had accepted");
}

#[test]
fn a_dead_master_is_replaced_once_neither_its_cluster_nor_the_fleet_is_paused() {
    let broker = watchful();
    let name = broker.client().create("a", "large");
    prints(&broker, "pause", true, "paused for all");
    broker.restart();
    broker.world.state().host(&name, "master-1").is_down = true;
    several_checks(&broker, &name);
    prints(&broker, "pause a", true, "are paused");
    prints(&broker, "resume", true, &format!("Paused: {name}"));
    several_checks(&broker, &name);
    assert_eq!(broker.world.state().count(Verb::Acquire, &name), 5);
    prints(&broker, "resume a", true, "resumed");
    has_hosts(
        &broker,
        &name,
        &["master-2", "master-3", "master-6", "worker-4", "worker-5"],
    );
}

#[test]
fn a_worker_whose_disk_is_lost_is_replaced_and_one_that_responds_is_not() {
    let broker = watchful();
    let name = broker.client().create("a", "clustered");
    broker.world.state().host(&name, "worker-2").claims = vec!["shop/db".to_owned()];
    several_checks(&broker, &name);
    prints(
        &broker,
        "replace a worker-2 --disk-lost",
        false,
        "its disk is not lost",
    );
    broker.world.state().host(&name, "worker-2").is_down = true;
    prints(
        &broker,
        "status a",
        false,
        "`gatehouse update a --set accept_data_loss=shop/db`",
    );
    prints(
        &broker,
        "status a",
        false,
        &format!("replace {name} worker-2 --disk-lost`"),
    );
    broker.world.state().allows_data_loss = true;
    prints(&broker, "replace a worker-2 --disk-lost", true, "Replacing");
    prints(
        &broker,
        "status a",
        true,
        "were lost with the disk of worker-2",
    );
    // The operator may be mistaken.
    prints(&broker, "status a", true, "replaced, kept until");
}

#[test]
fn the_only_master_is_awaited_and_then_replaced_alone() {
    let broker = Broker::start(
        json!({"backups": {"every": "24h"}, "maintenance": {"check_every": "50ms", "replace_after": "200ms"}}),
    );
    let name = broker.client().create("a", "clustered");
    prints(&broker, "status a", true, ".backup");
    broker.world.state().host(&name, "master-1").is_down = true;
    prints(
        &broker,
        "status a",
        false,
        &format!("replace {name} master-1 --disk-lost`"),
    );
    prints(
        &broker,
        "replace a master-1",
        false,
        "would lose the changes",
    );
    several_checks(&broker, &name);
    assert_eq!(broker.world.state().count(Verb::Acquire, &name), 3);
    prints(&broker, "replace a master-1 --disk-lost", true, "Replacing");
    has_hosts(&broker, &name, &["master-4", "worker-2", "worker-3"]);
    prints(&broker, "status a", true, "the control plane was lost");
    assert_eq!(broker.world.state().count(Verb::Restore, &name), 1);
}

#[test]
fn a_delete_without_a_backup_keeps_the_worker_whose_volume_has_none() {
    let broker =
        Broker::start(json!({"backups": {"every": "24h"}, "maintenance": {"check_every": "50ms"}}));
    let name = broker.client().create("a", "clustered");
    prints(&broker, "status a", true, ".backup");
    broker.world.state().host(&name, "worker-3").claims = vec!["shop/db".to_owned()];
    broker.world.state().allows_data_loss = true;
    prints(&broker, "delete a --skip-backup --yes", true, "Deleting");
    prints(&broker, "list", true, "deleted");
    assert_eq!(broker.world.state().hosts_of(&name), ["worker-3"]);
    prints(
        &broker,
        "status a",
        true,
        "the disk of worker-3 has newer data of shop/db",
    );
    prints(
        &broker,
        "replace a worker-3 --accept-data-loss",
        true,
        "Replacing",
    );
    broker
        .world
        .wait("the host's release", |it| it.hosts.is_empty());
}

#[test]
fn a_pause_can_let_settings_pass_and_nothing_else() {
    let broker = watchful();
    let name = broker.client().create("a", "large");
    prints(&broker, "reconfigure --wait", true, "is done");
    prints(&broker, "pause --allow-reconfigure", true, "paused for all");
    let applies = broker.world.state().count(Verb::Apply, &name);
    edit_plans(
        &broker,
        r#""192.0.2.200""#,
        r#""192.0.2.200", "192.0.2.201""#,
    );
    broker.restart();
    prints(&broker, "reconfigure --wait", true, "is done");
    assert!(broker.world.state().count(Verb::Apply, &name) > applies);
    broker.world.state().host(&name, "master-1").is_down = true;
    several_checks(&broker, &name);
    assert_eq!(broker.world.state().count(Verb::Acquire, &name), 5);
}

#[test]
fn an_outage_is_shown_during_a_pause_and_needs_a_resume_of_its_own() {
    let broker =
        Broker::start(json!({"maintenance": {"check_every": "200ms", "replace_after": "8s"}}));
    let names = ["a", "b", "c"].map(|id| broker.client().create(id, "clustered"));
    prints(&broker, "pause", true, "paused");
    names
        .iter()
        .for_each(|it| broker.world.state().host(it, "worker-2").is_down = true);
    prints(&broker, "status", false, "The circuit breaker is open");
    prints(&broker, "resume", true, "The circuit breaker is open");
    prints(&broker, "status a", false, "failed together");
    assert_eq!(broker.world.state().count(Verb::Acquire, ""), 9);
    prints(&broker, "resume", true, "resumed");
    names
        .iter()
        .for_each(|it| has_hosts(&broker, it, &["master-1", "worker-3", "worker-4"]));
}

#[test]
fn mistyped_settings_are_previewed_tried_on_one_cluster_and_rolled_back() {
    let broker = watchful();
    let names = ["a", "b", "c"].map(|id| broker.client().create(id, "single"));
    let applies = || {
        names
            .each_ref()
            .map(|it| broker.world.state().count(Verb::Apply, it))
    };
    prints(&broker, "status", true, "3 healthy");
    // The broker records its first settings a moment after it starts.
    prints(&broker, "reconfigure --wait", true, "is done");
    edit_plans(&broker, "192.0.2.200", "192.0.2.77");
    prints(&broker, "reconfigure --dry-run", true, r#"["192.0.2.77"]"#);
    prints(&broker, "reconfigure", false, "restart the broker");
    prints(&broker, "pause", true, "paused");
    broker.restart();
    broker.client().create("early", "clustered");
    prints(&broker, "status", true, "4 healthy");
    assert_eq!(applies(), [1; 3]);

    prints(&broker, "resume", true, "resumed");
    prints(
        &broker,
        "status",
        false,
        "The rollout of settings is stopped",
    );
    prints(&broker, "status", false, "4 healthy");
    broker.restart();
    broker.client().create("d", "single");
    prints(&broker, "status", false, "5 healthy");
    assert_eq!(applies().iter().filter(|it| **it == 1).count(), 2);

    edit_plans(
        &broker,
        r#""192.0.2.77""#,
        r#""192.0.2.200", "192.0.2.201""#,
    );
    broker.restart();
    prints(
        &broker,
        "reconfigure --dry-run",
        true,
        "would change 0 clusters",
    );
    prints(&broker, "status", true, "5 healthy");
}

#[test]
fn a_fleet_upgrade_skips_and_reports_a_cluster_that_its_tenant_blocks() {
    let broker = watchful();
    let blocked = broker.client().create("a", "single");
    broker.client().create("b", "clustered");
    let locked = broker.client().create("c", "single");
    broker.offer(&["1.32.0", "1.33.0"]);
    prints(
        &broker,
        "upgrade --dry-run",
        true,
        "to 1.33.0 would change 3 clusters",
    );
    let _lock = broker.world.fail(Verb::Apply, &locked, "locked");
    let _budget = broker.world.fail(Verb::Apply, &blocked, "blocked");
    prints(
        &broker,
        "upgrade --wait",
        true,
        "is done: 1 upgraded, 2 blocked",
    );
    prints(&broker, "status", true, &format!("blocked: {blocked}"));
}

#[test]
fn another_backup_key_is_noticed_and_costs_no_backup() {
    let broker = Broker::start(
        json!({"backups": {"every": "24h", "keep": 1}, "maintenance": {"check_every": "50ms"}}),
    );
    let name = broker.client().create("a", "single");
    prints(&broker, "status a", true, ".backup");
    let foreign = broker.world.backups().join(&name).join("copy.backup");
    fs::write(&foreign, "an operator's copy").unwrap();
    let other = Broker::start(json!({}));
    broker
        .configure(json!({"backups": {"key": other.world.backups().with_file_name("backup.key")}}));
    let held = broker.world.block(Verb::Backup, "");
    broker.restart();
    prints(&broker, "status", false, "`backups.key` lacks the key");
    prints(
        &broker,
        "delete a --skip-backup --yes",
        false,
        "opens no backup",
    );
    drop(held);
    until("a new backup", || {
        (broker.world.backups_of(&name).len() == 3).then_some(())
    });
    several_checks(&broker, &name);
    assert_eq!(broker.world.backups_of(&name).len(), 3);
}

#[test]
fn a_failed_restore_can_be_ordered_again_and_backups_count_against_a_quota() {
    let broker = Broker::start(json!({"backups": {"quota": "1MiB"}}));
    let api = broker.client();
    let name = api.create("a", "single");
    broker
        .world
        .state()
        .cluster(&name)
        .objects
        .insert("x".repeat(1 << 20));
    api.deprovision("a").expect(202);
    api.succeeds("a");
    let failing = broker.world.fail(Verb::Restore, "", "invalid");
    api.provision("b", "single", json!({"restore": "a"}))
        .expect(202);
    assert_eq!(api.wait("b")["state"], "failed");
    api.deprovision("b").expect(202);
    api.succeeds("b");
    drop(failing);
    api.provision("c", "single", json!({"restore": "a", "backup": "1999"}))
        .expect(422);
    assert_eq!(
        api.provision("c", "single", json!({"restore": "a"}))
            .cluster(),
        name
    );
    api.succeeds("c");
    api.provision("d", "single", json!({})).expect(422);
    api.as_tenant("other").create("d", "single");
}

#[test]
fn the_first_order_after_a_restart_gets_the_new_settings_of_an_empty_fleet() {
    let broker = Broker::start(json!({}));
    prints(&broker, "reconfigure --wait", true, "is done");
    prints(&broker, "pause", true, "paused");
    edit_plans(&broker, "192.0.2.200", "192.0.2.201");
    broker.restart();
    let name = broker.client().create("a", "single");
    let router = broker.world.state().cluster(&name).router.clone();
    assert!(router.starts_with("192.0.2.201"), "{router}");
}

#[test]
fn stalled_backups_hold_up_no_check_and_no_other_tenants_backup() {
    let broker =
        Broker::start(json!({"maintenance": {"check_every": "50ms"}, "backups": {"every": "24h"}}));
    let back_up = json!({"parameters": {"back_up_volumes": true}});
    let create = |tenant: &str| {
        let api = broker.client().as_tenant(tenant);
        let name = api.create(tenant, "single");
        until("the first backup", || broker.world.backups_of(&name).pop());
        (api, name)
    };
    // More than the threads for repairs.
    let stalled = ["a", "b", "c", "d", "e"].map(|tenant| {
        let (api, name) = create(tenant);
        let hook = broker.world.block(Verb::Backup, &name);
        api.update(tenant, back_up.clone()).expect(202);
        hook.wait_for_hit();
        (api, name, hook)
    });
    let (api, name, _) = &stalled[0];
    several_checks(&broker, name);
    api.update("a", back_up.clone()).expect(202);
    api.update("a", json!({"parameters": {"convert_volume": "shop/db"}}))
        .expect(422);

    let (other, name) = create("f");
    other.update("f", back_up).expect(202);
    assert_eq!(other.wait("f")["description"], "The volumes are backed up");
    assert_eq!(broker.world.state().count(Verb::Backup, &name), 2);
    let mixed = json!({"parameters": {"back_up_volumes": true, "max_data_loss": "5m"}});
    other.update("f", mixed).expect(400);
    other
        .update("f", json!({"parameters": {"convert_volume": "shop/db"}}))
        .expect(202);
    let failed = other.wait("f");
    assert_eq!(
        failed["description"],
        "Converting a volume failed: the cluster has no volumes"
    );
    prints(&broker, "status", true, "none needs attention");
}
