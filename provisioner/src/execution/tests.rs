//! The steps that can lose data or traffic, against recorded responses. Whichever call fails, nothing destructive happens
//! before its safeguard, and success is reported only for finished work.

mod maintenance;
mod platform_broker;
mod platform_restore;
mod replay;
mod volume_moves;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::sync::Arc;

use age::secrecy::ExposeSecret as _;
use agent::component::Shared;
use agent::sha256;
use anyhow::Result;
use config::cluster::Blocked;
use serde_json::json;

use self::replay::{Fault, Recording, ended};
use crate::backup::archive::{self, Backup, Manifest};
use crate::execution::restore::Restore;
use crate::host::site::{KeyStore, Site};
use crate::model::bundle::Bundle;
use crate::model::error::Error;
use crate::model::plan::action::{EtcdChange, NodeChange};
use crate::model::plan::{Action, Phase, Step, View};
use crate::model::stack::Stack;

const MARK: &str = r#""gatehouse/vacated":"yes""#;
const UNMARK: &str = r#""gatehouse/vacated":null"#;
const UNCORDON: &str = r#""unschedulable":null"#;

fn step(host: &str, action: Action) -> impl Fn(&Site<'_>) -> Result<()> {
    let step = Step::new(Phase::Workers, host, "", "", action);
    move |site| {
        let (items, facts) = (BTreeMap::new(), BTreeMap::new());
        let stack = Stack::choose(site.spec, &items).unwrap();
        let keys = KeyStore::of(&View::new(
            site.spec,
            &stack,
            &items,
            &facts,
            items.clone(),
            0,
        ));
        super::act(site, &keys, &step)
    }
}

/// With the calls that undo it.
fn drain() -> Recording {
    Recording::of(&["drain", "uncordon"], 1)
}

#[test]
fn a_node_is_deleted_only_after_its_routes_and_pods_have_left() {
    for run in drain().with_each_fault(step("w2", Action::Node(NodeChange::Drain))) {
        run.assert_order(&[
            MARK,
            "w2: Stop",
            "drain w2",
            r#"without-ingress":"yes"#,
            "delete nodes",
            "delete pods",
            "delete persistentvolumes",
        ]);
    }
}

#[test]
fn a_failed_drain_returns_the_worker_to_service() {
    let runs = drain().with_each_fault(step("w2", Action::Node(NodeChange::Vacate)));
    let failed = runs.iter().filter(|it| {
        it.result.is_err() && it.tried("w2: Stop") && it.fault != Some(Fault::Disconnects)
    });
    assert!(failed.clone().count() > 2);
    for run in failed {
        assert!(run.did(UNCORDON) && run.did("w2: Start"), "{run:#?}");
    }
}

#[test]
fn a_blocked_drain_aborts_or_skips_the_worker_and_never_deletes_it() {
    let mut recording = drain();
    for call in recording
        .calls
        .iter_mut()
        .filter(|it| it.0.contains("drain w2"))
    {
        call.1 = ended(1, "it would violate the pod's disruption budget");
    }
    let remove = step("w2", Action::Node(NodeChange::Drain));
    let aborted = recording.replay(None, &remove);
    recording.spec.eviction.blocked = Blocked::Skip;
    let skipped = recording.replay(None, |site| {
        remove(site).inspect(|()| assert!(site.is_skipped("w2")))
    });
    for run in [&aborted, &skipped] {
        assert!(run.did(UNCORDON) && !run.tried("delete nodes"), "{run:#?}");
    }
    skipped.result.unwrap();
    let error = Error::from(aborted.result.unwrap_err());
    assert!(
        matches!(&error, Error::Blocked(it) if it.contains("would violate")),
        "{error:?}"
    );
}

