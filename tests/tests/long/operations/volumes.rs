//! Claims, their backups and their restores, as tenants and operators use them.

use std::collections::BTreeSet;
use std::fs;

use harness::checks::Checks;
use harness::cluster::provisioned::objects::stateful;
use harness::cluster::wait;
use harness::tool::Tool;

use super::{SharedCluster, WORKERS};
use crate::{kill_at, provision, shell};

pub(crate) const SETTINGS: &str =
    "backup: {recipients: backup.pub}\nvolume_backups: {quota: 1GiB}\n";

const IMAGES: &str = "ls /var/lib/gatehouse-storage/images";
const BACK_UP: &str = "backup create --recipients backup.pub --output";

/// Removes w1. Afterwards, no claim is left, and backups go to a directory again.
pub(crate) fn provision_back_up_and_restore(cluster: &mut SharedCluster) {
    let cluster = &*cluster;
    // Its disk is now smaller than the host's reserve.
    shell(
        &cluster.site,
        "w2",
        "mkdir -p /var/lib/gatehouse-storage; mount -t tmpfs -o size=1g tmpfs /var/lib/gatehouse-storage",
    );
    cluster.install("a", "64Mi");
    assert_eq!(
        cluster.inside(
            "a",
            "ls -A /data; echo one >/data/word; stat -c %g /data/word"
        ),
        "70"
    );
    assert_eq!(cluster.node_of("a"), "w1");

    let mut checks = Checks::default();
    checks.run(|| a_size_is_enforced_and_can_grow(cluster));
    checks.run(|| the_reclaim_policy_decides_about_the_data(cluster));
    checks.run(|| a_claim_without_a_volume_is_told_why(cluster));
    checks.run(|| a_controller_reaches_only_its_own_volumes(cluster));
    checks.run(|| one_claim_is_restored_and_damage_is_found(cluster));
    checks.run(|| the_masters_back_up_volumes(cluster));
    checks.run(|| a_bucket_holds_backups_up_to_the_quota(cluster));
    checks.run(|| a_move_needs_room_and_a_restore_keeps_newer_data(cluster));
    // The restored backup has w1's node, which looks ready for a minute. A claim that is placed there would never get a volume.
    cluster.kubectl("delete node w1 --ignore-not-found");
    cluster.kubectl("delete statefulsets,pvc --all");
}

/// Needs one static volume of 1 GiB on each worker. It destroys and restores the cluster, and removes w1.
pub(crate) fn restore_and_move_static_volumes(cluster: &mut SharedCluster) {
    let site = &cluster.site;
    cluster.kubectl("cordon w2");
    cluster.install("old", "1Mi");
    cluster.inside("old", "echo secret >/data/customers");
    cluster.kubectl("delete statefulset/old pvc/data-old-0 pv/w1-1");
    site.edit_cluster("size: 1GiB", "size: 1025MiB").unwrap();
    site.apply().unwrap();
    cluster.install("a", "1Mi");
    assert_eq!(
        cluster.inside(
            "a",
            "ls -A /data; echo one >/data/word; ln /data/word /data/link"
        ),
        ""
    );
    shell(
        site,
        "w1",
        "grep secret /var/lib/gatehouse-volumes/1.released-*/customers",
    );
    cluster.kubectl("uncordon w2");

    provision(site, &format!("{BACK_UP} static.backup"), 0);
    cluster.is_restored_from("static.backup");

    provision(site, "destroy --yes", 0);
    provision(site, "restore static.backup --identity backup.key --yes", 0);
    site.load_shop(&WORKERS).unwrap();
    assert_eq!(
        cluster.inside("a", "cat /data/word; echo two >/data/word"),
        "one"
    );

    site.remove_hosts(&["w1"]).unwrap();
    site.apply().unwrap();
    assert_eq!(
        (cluster.inside("a", "cat /data/link"), cluster.node_of("a")),
        ("two".into(), "w2".into())
    );
    cluster.is_restored_from("static.backup");
    site.settled().unwrap();
}

