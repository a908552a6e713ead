//! The only master is lost, and a new one takes over the workers with objects that are older than their volumes.

use std::thread;
use std::time::Duration;

use harness::checks::Checks;
use harness::cluster::provisioned::shop;
use harness::cluster::wait;

use super::snapshots::{BACK_UP, POINT};
use super::{CLUSTER, SharedCluster, WORKERS};
use crate::{provision, shell};

/// Files in `/dev/shm` last as long as their pod's sandbox, and the process's start time as long as its container.
const CONTAINER: &str = "cat /dev/shm/mark; cut -d ' ' -f 22 /proc/1/stat";
const SUBNET: &str = "grep SUBNET /run/flannel/subnet.env";

/// Needs the shop. Afterwards, the master is m2, and there is a third worker.
pub(crate) fn replace_the_only_master(cluster: &mut SharedCluster) {
    for host in ["m2", "w3"] {
        cluster.site.add_host(host).unwrap();
    }
    cluster.kubectl("cordon w1");
    create(cluster, "away", "old");
    cluster.kubectl("uncordon w1");
    cluster.kubectl("cordon w2");
    for name in ["kept", "again", "moved"] {
        create(cluster, name, "old");
    }
    provision(&cluster.site, BACK_UP, 0);
    change_after_the_last_point(cluster);
    let container = cluster.inside("kept", &format!("echo same >/dev/shm/mark; {CONTAINER}"));
    let subnet = shell(&cluster.site, "w3", SUBNET);

    let [old, new] = ["m1", "m2"].map(|name| entry(cluster, name));
    cluster.site.host_mut("m1").kill().unwrap();
    cluster.site.edit_cluster(&old, &new).unwrap();
    let failures = failed_visits(cluster, || replace_while_a_worker_is_away(cluster));

    let mut checks = Checks::default();
    checks.run(|| assert_eq!(failures, [""; 0]));
    checks.run(|| assert_eq!(cluster.inside("kept", CONTAINER), container));
    checks.run(|| assert_eq!(shell(&cluster.site, "w3", SUBNET), subnet));
    checks.run(|| every_claim_has_its_newest_data(cluster));
    checks.run(|| the_old_master_returns_without_effect(cluster));
    cluster.kubectl("uncordon w2");
}

/// Follows [`replace_the_only_master`]. The cluster is destroyed after a restore point that was taken without etcd.
pub(crate) fn restore_a_claim_that_the_objects_lack(cluster: &mut SharedCluster) {
    let site = &cluster.site;
    cluster.kubectl("delete statefulsets away kept moved newer");
    cluster.kubectl("delete pvc data-away-0 data-kept-0 data-moved-0 data-newer-0");
    provision(site, POINT, 0);
    cluster.kubectl("delete statefulset/again pvc/data-again-0");
    create(cluster, "again", "third");
    shell(site, "m2", "systemctl stop kube-apiserver etcd");
    provision(site, &format!("{POINT} --identity backup.key"), 0);
    provision(site, "destroy --yes", 0);
    site.remove_hosts(&["w3"]).unwrap();
    eprintln!(
        "{}",
        provision(site, &cluster.restore_command("--newest-volumes"), 0)
    );
    site.load_shop(&WORKERS).unwrap();
    assert_eq!(cluster.inside("again", "cat /data/word"), "third");
    cluster.kubectl("delete node w3");
}

fn entry(cluster: &SharedCluster, host: &str) -> String {
    let address = cluster.site.host(host).host().v4;
    format!("  - {{name: {host}, address: {address}}}\n")
}

fn create(cluster: &SharedCluster, name: &str, word: &str) {
    cluster.install(name, "16Mi");
    cluster.inside(name, &format!("echo {word} >/data/word"));
}

fn change_after_the_last_point(cluster: &SharedCluster) {
    let site = &cluster.site;
    cluster.kubectl("create configmap in-point");
    provision(site, POINT, 0);
    cluster.kubectl("create configmap lost");
    cluster.kubectl("delete statefulset/again pvc/data-again-0");
    create(cluster, "again", "old");
    create(cluster, "newer", "old");
    let w2 = entry(cluster, "w2");
    site.edit_cluster(&w2, &(w2.clone() + &entry(cluster, "w3")))
        .unwrap();
    site.apply().unwrap();
    site.load_shop(&["w3"]).unwrap();
    cluster.kubectl(
        r#"patch pvc data-moved-0 -p {"spec":{"resources":{"requests":{"storage":"48Mi"}}}}"#,
    );
    provision(site, "volume move default/data-moved-0 --to w3 --yes", 0);
    wait::until_true("the resize", || {
        cluster.kubectl("get pvc data-moved-0").contains("48Mi")
    })
    .unwrap();
    for name in ["away", "kept", "again", "moved", "newer"] {
        cluster.inside(name, &format!("echo {name} >/data/word"));
    }
}

/// The responses other than 200 that the shop gives during an action.
fn failed_visits(cluster: &SharedCluster, action: impl FnOnce() + Send) -> Vec<String> {
    thread::scope(|scope| {
        let action = scope.spawn(action);
        let mut failures = Vec::new();
        while !action.is_finished() {
            let response = cluster.person.get(&shop(CLUSTER)).unwrap();
            failures.extend(Some(response).filter(|it| !it.ends_with(" 200")));
            thread::sleep(Duration::from_millis(200));
        }
        failures
    })
}

fn replace_while_a_worker_is_away(cluster: &SharedCluster) {
    let site = &cluster.site;
    let restore = cluster.restore_command("--abandon m1");
    shell(site, "w2", "systemctl stop 'ssh.*'");
    let output = provision(site, &restore, 1);
    eprintln!("{output}");
    assert!(output.contains("w2 is skipped"), "{output}");
    wait::until_ok("the new API route", || {
        crate::kubectl(&cluster.person, "create configmap between")
    })
    .unwrap();
    assert!(cluster.kubectl("get nodes").contains("w2"));

    shell(site, "w2", "systemctl start ssh");
    let output = provision(site, &restore, 0);
    eprintln!("{output}");
    assert!(output.contains("that data is kept"), "{output}");
    cluster.kubectl("get configmap between");
}

fn every_claim_has_its_newest_data(cluster: &SharedCluster) {
    let objects = cluster.kubectl("get configmaps,pvc --output=name");
    assert!(
        objects.contains("/in-point")
            && objects.contains("/data-newer-0")
            && !objects.contains("/lost"),
        "{objects}"
    );
    cluster.install("newer", "16Mi");
    for name in ["away", "kept", "again", "moved", "newer"] {
        assert_eq!(cluster.inside(name, "cat /data/word"), name);
    }
    assert_eq!(cluster.node_of("moved"), "w3");
    assert!(cluster.kubectl("get pvc data-moved-0").contains("48Mi"));
}

fn the_old_master_returns_without_effect(cluster: &mut SharedCluster) {
    cluster.site.host_mut("m1").boot().unwrap();
    let site = &cluster.site;
    wait::until_ok("the old API server", || {
        site.kubectl("m1", &["get", "nodes"])
    })
    .unwrap();
    for worker in ["w1", "w2", "w3"] {
        let peers = shell(site, worker, "cat /etc/nodeguard/peers.d/*");
        assert!(peers.contains("m2") && !peers.contains("m1"), "{peers}");
    }
    wait::until_true("the registry to reject the old master", || {
        let log = site.host("m1").journal("gatehouse-registrar").unwrap();
        log.contains("401") || log.contains("token")
    })
    .unwrap();
    for _ in 0..10 {
        cluster.kubectl("get configmap between");
    }
    cluster.site.host_mut("m1").kill().unwrap();
}