#[test]
fn the_mark_stays_until_the_node_takes_pods_and_an_ingress() {
    for run in Recording::of(&["uncordon"], 1)
        .with_each_fault(step("w2", Action::Node(NodeChange::Return)))
    {
        run.assert_order(&["list /api/v1/nodes", UNCORDON, "w2: Start"]);
        assert!(
            !run.did(UNMARK) || run.did(UNCORDON) && run.did(r#"without-ingress":null"#),
            "{run:#?}"
        );
    }
}

#[test]
fn a_learner_starts_only_without_old_data_and_once_etcd_has_added_it() {
    for run in
        Recording::of(&["etcd-join"], 2).with_each_fault(step("m2", Action::Etcd(EtcdChange::Join)))
    {
        run.assert_order(&[
            "https://192.0.2.1:2379",
            "m2: Stop etcd",
            "data.before-",
            "member add m2 --learner",
            "m2: write",
        ]);
    }
}

#[test]
fn a_promotion_ends_only_when_the_new_voter_is_healthy() {
    for run in Recording::of(&["etcd-promote"], 2)
        .with_each_fault(step("m2", Action::Etcd(EtcdChange::Promote)))
    {
        run.assert_order(&["Etcd(Members)", "https://192.0.2.2:2379"]);
    }
}

#[test]
fn a_member_leaves_only_while_every_voter_is_healthy() {
    let recording = Recording::of(&["etcd-leave"], 1);
    let id = recording
        .calls
        .iter()
        .find_map(|it| it.0.split_once("member remove "))
        .unwrap()
        .1;
    let leave = EtcdChange::Leave {
        id: u64::from_str_radix(id, 16).unwrap(),
        lost: false,
    };
    for run in recording.with_each_fault(step("m2", Action::Etcd(leave))) {
        for voter in ["https://192.0.2.1:2379", "https://192.0.2.2:2379"] {
            run.assert_order(&[voter, "member remove"]);
        }
    }
}

#[test]
fn a_restore_stops_nothing_until_every_master_is_ready_and_moves_no_data_until_all_have_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let (file, identity) = (
        &directory.path().join("backup"),
        &directory.path().join("key"),
    );
    let (key, sha256) = (age::pq::Identity::generate(), sha256::of(""));
    let tool = json!({"name": "etcdutl", "component": "etcd", "version": "3.6.0", "licence": "MIT", "bytes": 0, "sha256": sha256});
    fs::write(
        directory.path().join("bundle.json"),
        json!({"format": 1, "items": [tool]}).to_string(),
    )
    .unwrap();
    let manifest = Manifest {
        format: 1,
        cluster: "acme-7".to_owned(),
        taken: String::new(),
        kubernetes: String::new(),
        revision: 9,
        keys: 0,
        bytes: 0,
        sha256,
    };
    let backup = &Backup {
        volumes: None,
        manifest,
        cluster: String::new(),
        keys: Shared::ALL.map(|it| (it, String::new().into())).into(),
    };
    fs::write(identity, key.to_string().expose_secret()).unwrap();
    archive::write(
        File::create(file).unwrap(),
        &[Box::new(key.to_public())],
        backup,
        &[][..],
    )
    .unwrap();
    let mut recording = Recording::of(&["restore"], 2);
    recording.bundle = Some(Arc::new(Bundle::open(directory.path()).unwrap()));

    let runs = recording.with_each_fault(|site| {
        let restore = Restore {
            site,
            file,
            identity,
            backup,
            tool: "etcdutl",
        };
        restore.stage(None).and_then(|()| restore.switch())
    });
    for run in runs {
        for master in ["m1", "m2"] {
            let on = |call: &str| format!("{master}: {call}");
            let stop_etcd = on(r#"sh -c systemctl stop "$0" || [ $? = 5 ] etcd.service"#);
            run.assert_order(&[
                &format!("--name={master}"),
                "systemctl stop",
                &stop_etcd,
                "data.before-",
            ]);
            run.assert_order(&[
                &on("sh -c [ ! -e"),
                &on("write /etc/kubernetes/pki/ca.crt"),
                &on("mv "),
            ]);
        }
    }
}
