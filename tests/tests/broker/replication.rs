//! Brokers that share a real etcd, and each have their own backup directory.

use std::fs;
use std::sync::Arc;

use harness::broker::{Broker, until};
use serde_json::{Value, json};

use crate::several::Site;
use crate::store::{fails, succeeds};

/// Each test has its own network namespace.
fn replication(name: &str) -> Value {
    let port = if name == "a" { 8446 } else { 8447 };
    json!({"name": name, "listen": format!("127.0.0.1:{port}")})
}

fn start(site: &Site, name: &str) -> Broker {
    let mut settings = site.settings();
    settings["replication"] = replication(name);
    settings["backups"] = json!({"directory": "own"});
    Broker::start_in(Arc::clone(&site.world), settings)
}

/// Waits until a broker reports these brokers, each as `NAME`, `NAME leads` or `NAME lags`.
fn wait_for(broker: &Broker, expected: &[&str]) {
    until(&format!("the brokers {expected:?}"), || {
        let fleet: Value = serde_json::from_str(&broker.fleet("status --json").1).ok()?;
        let state = |it: &Value| match (it["leader"] == true, it["in_sync"] == true) {
            (true, _) => format!("{} leads", it["name"].as_str().unwrap()),
            (false, true) => it["name"].as_str().unwrap().to_owned(),
            (false, false) => format!("{} lags", it["name"].as_str().unwrap()),
        };
        let brokers = fleet["infrastructure"]["brokers"].as_array()?.iter();
        brokers
            .map(state)
            .eq(expected.iter().copied())
            .then_some(())
    });
}

fn backups(broker: &Broker, cluster: &str) -> Vec<(String, Vec<u8>)> {
    let entries = fs::read_dir(broker.directory().join("own").join(cluster));
    let files = entries.into_iter().flatten().map(Result::unwrap);
    let mut files = Vec::from_iter(files.filter_map(|it| {
        Some((
            it.file_name().into_string().ok()?,
            fs::read(it.path()).ok()?,
        ))
    }));
    files.sort();
    files
}

/// Orders a cluster and deletes it, which takes its final backup.
fn create_and_delete(broker: &Broker, id: &str) -> String {
    // The simulated hosts look for backups only in the shared directory.
    broker.world.state().allows_data_loss = true;
    let api = broker.client();
    let name = api.create(id, "single");
    let accepted = api.deprovision(id).expect(202);
    assert_ne!(api.wait_for(id, &accepted).body["state"], "failed");
    name
}

#[test]
fn a_recorded_backup_outlasts_the_leader() {
    let site = Site::new();
    let first = start(&site, "a");
    let early = create_and_delete(&first, "early");
    let second = start(&site, "b");
    wait_for(&second, &["a leads", "b"]);
    // The follower takes the order, and the leader does the work.
    let late = create_and_delete(&second, "late");
    first.kill();
    for cluster in [&early, &late] {
        let (own, copied) = (backups(&first, cluster), backups(&second, cluster));
        assert!(!own.is_empty() && own.iter().all(|it| copied.contains(it)));
    }
    wait_for(&second, &["b leads"]);
    succeeds(&second, &format!("undelete {late}"), "");
    second.client().succeeds("late");
}

#[test]
fn a_replica_keeps_a_recorded_backup_that_the_leader_has_lost() {
    let site = Site::new();
    let first = start(&site, "a");
    let name = create_and_delete(&first, "shop");
    let directory = first.directory().join("own").join(&name);
    let recorded = backups(&first, &name);
    for file in ["expired", "other"] {
        fs::write(directory.join(file), "").unwrap();
    }
    let second = start(&site, "b");
    wait_for(&second, &["a leads", "b"]);
    second.stop();
    for file in recorded
        .iter()
        .map(|(file, _)| file.as_str())
        .chain(["expired"])
    {
        fs::remove_file(directory.join(file)).unwrap();
    }
    second.run();
    let kept = until("the replica to drop the expired file", || {
        let files = backups(&second, &name);
        files
            .iter()
            .all(|(file, _)| file != "expired")
            .then_some(files)
    });
    assert!(!recorded.is_empty() && recorded.iter().all(|file| kept.contains(file)));
}

#[test]
fn a_broker_that_has_missed_a_backup_leads_only_when_promoted() {
    let site = Site::new();
    let first = start(&site, "a");
    wait_for(&first, &["a leads"]);
    let second = start(&site, "b");
    wait_for(&first, &["a leads", "b"]);
    fails(&second, "store promote", "has all backups");
    second.stop();
    let name = create_and_delete(&first, "missed");
    first.stop();

    second.run();
    wait_for(&second, &["b lags"]);
    until("the advice", || second.fleet("status").1.find("start a,"));
    first.run();
    wait_for(&first, &["a leads", "b"]);
    assert_eq!(backups(&second, &name), backups(&first, &name));

    second.stop();
    create_and_delete(&first, "lost");
    first.stop();
    second.run();
    wait_for(&second, &["b lags"]);
    succeeds(&second, "store promote", "takes over");
    wait_for(&second, &["b leads"]);
    second.client().create("new", "single");
}

#[test]
fn after_a_migration_only_the_broker_with_the_backups_leads() {
    let site = Site::new();
    let first = Broker::start_in(
        Arc::clone(&site.world),
        json!({"backups": {"directory": "own"}}),
    );
    let name = create_and_delete(&first, "old");
    first.stop();
    first.configure(site.settings());
    first.configure(json!({"replication": replication("a")}));
    first.refuses_to_start("store migrate");
    succeeds(&first, "store migrate", "Moved");
    succeeds(&first, "store migrate", "no embedded store");

    let second = start(&site, "b");
    wait_for(&second, &["b lags"]);
    first.run();
    wait_for(&second, &["a leads", "b"]);
    assert!(!backups(&second, &name).is_empty());
}
