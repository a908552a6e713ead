//! Images outlive their objects, and a claim with backups is bound only within the quota.

use std::fs;

use harness::checks::Checks;
use harness::cluster::provisioned::objects::stateful;
use harness::cluster::wait;
use serde_json::{Value, json};

use super::SharedCluster;
use super::snapshots::STORAGE;
use crate::{provision, shell};

/// Needs the settings of `snapshots`. Reboots w1. Afterwards, no volume is left.
pub(crate) fn retain_and_protect(cluster: &mut SharedCluster) {
    cluster.kubectl("cordon w2");
    install_kept(cluster);
    cluster.inside("kept", "echo one >/data/word");
    let volume = cluster.kubectl("get pvc data-kept-0 -o=jsonpath={.spec.volumeName}");

    let mut checks = Checks::default();
    checks.run(|| a_bound_volume_outlives_its_object(cluster, &volume));
    checks.run(|| claims_beyond_the_quota_wait(cluster));
    cluster.kubectl("uncordon w2");
    checks.run(|| a_retained_volume_is_listed_moved_and_bound_again(cluster, &volume));
    checks.run(|| a_shutdown_unmounts_every_volume(cluster));

    cluster.set_policy(&volume, "Delete");
    cluster.kubectl("delete statefulsets,pvc --all");
    wait::until_true("the deletion", || {
        cluster.kubectl("get pv -o=name").is_empty()
    })
    .unwrap();
    for worker in super::WORKERS {
        let files = format!("find {STORAGE}/images {STORAGE}/claims {STORAGE}/indexes -type f");
        assert_eq!(shell(&cluster.site, worker, &files), "");
    }
}

/// Its pod exits on SIGTERM, and so does not hold up a reboot.
fn install_kept(cluster: &SharedCluster) {
    let mut set: Value = serde_json::from_str(&stateful("kept", "web", "32Mi")).unwrap();
    set["spec"]["template"]["spec"]["containers"][0]["command"] =
        json!(["sh", "-c", "trap exit TERM; sleep 86400 & wait"]);
    cluster.apply(&set);
}

fn a_shutdown_unmounts_every_volume(cluster: &mut SharedCluster) {
    // Pods keep their volumes when only the controller stops.
    let restart = format!(
        "systemctl stop gatehouse-storage; grep -c {STORAGE}/mounts /proc/mounts; systemctl start gatehouse-storage"
    );
    assert_eq!(shell(&cluster.site, "w1", &restart).trim(), "1");
    cluster.site.host_mut("w1").reboot().unwrap();
    let log = shell(&cluster.site, "w1", "journalctl --boot=-1 --output=cat");
    assert!(log.contains("umount.target"), "{log}");
    let is_failure = |line: &&str| line.contains("Failed unmounting") && line.contains(STORAGE);
    assert_eq!(log.lines().find(is_failure), None);
    assert_eq!(cluster.inside("kept", "cat /data/word"), "one");
}

fn a_bound_volume_outlives_its_object(cluster: &SharedCluster, volume: &str) {
    cluster.kubectl(&format!("delete pv {volume} --wait=false"));
    cluster.kubectl(&format!(
        r#"patch pv {volume} -p {{"metadata":{{"finalizers":null}}}}"#
    ));
    wait_for_state(cluster, volume, "Bound/Retain/data-kept-0/w1");
    assert_eq!(cluster.inside("kept", "cat /data/word"), "one");
}

fn claims_beyond_the_quota_wait(cluster: &SharedCluster) {
    let set_quota = |old, new| {
        cluster.site.edit_cluster(old, new).unwrap();
        cluster.site.apply().unwrap();
    };
    set_quota("quota: 10GiB", "quota: 64MiB");
    cluster.install("large", "48Mi");
    wait_for_event(cluster, "data-large-0", "needs 48Mi more, but only 32Mi");
    assert!(cluster.kubectl("get pvc data-large-0").contains("Pending"));
    cluster.install("small", "16Mi");
    cluster.inside("small", ":");
    cluster.kubectl(
        r#"patch pvc data-small-0 -p {"spec":{"resources":{"requests":{"storage":"40Mi"}}}}"#,
    );
    wait_for_event(cluster, "data-small-0", "needs 24Mi more, but only 16Mi");
    set_quota("quota: 64MiB", "quota: 10GiB");
    cluster.inside("large", ":");
    cluster.kubectl("delete statefulset/large statefulset/small pvc/data-large-0 pvc/data-small-0");
}

fn a_retained_volume_is_listed_moved_and_bound_again(cluster: &SharedCluster, volume: &str) {
    let site = &cluster.site;
    cluster.kubectl("delete statefulset/kept pvc/data-kept-0");
    cluster.kubectl(&format!("delete pv {volume}"));
    wait_for_state(cluster, volume, "Released/Retain/data-kept-0/w1");
    assert!(provision(site, "status", 0).contains("is retained without a claim"));
    let backup = provision(
        site,
        "backup create --recipients backup.pub --output retained.backup",
        0,
    );
    assert!(backup.contains(&format!("backed up {volume}")), "{backup}");

    // Once the volume has moved, this is what a restore leaves on a worker that was away, with an expired timer of 0.3.0.
    let other = format!("{STORAGE}/images/{volume}.1");
    shell(
        site,
        "w1",
        &format!("touch --date='8 days ago' {other}.unused; truncate --size=16M {other}.img"),
    );
    let file = site.home.join("cluster.yaml");
    let with_w1 = fs::read(&file).unwrap();
    site.remove_hosts(&["w1"]).unwrap();
    let refusal = provision(site, "apply --yes", 1);
    fs::write(&file, with_w1).unwrap();
    site.apply().unwrap();
    assert!(
        refusal.contains(&format!("--accept-data-loss {volume}.1")),
        "{refusal}"
    );
    wait_for_state(cluster, volume, "Released/Retain/data-kept-0/w2");

    cluster.kubectl(&format!(
        r#"patch pv {volume} -p {{"spec":{{"claimRef":{{"uid":null,"resourceVersion":null}}}}}}"#
    ));
    install_kept(cluster);
    assert_eq!(cluster.inside("kept", "cat /data/word"), "one");
    provision(site, "volume move default/data-kept-0 --to w1 --yes", 0);
    assert_eq!(cluster.inside("kept", "cat /data/word"), "one");
    assert!(provision(site, "status", 0).contains(&format!("{volume}.1:")));
    shell(
        site,
        "w1",
        &format!("test ! -e {other}.unused; rm {other}.img"),
    );
}

/// The state is the volume's phase, its reclaim policy, its claim and its worker.
fn wait_for_state(cluster: &SharedCluster, volume: &str, state: &str) {
    const FIELDS: &str = r"{.status.phase}/{.spec.persistentVolumeReclaimPolicy}/{.spec.claimRef.name}/{.metadata.labels.storage\.gatehouse/node}";
    let command = format!("get pv {volume} --ignore-not-found -o=jsonpath={FIELDS}");
    wait::until_true(state, || cluster.kubectl(&command) == state).unwrap();
}

fn wait_for_event(cluster: &SharedCluster, claim: &str, text: &str) {
    let command = format!("get events --field-selector=involvedObject.name={claim}");
    let names_the_cause = |line: &str| line.contains(text) && line.contains("gatehouse-no-backup");
    wait::until_true(text, || {
        cluster.kubectl(&command).lines().any(names_the_cause)
    })
    .unwrap();
}
