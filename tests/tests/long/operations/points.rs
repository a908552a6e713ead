//! Restore points of the whole cluster, and those without a master.

use std::sync::Arc;

use harness::cluster::wait;
use harness::program;
use provisioner::operations::backup::{self, Retention, VolumeOptions, VolumesOutcome};
use provisioner::operations::{Client, Environment, Executable, StateDirectory, Wanted};
use serde_json::Value;

use super::SharedCluster;
use super::snapshots::{BACK_UP, POINT};
use crate::{provision, shell};

const CLAIM: &str = "default/data-p-0";

/// The backup file is older than the claim and than both ConfigMaps.
pub(crate) fn restore_objects_and_volumes(cluster: &mut SharedCluster) {
    let (cluster, site) = (&*cluster, &cluster.site);
    provision(site, BACK_UP, 0);
    cluster.install("p", "16Mi");
    let add_point = |word: &str| {
        cluster.inside("p", &format!("echo {word} >/data/word"));
        cluster.kubectl(&format!("create configmap {word}"));
        provision(site, POINT, 0);
    };
    add_point("first");
    add_point("second");
    let times = cluster_points(cluster);

    cluster.inside("p", "echo last >/data/word");
    let worker = cluster.node_of("p");
    shell(site, "m1", "systemctl stop ssh");
    for is_final in [false, true] {
        let outcome = take_point(cluster, is_final);
        let own = outcome.volumes.iter().find(|it| it.claim == CLAIM);
        assert!(
            own.is_some_and(|it| matches!(it.result, Some(Ok(())))),
            "{outcome:?}"
        );
        let kubelet = shell(site, &worker, "systemctl is-active kubelet || :");
        assert_eq!(kubelet.trim() == "active", !is_final, "{kubelet}");
    }
    shell(site, "m1", "systemctl start ssh");
    for worker in super::WORKERS {
        shell(site, worker, "systemctl start kubelet");
    }
    assert_eq!(cluster_points(cluster), times);

    cluster.inside("p", "echo unsaved >/data/word");
    cluster.kubectl("delete configmap first second");
    let restore = |arguments: &str| {
        cluster.restore(&format!("{arguments} --volumes all"));
        let list = || crate::kubectl(&cluster.person, "get configmaps -o=name");
        let maps = wait::until_ok("the restored API", list).unwrap();
        let has = |name| maps.contains(&format!("configmap/{name}"));
        let word = cluster.inside("p", "cat /data/word");
        (has("first"), has("second"), word)
    };
    assert_eq!(restore("--newest-volumes"), (true, true, "last".into()));
    let first = times.iter().nth_back(1).unwrap();
    assert_eq!(
        restore(&format!("--at {first}")),
        (true, false, "first".into())
    );
    let listed = provision(site, "volume restore-points --directory backups", 0);
    assert!(listed.contains("superseded by the restore at"), "{listed}");
    cluster.kubectl("delete statefulset/p pvc/data-p-0 configmap/first");
}

/// The times of the restore points that have the objects, oldest first.
fn cluster_points(cluster: &SharedCluster) -> Vec<String> {
    let command = "volume restore-points --directory backups --json";
    let listed: Value = serde_json::from_str(&provision(&cluster.site, command, 0)).unwrap();
    let points = listed["cluster_points"].as_array().unwrap().iter();
    points
        .map(|it| it["time"].as_str().unwrap().to_owned())
        .collect()
}

/// Takes a restore point as the broker does, with the password of a backup file.
fn take_point(cluster: &SharedCluster, is_final: bool) -> VolumesOutcome {
    let home = &cluster.site.home;
    let file = home.join("cluster.yaml");
    let text = std::fs::read_to_string(&file).unwrap();
    let wanted = Wanted::parse(&text, &file, None).unwrap();
    let agent = Executable::read(&program::binary("provisioner-agent").unwrap()).unwrap();
    let client = Client {
        executable: Arc::new(agent),
        ssh_config: Some(home.join("ssh_config")),
        is_here: false,
    };
    let state = StateDirectory::new(home.join("library"));
    let environment = Environment::new(client, "the test".to_owned(), state);
    let previous = backup::volumes_of(cluster.backup().as_ref(), &home.join("backup.key"), None);
    let directory = home.join(format!("backups/{}.volumes", super::CLUSTER));
    let options = VolumeOptions {
        directory: Some((directory, Retention::Point)),
        previous: previous.unwrap(),
        is_final,
        ..VolumeOptions::default()
    };
    let operator = &cluster.site.fleet.client.namespace;
    operator
        .run(|| backup::create_point(&wanted.spec, options, &environment))
        .unwrap()
}