/// The volume has become an image, so its worker lists it again.
pub(crate) fn delete_a_static_volume(cluster: &mut SharedCluster) {
    let uid = || cluster.kubectl("get pv w1-1 --ignore-not-found -o=jsonpath={.metadata.uid}");
    let deleted = uid();
    cluster.kubectl("delete pv w1-1 --wait=false");
    cluster.kubectl(r#"patch pv w1-1 -p {"metadata":{"finalizers":null}}"#);
    wait::until_true("the volume's return", || {
        ![&*deleted, ""].contains(&&*uid()) && cluster.kubectl("get pv w1-1").contains("Bound")
    })
    .unwrap();
    assert_eq!(cluster.inside("a", "cat /data/word"), "one");
}

fn a_size_is_enforced_and_can_grow(cluster: &SharedCluster) {
    const FILL: &str = "dd if=/dev/zero of=/data/fill bs=1M count=80 conv=fsync 2>&1";
    assert!(
        cluster
            .inside("a", &format!("{FILL} || rm /data/fill"))
            .contains("No space left")
    );
    cluster.kubectl(
        r#"patch pvc data-a-0 -p {"spec":{"resources":{"requests":{"storage":"128Mi"}}}}"#,
    );
    let has_grown = || cluster.kubectl("get pvc data-a-0").contains("128Mi");
    wait::until_true("the resize", || {
        has_grown() || cluster.kubectl("get events").contains("delete the pod")
    })
    .unwrap();
    if !has_grown() {
        cluster.kubectl("delete pod a-0");
    }
    assert!(
        cluster
            .inside("a", &format!("{FILL}; rm /data/fill; cat /data/word"))
            .ends_with("one")
    );
    assert!(has_grown());
}

fn the_reclaim_policy_decides_about_the_data(cluster: &SharedCluster) {
    let volume = |policy: &str| {
        cluster.install("b", "1Mi");
        assert_eq!(cluster.inside("b", "ls -A /data; touch /data/old"), "");
        let name = cluster.kubectl("get pvc data-b-0 -o=jsonpath={.spec.volumeName}");
        cluster.set_policy(&name, policy);
        cluster.kubectl("delete statefulset/b pvc/data-b-0");
        name
    };
    let is_deleted = |name: &str| {
        wait::until_true("the deletion", || !cluster.kubectl("get pv").contains(name)).unwrap();
        assert!(!shell(&cluster.site, "w1", IMAGES).contains(name));
    };
    let retained = volume("Retain");
    is_deleted(&volume("Delete"));
    assert!(shell(&cluster.site, "w1", IMAGES).contains(&retained));
    cluster.set_policy(&retained, "Delete");
    is_deleted(&retained);
}

fn a_claim_without_a_volume_is_told_why(cluster: &SharedCluster) {
    cluster.install("huge", "100Ti");
    cluster
        .person
        .kubectl_with(
            &["apply", "-f", "-"],
            &stateful("shared", "web", "1Mi").replace("WriteOnce", "WriteMany"),
        )
        .unwrap();
    for text in [
        "did not have enough free storage",
        "use the access mode ReadWriteOnce",
    ] {
        wait::until_true(text, || cluster.kubectl("get events").contains(text)).unwrap();
    }
    cluster.kubectl("delete statefulset huge shared");
}

fn a_controller_reaches_only_its_own_volumes(cluster: &SharedCluster) {
    let volume = cluster.kubectl("get pvc data-a-0 -o=jsonpath={.spec.volumeName}");
    let refusal = |worker: &str, command: &str, input: &str| {
        let line =
            format!("--as=gatehouse:storage:{worker} --as-group=gatehouse:storage {command}");
        cluster
            .person
            .try_kubectl(&Vec::from_iter(line.split(' ')), input)
            .unwrap()
            .stderr
    };
    let delete = format!("delete pv {volume} --dry-run=server");
    assert_eq!(refusal("w1", &delete, ""), "");
    assert!(refusal("w2", &delete, "").contains("only its own worker's"));
    let other_path = cluster
        .kubectl(&format!("get pv {volume} -o=json"))
        .replace("/var/lib/gatehouse-storage", "/srv");
    assert!(refusal("w1", "create -f -", &other_path).contains("only its images"));
    assert!(refusal("w1", "get secrets", "").contains("Forbidden"));
}

fn one_claim_is_restored_and_damage_is_found(cluster: &SharedCluster) {
    let site = &cluster.site;
    assert!(provision(site, "status", 0).contains("no backup"));
    provision(site, &format!("{BACK_UP} first.backup"), 0);
    assert!(provision(site, "status", 0).contains("backed up 0 min ago"));
    cluster.is_restored_from("first.backup");

    let damage = "cp -r acme-7.volumes damaged; dd if=/dev/zero of=$(ls -S damaged/*/data/*/* | head -1) bs=64 count=1 conv=notrunc";
    Tool::new("sh")
        .args(["-ec", damage])
        .folder(&site.home)
        .succeed()
        .unwrap();
    for command in ["backup verify", "restore --yes --claim default/data-a-0"] {
        let error = provision(
            site,
            &format!("{command} first.backup --identity backup.key --volume-directory damaged"),
            1,
        );
        assert!(error.contains("default/data-a-0"), "{error}");
    }
    for (damage, code, text) in [
        (":", 0, "so backups now go to"),
        (
            "rm $(ls -S damaged/restic-*-1/data/*/* | head -1)",
            0,
            "so backups now go to",
        ),
        (": >damaged/backups/0.json", 0, "so backups now go to"),
    ] {
        Tool::new("sh")
            .args(["-ec", damage])
            .folder(&site.home)
            .succeed()
            .unwrap();
        let output = provision(
            site,
            &format!("{BACK_UP} later.backup --volume-directory damaged"),
            code,
        );
        assert!(
            output.contains(text) && output.contains("keys at revision"),
            "{output}"
        );
        provision(
            site,
            "backup verify later.backup --identity backup.key --volume-directory damaged",
            0,
        );
    }
    let (file, hidden) = (
        site.home.join("cluster.yaml"),
        site.home.join("hidden.yaml"),
    );
    std::fs::rename(&file, &hidden).unwrap();
    let verify = format!(
        "backup verify first.backup --identity backup.key --bundle {}",
        site.bundle.display()
    );
    assert!(provision(site, &verify, 0).contains("volume"));
    std::fs::rename(hidden, file).unwrap();
    assert_eq!(shell(site, "w1", IMAGES).lines().count(), 1);
    assert_eq!(cluster.inside("a", "cat /data/word"), "one");
}

fn the_masters_back_up_volumes(cluster: &SharedCluster) {
    cluster.site.start_backup("m1").unwrap();
    shell(
        &cluster.site,
        "m1",
        "systemctl is-active gatehouse-volume-backup.timer; systemctl start gatehouse-volume-backup
        test $(grep -l default/data-a-0 /var/backups/gatehouse/acme-7.volumes/backups/*.json | wc -l) -ge 2",
    );
    assert!(
        cluster
            .site
            .verify_backups_on("m1", "/var/backups/gatehouse")
            .unwrap()
            > 0
    );
}

fn a_bucket_holds_backups_up_to_the_quota(cluster: &SharedCluster) {
    let site = &cluster.site;
    let (_server, s3) = site.start_bucket().unwrap();
    let bucket = format!("quota: 50MiB, s3: {s3}");
    site.edit_cluster("quota: 1GiB", &bucket).unwrap();
    let write = |mebibytes: u32| {
        cluster.inside(
            "a",
            &format!("dd if=/dev/urandom of=/data/random bs=1M count={mebibytes} conv=notrunc"),
        );
    };
    let back_up = |code| {
        provision(
            site,
            "backup create --recipients backup.pub --directory rotated",
            code,
        )
    };
    let files = || {
        let paths = fs::read_dir(site.home.join("rotated"))
            .unwrap()
            .map(|it| it.unwrap().path());
        BTreeSet::from_iter(
            paths
                .filter(|it| it.is_file())
                .map(|it| it.display().to_string()),
        )
    };
    for _ in 0..2 {
        write(30);
        back_up(0);
    }
    let verify = format!(
        "backup verify {} --identity backup.key",
        files().first().unwrap()
    );
    assert!(provision(site, &verify, 1).contains("use a newer backup"));
    let copies = || site.bytes_in_bucket().unwrap() / (30 << 20);
    assert_eq!(copies(), 1, "the older backup made room");

    write(60);
    assert!(back_up(1).contains("volume_backups.quota"));
    assert!(provision(site, "status", 1).contains("the last backup of default/data-a-0 failed"));
    assert_eq!(copies(), 1, "the rejected backup is deleted");
    // The newest backup has the volume's previous data. The current data is too large for an undo point.
    let newest = files().pop_last().unwrap();
    let restore = format!("restore {newest} --identity backup.key --yes --claim default/data-a-0");
    let mebibytes = || cluster.inside("a", "echo $(($(stat -c %s /data/random) >> 20))");
    assert!(provision(site, &restore, 1).contains("--without-undo"));
    assert_eq!(mebibytes(), "60");
    provision(site, &format!("{restore} --without-undo"), 0);
    assert_eq!(mebibytes(), "30");
    back_up(0);
    site.edit_cluster(&bucket, "quota: 1GiB").unwrap();
}

fn a_move_needs_room_and_a_restore_keeps_newer_data(cluster: &SharedCluster) {
    const RESTORE: &str = "restore first.backup --identity backup.key --yes";
    let site = &cluster.site;
    cluster.inside("a", "echo newer >/data/word");
    site.remove_hosts(&["w1"]).unwrap();
    let refusal = provision(site, "apply --yes", 1);
    assert!(
        refusal.contains("room for the volumes of default/data-a-0")
            && refusal.contains("Nothing was changed"),
        "{refusal}"
    );
    shell(
        site,
        "w2",
        "umount /var/lib/gatehouse-storage; systemctl kill --signal=STOP gatehouse-storage",
    );
    kill_at(site, "apply --yes", "gatehouse-storage.service to mount");
    assert!(provision(site, "apply --yes", 1).contains("it may have the only copy"));
    shell(site, "w2", "systemctl kill --signal=CONT gatehouse-storage");
    cluster.inside("a", ":");
    site.apply().unwrap();

    provision(site, RESTORE, 0);
    assert_eq!(
        (cluster.inside("a", "cat /data/word"), cluster.node_of("a")),
        ("newer".into(), "w2".into())
    );
    provision(site, &format!("{RESTORE} --volumes all"), 0);
    assert_eq!(cluster.inside("a", "cat /data/word"), "one");
}

impl SharedCluster {
    pub(crate) fn kubectl(&self, line: &str) -> String {
        crate::kubectl(&self.person, line).unwrap()
    }

    pub(crate) fn install(&self, name: &str, size: &str) {
        self.person
            .kubectl_with(&["apply", "-f", "-"], &stateful(name, "web", size))
            .unwrap();
    }

    pub(crate) fn inside(&self, name: &str, script: &str) -> String {
        self.person.in_pod(&format!("{name}-0"), script).unwrap()
    }

    pub(crate) fn node_of(&self, name: &str) -> String {
        self.kubectl(&format!("get pod {name}-0 -o=jsonpath={{.spec.nodeName}}"))
    }

    pub(super) fn set_policy(&self, volume: &str, policy: &str) {
        self.kubectl(&format!(
            r#"patch pv {volume} -p {{"spec":{{"persistentVolumeReclaimPolicy":"{policy}"}}}}"#
        ));
    }

    fn is_restored_from(&self, backup: &str) {
        let verified = provision(
            &self.site,
            &format!("backup verify {backup} --identity backup.key"),
            0,
        );
        assert!(
            verified.contains("verified: the volume of default/data-a-0"),
            "{verified}"
        );
        self.inside("a", "echo mistake >/data/word");
        provision(
            &self.site,
            &format!("restore {backup} --identity backup.key --yes --claim default/data-a-0"),
            0,
        );
        assert_eq!(self.inside("a", "cat /data/word"), "one");
    }
}
