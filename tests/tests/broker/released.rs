//! The broker's records, the pool's leases and the client's files that the releases stored (`tests/released`).

use std::fs;
use std::path::Path;
use std::time::UNIX_EPOCH;

use broker::hosts::pool::Pool;
use broker::model::infrastructure::OffsiteBackup;
use broker::model::record::{Binding, Cluster, Controls, Rollout};
use broker::state::Dump;
use config::pool::PoolFile;
use harness::broker::{Action, Broker, PASSWORD};
use harness::folder::Folder;
use harness::program;
use harness::released::{self, read_whole};
use harness::tool::Tool;
use serde_json::{Value, json};

use crate::several::Site;

fn summary(cluster: &Cluster) -> String {
    format!("{} {:?}", cluster.instance_id, cluster.phase)
}

#[test]
fn records_of_every_format_are_read_whole() {
    for (commit, name, format, expected) in [
        (
            "43e6068",
            "broker/etcd.json",
            1,
            "first Failed, shop Running, blog Deleted",
        ),
        (
            "9c1b885",
            "broker/etcd.json",
            2,
            "blog Deleted, wiki Running, shop Running",
        ),
        (
            "23652c31",
            "broker/etcd.json",
            3,
            "blog Deleted, shop Running",
        ),
        ("23652c31", "platform/etcd.json", 3, "shop Running"),
    ] {
        let mut records = released::etcd_records(commit, name, "/gatehouse-broker/").unwrap();
        // The store keeps this key to itself.
        records.remove("compaction");
        let mut clusters = Vec::new();
        for (key, text) in records {
            let envelope: Value = serde_json::from_str(&text).unwrap();
            assert_eq!(envelope["format"], format);
            let place = &format!("{commit}: {key}");
            let stored = &envelope["record"];
            match key.split('/').next().unwrap() {
                "cluster" => clusters.push(summary(&read_whole(place, stored))),
                "binding" => _ = read_whole::<Binding>(place, stored),
                "rollout" | "reconfiguration" | "maintenance" => {
                    _ = read_whole::<Rollout>(place, stored)
                }
                "controls" => _ = read_whole::<Controls>(place, stored),
                "offsite-backup" => _ = read_whole::<OffsiteBackup>(place, stored),
                // The running broker of the next test reads these.
                "instance" | "usage" | "stamp" => {}
                // These end with a lease.
                "session" | "replication" => {}
                _ => panic!("{place} is of an unknown kind"),
            }
        }
        assert_eq!(clusters.join(", "), expected);
    }
}

#[test]
fn a_broker_serves_each_released_store() {
    for (commit, cluster, binding, has_marker) in [
        ("43e6068", "k3z05raehr", Some("viewer"), false),
        ("9c1b885", "kn9fvea7ng", Some("editor"), true),
        // Its binding expires in 2028, and the broker then deletes it.
        ("23652c31", "k8a4rsejf3", None, true),
    ] {
        let broker = Broker::start(json!({}));
        broker.kill();
        let state = broker.directory().join("released");
        fs::create_dir_all(state.join("backups").join(cluster)).unwrap();
        released::copy(commit, "broker/broker.redb", &state).unwrap();
        if has_marker {
            released::copy(commit, "broker/backups.tar.gz", &state).unwrap();
        }
        broker.configure(json!({
            "state": state,
            "backups": {"directory": state.join("backups")},
            "tenants": {"acme": {"clusters": 10, "hosts": 2}},
        }));
        if binding.is_some() {
            released::copy(commit, "broker/backup.key", &state).unwrap();
            broker.configure(json!({"backups": {"key": state.join("backup.key")}}));
        }
        // The simulated provider did not make these clusters' hosts, so it would object to their health checks.
        let _held = broker.world.hook(|_| Action::Wait);
        broker.run();
        let api = broker.client().as_account("acme", PASSWORD);
        assert_eq!(api.fetch("shop").cluster(), cluster);
        if let Some(binding) = binding {
            api.fetch(&format!("shop/service_bindings/{binding}"))
                .expect(200);
        }
        let refusal = api.provision("new", "single", json!({})).body.to_string();
        assert!(refusal.contains("quota"), "{commit}: {refusal}");
        broker.kill();
    }
}

#[test]
fn backups_of_the_store_are_read() {
    for (commit, expected) in [
        ("9c1b885", "blog Deleted, wiki Running, shop Running"),
        ("23652c31", "blog Deleted, shop Running"),
    ] {
        let bytes = fs::read(released::file(commit, "broker/store-backup.json")).unwrap();
        let clusters = Dump::parse(&bytes).unwrap().cluster_records().unwrap();
        assert_eq!(
            Vec::from_iter(clusters.iter().map(summary)).join(", "),
            expected
        );
    }
}

