//! A lost, old or full store, and `provisioner fleet store`.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;

use harness::broker::{Broker, PASSWORD, Verb, until};
use harness::clients::http1::Connection;
use harness::folder::Folder;
use harness::tool::Tool;
use serde_json::json;

#[track_caller]
pub(crate) fn succeeds(broker: &Broker, line: &str, expected: &str) -> String {
    let (is_success, output) = broker.fleet(line);
    assert!(is_success && output.contains(expected), "{output}");
    output
}

#[track_caller]
pub(crate) fn fails(broker: &Broker, line: &str, expected: &str) {
    let (is_success, output) = broker.fleet(line);
    assert!(!is_success && output.contains(expected), "{output}");
}

fn reports(broker: &Broker, problem: &str) {
    until(problem, || broker.fleet("status").1.find(problem));
    fails(broker, "status", problem);
}

/// Loses the store, and restores the backup `copy`.
fn go_back(broker: &Broker) {
    broker.kill();
    harness::folder::remove(broker.directory().join("state")).unwrap();
    broker.refuses_to_start("the store is empty");
    fails(broker, "store backup copy", "nothing to back up");
    succeeds(broker, "store restore copy", "Restored");
    broker.refuses_to_start("the store is older");
}

#[test]
fn an_old_store_is_corrected_and_destroys_nothing() {
    let broker = Broker::start(json!({"maintenance": {"check_every": "200ms"}}));
    let (api, world) = (broker.client(), &broker.world);
    let grown = api.create("grown", "clustered");
    let [deleted, revived] = ["deleted", "revived"].map(|it| api.create(it, "single"));
    let blocked = world.block(Verb::Destroy, "");
    api.deprovision("revived").expect(202);
    blocked.wait_for_hit();
    succeeds(&broker, "store backup copy", "Clusters: 3");
    drop(blocked);

    api.succeeds("revived");
    succeeds(&broker, "undelete revived", "");
    api.update("grown", json!({"parameters": {"workers": 3}}))
        .expect(202);
    api.deprovision("deleted").expect(202);
    ["revived", "grown", "deleted"]
        .iter()
        .for_each(|it| api.succeeds(it));
    let new = api.create("new", "single");
    until("its directory", || {
        world.backups().join(&new).metadata().ok()
    });
    go_back(&broker);

    let releases = world.state().count(Verb::Release, "");
    let failing = world.fail(Verb::List, "", "provider");
    fails(&broker, "store accept --yes", "cannot inspect");
    drop(failing);
    let preview = succeeds(&broker, "store accept --dry-run", "");
    for (name, note) in [
        (&grown, "adopt worker-4"),
        (&deleted, "forget master-1"),
        (&deleted, "adopt the backup"),
        (&revived, "cancel its delete"),
        (&new, "has no record"),
    ] {
        assert!(preview.contains(&format!("{name}: {note}")), "{preview}");
    }
    broker.refuses_to_start("the store is older");
    succeeds(&broker, "store accept --yes", "Accepted");
    broker.run();
    until("the pause", || broker.fleet("status").1.find("paused"));
    api.deprovision("new").expect(422);
    api.deprovision("deleted").expect(410);
    assert_eq!(api.fetch("grown").expect(200)["parameters"]["workers"], 3);

    succeeds(&broker, "resume", "");
    succeeds(&broker, "undelete deleted", "");
    api.update("grown", json!({"parameters": {"workers": 4}}))
        .expect(202);
    ["grown", "deleted"].iter().for_each(|it| api.succeeds(it));
    api.fetch("revived").expect(200);
    let mut state = world.state();
    assert!(state.has_exactly(&grown, 5) && state.has_exactly(&revived, 1));
    assert!(state.cluster(&deleted).objects.contains("deleted"));
    assert_eq!(state.count(Verb::Release, ""), releases);
}

#[test]
fn a_binding_that_an_old_store_lacks_is_not_reported_as_revoked() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    api.create("a", "single");
    succeeds(&broker, "store backup copy", "");
    api.create_binding("a", "x");
    go_back(&broker);
    succeeds(&broker, "store accept --yes", "The records match");
    broker.run();
    api.deprovision("a/service_bindings/x").expect(422);
    reports(&broker, "fleet store resolve");
    succeeds(&broker, "store resolve", "");
    api.deprovision("a/service_bindings/x").expect(410);
}

