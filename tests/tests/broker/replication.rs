//! Brokers that share a real etcd, and each have their own backup directory.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};

use harness::broker::{Action, Broker, Verb, until};
use harness::folder::{self, Folder};
use harness::tool::Tool;
use serde_json::{Value, json};

use crate::several::Site;
use crate::store::{Tmpfs, fails, succeeds};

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

/// The only backup file of a deleted cluster.
fn backup_file(broker: &Broker, cluster: &str) -> PathBuf {
    let [(file, _)] = &backups(broker, cluster)[..] else {
        panic!("{cluster} has not exactly one backup");
    };
    broker.directory().join("own").join(cluster).join(file)
}

fn change_with_same_size_and_time(file: &Path) {
    let mut file = File::options().write(true).open(file).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all(b"damage").unwrap();
    file.set_modified(modified).unwrap();
}

#[test]
fn an_undelete_uses_the_replica_of_a_backup_that_is_damaged_on_the_leader() {
    let site = Site::new();
    let first = start(&site, "a");
    wait_for(&first, &["a leads"]);
    let second = start(&site, "b");
    wait_for(&first, &["a leads", "b"]);
    let damages: [fn(&Path); 5] = [
        |file| fs::write(file, "").unwrap(),
        change_with_same_size_and_time,
        |file| fs::remove_file(file).unwrap(),
        |file| folder::remove(file.parent().unwrap()).unwrap(),
        |file| {
            let directory = file.parent().unwrap();
            folder::remove(directory.with_file_name(".replication")).unwrap();
            folder::remove(directory).unwrap();
        },
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        let id = format!("shop-{number}");
        let name = create_and_delete(&first, &id);
        let intact = backups(&first, &name);
        damage(&backup_file(&first, &name));
        succeeds(&first, &format!("undelete {name}"), "");
        first.client().succeeds(&id);
        for broker in [&first, &second] {
            assert!(backups(broker, &name).contains(&intact[0]), "{id}");
        }
    }
}

#[test]
fn damage_that_nobody_reads_is_repaired_on_the_leader_and_on_a_follower() {
    let site = Site::new();
    let first = start(&site, "a");
    wait_for(&first, &["a leads"]);
    let second = start(&site, "b");
    wait_for(&first, &["a leads", "b"]);
    let damaged = [(&first, "one"), (&second, "two")].map(|(broker, id)| {
        let name = create_and_delete(&first, id);
        let intact = backups(broker, &name);
        change_with_same_size_and_time(&backup_file(broker, &name));
        (name, intact)
    });
    for (name, intact) in damaged {
        until("the repair", || {
            let is_intact = |broker| backups(broker, &name) == intact;
            (is_intact(&first) && is_intact(&second)).then_some(())
        });
    }
}

#[test]
fn a_leader_whose_disk_fills_up_hands_its_backup_over() {
    let site = Site::new();
    let mount_point = Folder::new("disk").unwrap();
    let disk = Tmpfs(mount_point.path());
    let mount = |options: &str, directory: &Path| {
        let mount = Tool::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]);
        mount.args([directory]).succeed().unwrap();
    };
    mount("size=4g", disk.0);
    let mut settings = site.settings();
    settings["replication"] = replication("a");
    settings["backups"] = json!({"directory": disk.0});
    settings["operations"] = json!({"attempts": 1});
    let first = Broker::start_in(Arc::clone(&site.world), settings);
    wait_for(&first, &["a leads"]);
    let second = start(&site, "b");
    wait_for(&first, &["a leads", "b"]);

    let (directory, once) = (disk.0.to_owned(), Once::new());
    let _fills = site.world.hook(move |step| {
        if step.verb == Verb::Backup {
            once.call_once(|| {
                mount("remount,size=1m", &directory);
                fs::write(directory.join("filler"), vec![1; 1 << 20]).unwrap_err();
            });
        }
        Action::Proceed
    });
    let name = create_and_delete(&first, "shop");
    // The full disk is now a follower's, and has not kept the backup from being recorded.
    wait_for(&second, &["a lags", "b leads"]);
    assert_eq!(backups(&second, &name).len(), 1);
    mount("remount,size=4g", disk.0);
    wait_for(&second, &["a", "b leads"]);
}

#[test]
fn a_follower_that_has_caught_up_before_the_first_marker_can_lead() {
    let site = Site::new();
    let first = start(&site, "a");
    wait_for(&first, &["a leads"]);
    first.client().create("shop", "single");
    let markers = |broker: &Broker| broker.directory().join("own/store-marker");
    let has_marker = |broker: &Broker| fs::read_dir(markers(broker)).ok()?.next().map(drop);
    // The follower gets a marker and then loses it, because the moment before the first one cannot be hit reliably.
    until("the first marker", || has_marker(&first));
    let second = start(&site, "b");
    wait_for(&first, &["a leads", "b"]);
    until("the copy of the marker", || has_marker(&second));
    first.stop();
    folder::remove(markers(&second)).unwrap();
    wait_for(&second, &["b leads"]);
    second.client().create("new", "single");
    until("a new marker", || has_marker(&second));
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