/// Each release's hosts, as `HOST STATE [CLUSTER] [blocked]`.
const POOLS: [(&str, &str); 3] = [
    (
        "43e6068",
        "added unverified, leased leased k1, missing leased k1, quarantined quarantined k2, reimaged free, resized leased k1",
    ),
    (
        "9c1b885",
        "freed-first free, freed-last free, leased leased k1, never-used free, unfit quarantined k1",
    ),
    (
        "23652c31",
        "clone free blocked, leased leased k1, rekeyed free, used quarantined k1, withdrawn quarantined unknown",
    ),
];

fn check_pool(commit: &str, pool_file: &str, directory: &Path, expected: &str) {
    let pool = Pool(PoolFile::parse(pool_file, &directory.join("pool.yaml")).unwrap());
    let by_name = |leases: Value| -> Value {
        let hosts = leases["hosts"].as_array().unwrap().iter();
        hosts
            .map(|host| (host["name"].as_str().unwrap(), host.clone()))
            .collect()
    };
    let stored = released::json(commit, "pool/state/leases.json").unwrap();
    let exported = serde_json::from_slice(&pool.export().unwrap()).unwrap();
    released::assert_kept(commit, &by_name(stored), &by_name(exported));
    let mut hosts = Vec::new();
    for host in pool.status().unwrap() {
        let mut words = vec![host.host.as_str(), host.state];
        words.extend(host.cluster.as_deref());
        words.extend(host.blocked.map(|_| "blocked"));
        hosts.push(words.join(" "));
    }
    hosts.sort();
    assert_eq!(hosts.join(", "), expected);
}

#[test]
fn lease_files_of_every_format_are_read_whole() {
    for (commit, expected) in POOLS {
        let directory = Folder::new("released").unwrap();
        released::copy(commit, "pool/state", directory.path()).unwrap();
        let pool_file = fs::read_to_string(released::file(commit, "pool/pool.yaml")).unwrap();
        check_pool(commit, &pool_file, directory.path(), expected);
    }
}

#[test]
fn leases_in_etcd_are_read_whole() {
    let (commit, expected) = POOLS[2];
    let site = Site::new();
    for (key, value) in released::etcd_records(commit, "pool/etcd.json", "").unwrap() {
        site.etcd.etcdctl(&["put", &key, &value]).unwrap();
    }
    let mut pool_file = released::json(commit, "pool/pool.yaml").unwrap();
    pool_file["store"] = site.settings()["store"].take();
    let directory = Folder::new("released").unwrap();
    check_pool(commit, &pool_file.to_string(), directory.path(), expected);
}

#[test]
fn the_client_uses_its_released_login_token_and_kubeconfig() {
    let home = Folder::new("home").unwrap();
    let directory = home.path().join(".config/gatehouse");
    fs::create_dir_all(&directory).unwrap();
    let mut tokens = released::json("23652c31", "client/tokens.json").unwrap();
    // A cached token is valid for ten minutes.
    tokens["https://localhost:8445/acme/shop\n"]["received"] =
        UNIX_EPOCH.elapsed().unwrap().as_secs().into();
    fs::write(directory.join("tokens.json"), tokens.to_string()).unwrap();
    released::copy("23652c31", "client/logins.json", &directory).unwrap();
    let client = |arguments: &[&str]| {
        let tool = Tool::new("env").args(["-i", &format!("HOME={}", home.path().display())]);
        tool.args([program::binary("gatehouse").unwrap()])
            .args(arguments)
            .folder(home.path())
            .input(PASSWORD)
            .succeed()
            .unwrap()
    };
    let kubeconfig = fs::read_to_string(released::file("23652c31", "client/kubeconfig")).unwrap();
    let kubeconfig = config::document::parse(&kubeconfig).root.unwrap().to_json();
    let plugin = kubeconfig["users"][1]["user"]["exec"]["args"]
        .as_array()
        .unwrap();
    let plugin = Vec::from_iter(plugin.iter().map(|argument| argument.as_str().unwrap()));
    // The second command takes the server and the account from the login.
    for arguments in [&plugin[..], &["token", "shop"]] {
        let credential: Value = serde_json::from_str(&client(arguments)).unwrap();
        assert_eq!(credential["status"]["token"], "stand-in-0");
    }

    // A login to another server rewrites the file from what the client has read.
    let broker = Broker::start(json!({}));
    fs::write(home.path().join("ca.pem"), broker.ca.pem()).unwrap();
    client(&[
        "login",
        &broker.address().to_string(),
        "--ca=ca.pem",
        "--account=acme",
        "--password-stdin",
    ]);
    let stored = released::json("23652c31", "client/logins.json").unwrap();
    let rewritten: Value =
        serde_json::from_slice(&fs::read(directory.join("logins.json")).unwrap()).unwrap();
    assert_ne!(stored["current"], rewritten["current"]);
    released::assert_kept("servers", &stored["servers"], &rewritten["servers"]);
}