#[test]
fn a_backup_is_restored_only_whole_and_into_an_empty_store() {
    let broker = Broker::start(json!({}));
    let path = |name| broker.directory().join(name);
    broker.client().create("a", "single");
    fails(&broker, "store backup state/broker.redb", "another path");
    succeeds(&broker, "store backup copy", "");
    assert_eq!(path("copy").metadata().unwrap().mode() & 0o777, 0o600);
    fails(&broker, "store restore copy", "in use");
    broker.stop();
    fails(&broker, "store restore copy", "not empty");

    harness::folder::remove(path("state")).unwrap();
    let text = fs::read_to_string(path("copy")).unwrap();
    for (damaged, error) in [
        (&text[..500], "not a complete"),
        (&text.replace("small", "large"), "damaged"),
    ] {
        fs::write(path("bad"), damaged).unwrap();
        fails(&broker, "store restore bad", error);
    }
    fs::create_dir(path("state")).unwrap();
    fs::set_permissions(broker.directory(), fs::Permissions::from_mode(0o755)).unwrap();
    chown(path("state"), Some(65534), Some(65534)).unwrap();
    succeeds(&broker, "store restore copy", "");
    assert_eq!(path("state/broker.redb").metadata().unwrap().uid(), 65534);
}

#[test]
fn a_renamed_account_keeps_its_clusters() {
    let broker = Broker::start(json!({}));
    let name = broker.client().create("a", "single");
    broker.client().create_binding("a", "x");
    broker
        .client()
        .as_account("acme", PASSWORD)
        .create("a", "single");
    broker.stop();
    let accounts = json!([
        {"name": "acme", "password_file": "password", "tenant": "acme"},
        {"name": "cf", "password_file": "password", "marketplace": true},
        {"name": "plain", "password_file": "password"},
    ]);
    broker.configure(json!({"accounts": accounts}));
    broker.refuses_to_start("rename-account platform NEW");
    fails(&broker, "store rename-account platform typo", "add it");
    fails(
        &broker,
        "store rename-account platform acme",
        "already uses",
    );
    fails(
        &broker,
        "store rename-account platform plain",
        "its `marketplace`",
    );
    succeeds(&broker, "store rename-account platform cf", "Clusters: 1");
    broker.run();
    let api = broker.client().as_account("cf", PASSWORD);
    assert_eq!(api.fetch("a").cluster(), name);
    api.fetch("a/service_bindings/x").expect(200);
}

#[test]
fn missing_backups_are_noticed() {
    let broker = Broker::start(
        json!({"backups": {"every": "24h"}, "maintenance": {"check_every": "200ms"}}),
    );
    let (name, backups) = (
        broker.client().create("a", "single"),
        broker.world.backups(),
    );
    until("a backup", || {
        broker.fleet("status a --json").1.find(".backup")
    });
    harness::folder::remove(backups.join(&name)).unwrap();
    reports(&broker, "are missing");
    fs::rename(&backups, backups.with_file_name("unmounted")).unwrap();
    until("the broker's exit", || broker.process(|it| it.ended()));
    broker.refuses_to_start("missing or empty");
    succeeds(&broker, "store accept --yes", "forget the missing backup");
    broker.run();
    until("a new backup", || {
        broker.fleet("status a --json").1.find(".backup")
    });
}

pub(crate) struct Tmpfs<'a>(pub(crate) &'a Path);

impl Drop for Tmpfs<'_> {
    fn drop(&mut self) {
        let _ = Tool::new("umount").args([self.0]).run();
    }
}

#[test]
fn a_full_disk_is_reported_and_loses_nothing() {
    let folder = Folder::new("disk").unwrap();
    let disk = Tmpfs(folder.path());
    let mount = Tool::new("mount").args(["-t", "tmpfs", "-o", "size=8m", "tmpfs"]);
    mount.args([disk.0]).succeed().unwrap();
    let broker = Broker::start(
        json!({"state": disk.0.join("state"), "quota": {"clusters": 1000, "hosts": 1000}}),
    );
    let api = broker.client();
    let name = api.create("a", "single");
    let has_health = |status| {
        let mut connection = Connection::plain(broker.admin()).unwrap();
        let response = connection.exchange("GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n");
        (response.unwrap().status == status).then_some(())
    };
    fs::write(disk.0.join("filler"), vec![1; 8 << 20]).unwrap_err();
    // The store's file has some room left.
    let is_refused = |id: &u32| api.provision(&id.to_string(), "single", json!({})).status == 503;
    let accepted = (0..1000).find(is_refused).unwrap();
    until("/healthz fails", || has_health(503));
    fails(&broker, "status", "store");

    fs::remove_file(disk.0.join("filler")).unwrap();
    until("/healthz recovers", || has_health(200));
    (0..accepted).for_each(|id| api.succeeds(&id.to_string()));
    broker.restart();
    assert_eq!(api.fetch("a").cluster(), name);
    assert_eq!(broker.world.state().count(Verb::Release, ""), 0);
}
