//! An etcd member joins and leaves, a backup is restored, and a worker is drained.

use std::sync::Arc;

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Site};
use harness::program;
use provisioner::operations::backup::{self, BackupOptions, Destination, KeyPair, Recipients};
use provisioner::operations::{
    self, ApplyOptions, Client, Departures, Environment, Event, Executable, Proposal,
    RestoreOptions, StateDirectory, Wanted,
};

use crate::recorder::Recorder;

const HOSTS: [&str; 4] = ["m1", "m2", "w1", "w2"];

/// Steps, and the names of their recordings.
const RECORDED: [(&str, &str); 5] = [
    ("uncordon the node", "uncordon"),
    ("join etcd", "etcd-join"),
    ("promote it to a voter", "etcd-promote"),
    ("remove its etcd member", "etcd-leave"),
    ("drain and delete the node", "drain"),
];

#[test]
fn a_cluster_gains_a_master_is_restored_and_shrinks() {
    let site = Site::start("operations", &HOSTS, Bundle::current().unwrap().folder()).unwrap();
    let recorder = Recorder::new(Client {
        executable: Arc::new(Executable::read(&program::binary("provisioner").unwrap()).unwrap()),
        ssh_config: Some(site.home.join("ssh_config")),
        is_here: false,
    });
    let (environment, operator) = (environment(&site, &recorder), &site.fleet.client.namespace);
    let apply = |masters, workers| {
        let file = site
            .write_cluster(&ClusterPlan::new(masters, workers))
            .unwrap();
        let wanted = Wanted::read(&file, None).unwrap();
        operator
            .run(|| operations::apply(&wanted, &ApplyOptions::default(), &environment))
            .unwrap();
        wanted
    };
    apply(1, 2);
    let person = site.open_shop("acme-7", &["w1", "w2"]).unwrap();

    // As an interrupted upgrade leaves a worker.
    kubectl(&site, "annotate node w2 gatehouse/vacated=yes");
    kubectl(&site, "label node w2 gatehouse/without-ingress=yes");
    kubectl(&site, "cordon w2");
    let wanted = apply(2, 2);
    assert_eq!(
        kubectl(&site, "get node w2 -o=jsonpath={.spec.unschedulable}"),
        ""
    );

    let key = KeyPair::generate();
    site.write("backup.key", &key.identity).unwrap();
    let (file, identity) = (site.home.join("backup"), site.home.join("backup.key"));
    kubectl(&site, "create secret generic before");
    operator
        .run(|| {
            let recipients = &Recipients::parse(&key.recipient, "the key")?;
            let options = BackupOptions {
                spec_text: "",
                recipients,
                destination: Destination::File(&file),
                pre_change: false,
                volumes: backup::VolumeOptions::default(),
            };
            backup::create(&wanted.spec, options, &environment)
        })
        .unwrap();
    kubectl(&site, "create secret generic after");
    let options = RestoreOptions {
        backup: &file,
        identity: &identity,
        departures: Departures::default(),
        skip_verify: true,
        revoked: None,
        volumes: operations::RestoredVolumes::Missing,
        volume_directory: None,
        uses_newest_points: false,
    };
    operator
        .run(|| operations::restore(&wanted, &options, &environment))
        .unwrap();
    assert_eq!(
        site.kubectl("m2", &["get", "secrets", "-o=name"])
            .unwrap()
            .trim(),
        "secret/before"
    );

    kubectl(
        &site,
        r#"patch node w2 -p {"metadata":{"finalizers":["example.org/hold"]}}"#,
    );
    apply(1, 1);
    assert_eq!(kubectl(&site, "get nodes -o=name"), "node/w1");
    assert_eq!(
        kubectl(&site, "get pods -o=jsonpath={.items[*].spec.nodeName}"),
        "w1 w1"
    );
    assert_eq!(
        recorder.finish(&HOSTS.map(|it| site.host(it).host().v4)),
        RECORDED.len() + 1
    );
    site.restore_a_claim(&person).unwrap();
}

fn environment<'a>(site: &'a Site, recorder: &'a Recorder) -> Environment<'a> {
    Environment {
        events: Box::new(|event| match event {
            Event::StepStarted { step, .. } => {
                recorder.select(RECORDED.iter().find(|it| it.0 == step.what).map(|it| it.1))
            }
            Event::StepFinished { .. } | Event::Notice(_) => recorder.select(None),
            // Unless the wait names the finalizer, it times out.
            Event::Progress { text, .. }
                if text.contains("Node w2 is held by the finalizer example.org/hold") =>
            {
                kubectl(
                    site,
                    r#"patch node w2 --type=merge -p {"metadata":{"finalizers":null}}"#,
                );
            }
            _ => {}
        }),
        approve: Box::new(|proposal| {
            recorder.select(matches!(proposal, Proposal::Restore { .. }).then_some("restore"));
            Ok(true)
        }),
        ..Environment::new(
            recorder.clone(),
            "a test".to_owned(),
            StateDirectory::new(site.home.join("state")),
        )
    }
}

fn kubectl(site: &Site, line: &str) -> String {
    site.kubectl("m1", &Vec::from_iter(line.split(' ')))
        .unwrap()
        .trim()
        .to_owned()
}
