//! Restore points, live moves and repairs of volumes with snapshots.

use std::fs;
use std::time::Duration;

use harness::checks::Checks;
use harness::cluster::provisioned::objects::stateful;
use harness::cluster::wait;
use harness::tool::Tool;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::SharedCluster;
use crate::{provision, shell};

pub(crate) const SETTINGS: &str = "volume_backups: {quota: 10GiB}\n";

pub(super) const BACK_UP: &str = "backup create --recipients backup.pub --directory backups";
pub(super) const POINT: &str = "volume backup --directory backups";
pub(super) const STORAGE: &str = "/var/lib/gatehouse-storage";

/// The database has two claims, runs on w2, and is intact after each restore.
pub(crate) fn restore_a_database_twenty_times(cluster: &mut SharedCluster) {
    const START: &str = "[ -d /data/pg ] || { initdb -kU postgres -X /wal/pg /data/new && mv /data/new /data/pg; }
        chmod 700 /data/pg; rm -f /data/pg/postmaster.pid; exec postgres -D /data/pg -k /tmp -c jit=off -B 2MB";
    const SUMS: &str = "psql -At -c 'select sum(abalance) from pgbench_accounts' -c 'select sum(bbalance) from pgbench_branches' \
        -c 'select sum(delta) from pgbench_history'";
    cluster.site.load_postgres(&["w2"]).unwrap();
    let mut set: Value = serde_json::from_str(&stateful("db", "postgres", "300Mi")).unwrap();
    let claims = &mut set["spec"]["volumeClaimTemplates"];
    *claims = json!([claims[0], {"metadata": {"name": "wal"}, "spec": claims[0]["spec"]}]);
    let container = &mut set["spec"]["template"]["spec"]["containers"][0];
    container["command"] = json!(["sh", "-c", START]);
    container["volumeMounts"] =
        json!([{"name": "data", "mountPath": "/data"}, {"name": "wal", "mountPath": "/wal"}]);
    cluster.apply(&set);
    cluster.inside("db", "pgbench -iq");
    provision(&cluster.site, BACK_UP, 0);

    let alone = provision(
        &cluster.site,
        &cluster.restore_command("--claim default/data-db-0"),
        1,
    );
    assert!(
        alone.contains("captured together with default/wal-db-0"),
        "{alone}"
    );

    let mut seen = Vec::new();
    for _ in 0..5 {
        cluster.inside(
            "db",
            "psql -c 'select 1'; pgbench -n -c2 -R60 -T600 >/dev/null 2>&1 &",
        );
        for _ in 0..4 {
            provision(&cluster.site, POINT, 0);
        }
        for time in cluster.points("data-db-0").iter().rev().take(4) {
            cluster.restore(&format!(
                "--claim default/data-db-0 --claim default/wal-db-0 --at {time} --without-undo"
            ));
            let sums = cluster.inside("db", SUMS);
            let sums = Vec::from_iter(sums.lines().map(str::to_owned));
            assert!(
                sums.len() == 3 && sums.iter().all(|it| *it == sums[0]),
                "{time}: {sums:?}"
            );
            cluster.inside(
                "db",
                "pg_amcheck --install-missing --heapallindexed --parent-check postgres",
            );
            assert!(!seen.contains(&sums[0]), "{time} has no writes of its own");
            seen.push(sums[0].clone());
        }
    }
    assert_eq!(seen.len(), 20);
}

/// Removes w2.
pub(crate) fn fill_damage_and_move(cluster: &mut SharedCluster) {
    let cluster = &*cluster;
    shell(
        &cluster.site,
        "w1",
        &format!(
            "systemctl stop gatehouse-storage; mount -t tmpfs -o size=3g tmpfs {STORAGE}; systemctl start gatehouse-storage"
        ),
    );
    cluster.kubectl("cordon w2");
    cluster.install("a", "256Mi");
    cluster.inside("a", "echo one >/data/word");
    cluster.kubectl("uncordon w2");
    provision(&cluster.site, BACK_UP, 0);

    let mut checks = Checks::default();
    checks.run(|| it_is_filled_emptied_and_filled_again(cluster));
    checks.run(|| a_scattered_change_stores_little(cluster));
    checks.run(|| a_full_worker_fails_the_point_and_not_the_volume(cluster));
    checks.run(|| a_frozen_and_a_read_only_volume_recover(cluster));
    checks.run(|| an_earlier_point_is_restored_beside_the_original(cluster));
    checks.run(|| damage_deletes_nothing_and_starts_a_new_repository(cluster));
    checks.run(|| a_damaged_file_system_is_not_backed_up(cluster));
    checks.run(|| the_quota_spares_the_data_that_a_restore_replaced(cluster));
    checks.run(|| a_move_resumes_while_the_pod_runs(cluster));
    checks.run(|| a_class_has_no_backups(cluster));
    checks.run(|| an_interrupted_conversion_loses_nothing(cluster));
    checks.run(|| a_broken_workers_data_is_moved_and_not_restored(cluster));
}

fn it_is_filled_emptied_and_filled_again(cluster: &SharedCluster) {
    let fill = || {
        let script = "rm -f /data/fill; dd if=/dev/urandom of=/data/fill bs=1M 2>/dev/null || sync /data/fill; stat -c %s /data/fill";
        let bytes: u64 = cluster.inside("a", script).parse().unwrap();
        provision(&cluster.site, POINT, 0);
        bytes >> 20
    };
    let sizes = [fill(), fill(), fill()];
    assert!(sizes.iter().all(|it| (220..256).contains(it)), "{sizes:?}");
    let sum = cluster.inside("a", "md5sum /data/fill");
    cluster.inside("a", "rm /data/fill");
    cluster.restore("--claim default/data-a-0 --newest-volumes");
    assert_eq!(cluster.inside("a", "md5sum /data/fill"), sum);
}

fn damage_deletes_nothing_and_starts_a_new_repository(cluster: &SharedCluster) {
    // The objects are stored after the volume, and the small packs have no data.
    const NEWEST_PACK: &str =
        "$(ls -tr $(find . -path '*.volumes/*/data/*' -type f -newer before -size +32k) | head -1)";
    let site = &cluster.site;
    let local = |script: &str| {
        Tool::new("sh")
            .args(["-ec", script])
            .folder(&site.home)
            .succeed()
            .unwrap()
    };
    let add_point = |word: &str| {
        local("touch before");
        cluster.inside(
            "a",
            &format!("echo {word} >/data/mark; dd if=/dev/urandom of=/data/noise bs=64k count=1"),
        );
        provision(site, POINT, 0)
    };
    cluster.inside("a", "truncate -s 210M /data/fill");
    add_point("intact");
    add_point("lost");
    local(&format!(
        "dd if=/dev/zero of={NEWEST_PACK} bs=8 count=1 seek=1 conv=notrunc"
    ));
    let arguments = "--claim default/data-a-0 --newest-volumes --as rescued";
    let files = || local("find backups/*.volumes/restic-???????????? -type f | sort");
    let before = (files(), cluster.points("data-a-0"));
    let error = provision(site, &cluster.restore_command(arguments), 1);
    assert!(error.contains("cannot be read"), "{error}");
    assert_eq!((files(), cluster.points("data-a-0")), before);
    wait::until_true("the failed restore's claim to go", || {
        !cluster.kubectl("get pvc").contains("rescued")
    })
    .unwrap();

    assert!(add_point("one").contains("is damaged"));
    let listed = provision(site, "volume restore-points --directory backups", 0);
    assert_eq!(listed.matches("unreadable").count(), 1, "{listed}");
    let intact = before.1.iter().nth_back(1).unwrap();
    cluster.restore(&format!("--claim default/data-a-0 --at {intact}"));
    assert_eq!(cluster.inside("a", "cat /data/mark"), "intact");

    assert!(!add_point("two").contains("is damaged"));
    local(&format!("rm {NEWEST_PACK}"));
    assert!(add_point("three").contains("is damaged"));
    assert_eq!(files(), before.0);
}

fn a_damaged_file_system_is_not_backed_up(cluster: &SharedCluster) {
    let site = &cluster.site;
    cluster.kubectl("cordon w2");
    cluster.install("e", "16Mi");
    cluster.kubectl("uncordon w2");
    cluster.inside("e", "echo kept >/data/word");
    provision(site, POINT, 0);
    let mount = cluster.mount_point("e");
    cluster.kubectl("delete statefulset e --cascade=foreground");
    let damage = format!(
        "systemctl stop gatehouse-storage; file=$(losetup -nO BACK-FILE $(findmnt -no SOURCE {mount})); umount {mount}
        debugfs -w -R 'clri <2>' $file; debugfs -w -R 'ssv state 2' $file; systemctl start gatehouse-storage"
    );
    shell(site, "w1", &damage);
    let error = provision(site, POINT, 1);
    assert!(
        error.contains("the file system of default/data-e-0 is damaged"),
        "{error}"
    );
    cluster.restore("--claim default/data-e-0 --newest-volumes");
    assert_eq!(
        shell(site, "w1", &format!("cat {mount}/data/word")),
        "kept\n"
    );
    cluster.kubectl("delete pvc data-e-0");
}

fn the_quota_spares_the_data_that_a_restore_replaced(cluster: &SharedCluster) {
    let site = &cluster.site;
    let replace =
        "dd if=/dev/urandom of=/data/fill bs=1M count=200 conv=notrunc; echo replaced >/data/mark";
    let last = || cluster.points("data-a-0").pop().unwrap();
    let first = last();
    cluster.inside("a", replace);
    provision(site, POINT, 0);
    let undo = cluster.undo_time_of(&format!("--claim default/data-a-0 --at {first}"));
    site.edit_cluster("quota: 10GiB", "quota: 300MiB").unwrap();
    provision(site, POINT, 0);
    let points = cluster.points("data-a-0");
    site.edit_cluster("quota: 300MiB", "quota: 10GiB").unwrap();
    assert!(
        points.ends_with(&[undo, last()]) && !points.contains(&first),
        "{points:?}"
    );
    provision(site, BACK_UP, 0);
}

fn a_scattered_change_stores_little(cluster: &SharedCluster) {
    provision(&cluster.site, POINT, 0);
    scatter(cluster, 100);
    let output = provision(&cluster.site, POINT, 0);
    let read = output
        .split_once("backed up default/data-a-0: ")
        .unwrap()
        .1
        .split_once(" MiB read")
        .unwrap()
        .0;
    assert!(read.parse::<f64>().unwrap() < 220.0 * 0.03, "{output}");
}

/// Overwrites every `step`th page of the large file.
fn scatter(cluster: &SharedCluster, step: u32) {
    let script = format!(
        "for page in $(seq 0 {step} 28000); do dd if=/dev/urandom of=/data/fill bs=8k count=1 seek=$page conv=notrunc 2>/dev/null; done"
    );
    cluster.inside("a", &script);
}

fn a_full_worker_fails_the_point_and_not_the_volume(cluster: &SharedCluster) {
    let site = &cluster.site;
    let rewrite = "dd if=/dev/urandom of=/data/fill bs=1M count=200 conv=notrunc,fsync";
    shell(site, "w1", &format!("cat /dev/zero >{STORAGE}/logs || :"));
    cluster.inside("a", rewrite);
    let sum = cluster.inside("a", "md5sum /data/fill");
    let point = provision(site, POINT, 1);
    let backup = provision(site, BACK_UP, 0);
    shell(site, "w1", &format!("rm {STORAGE}/logs"));
    assert!(point.contains("no room for a snapshot"), "{point}");
    assert!(backup.contains("writes wait until"), "{backup}");
    cluster.inside("a", rewrite);
    cluster.restore("--claim default/data-a-0 --without-undo");
    assert_eq!(cluster.inside("a", "md5sum /data/fill"), sum);
    provision(site, POINT, 0);
}

fn a_frozen_and_a_read_only_volume_recover(cluster: &SharedCluster) {
    let (site, mount) = (&cluster.site, cluster.mount_point("a"));
    shell(site, "w1", &format!("fsfreeze --freeze {mount}"));
    cluster.inside("a", "touch /data/thawed");

    let device = shell(
        site,
        "w1",
        &format!("basename $(findmnt -no SOURCE {mount})"),
    );
    fs::write(
        format!("/sys/fs/ext4/{}/trigger_fs_error", device.trim()),
        "test",
    )
    .unwrap();
    wait::until_true("the event", || {
        cluster.kubectl("get events").contains("VolumeReadOnly")
    })
    .unwrap();
    assert_eq!(
        cluster.inside("a", "touch /data/repaired; cat /data/word"),
        "one"
    );
    provision(site, POINT, 0);
}

fn an_earlier_point_is_restored_beside_the_original(cluster: &SharedCluster) {
    let time = cluster.points("data-a-0").pop().unwrap();
    cluster.inside("a", "echo two >/data/word");
    provision(&cluster.site, POINT, 0);
    // The second time, there is nothing left to do.
    for _ in 0..2 {
        cluster.restore(&format!(
            "--claim default/data-a-0 --at {time} --as data-copy-0"
        ));
    }
    cluster.install("copy", "256Mi");
    assert_eq!(
        ["copy", "a"].map(|it| cluster.inside(it, "cat /data/word")),
        ["one", "two"]
    );
    let taken = format!(
        "restore {} --identity backup.key --claim default/data-a-0 --as data-a-0",
        cluster.backup()
    );
    assert!(provision(&cluster.site, &taken, 1).contains("own name"));
    cluster.kubectl("delete statefulset/copy pvc/data-copy-0");
}

fn a_move_resumes_while_the_pod_runs(cluster: &SharedCluster) {
    const MOVE: &str = "volume move default/data-a-0 --yes";
    let (site, uid) = (&cluster.site, || {
        cluster.kubectl("get pod a-0 -o=jsonpath={.metadata.uid}")
    });
    let (pod, sum) = (uid(), cluster.inside("a", "md5sum /data/fill"));
    let mut run = site
        .start_provisioner("move", &Vec::from_iter(MOVE.split(' ')))
        .unwrap();
    let partial = format!(r#"grep -s 'received":"move' {STORAGE}/indexes/*/progress.json"#);
    harness::wait::until("a part to arrive", Duration::from_secs(240), || {
        assert!(run.ended().is_none(), "{}", run.log());
        // It runs only in short slices, so that it cannot finish unseen.
        run.signal(Signal::SIGSTOP);
        let has_part = !shell(site, "w2", &format!("{partial} || :")).is_empty();
        has_part.then_some(()).or_else(|| {
            run.signal(Signal::SIGCONT);
            None
        })
    })
    .unwrap();
    run.crash();
    assert_eq!(uid(), pod);
    cluster.inside("a", "echo three >/data/word");
    let output = provision(site, MOVE, 0);
    assert!(output.contains("resuming the copy"), "{output}");
    assert_eq!(
        cluster.inside("a", "md5sum /data/fill; cat /data/word; rm /data/fill"),
        format!("{sum}\nthree")
    );
    assert_eq!(cluster.node_of("a"), "w2");
}

fn a_class_has_no_backups(cluster: &SharedCluster) {
    let mut set: Value = serde_json::from_str(&stateful("replica", "web", "16Mi")).unwrap();
    set["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"] =
        "gatehouse-no-backup".into();
    cluster.apply(&set);
    cluster.inside("replica", "echo one >/data/word");
    assert!(!provision(&cluster.site, BACK_UP, 0).contains("replica"));
    assert!(provision(&cluster.site, "status", 0).contains("no backups by its class"));
    provision(&cluster.site, "volume move default/data-replica-0 --yes", 0);
    assert_eq!(cluster.inside("replica", "cat /data/word"), "one");
    cluster.kubectl("delete statefulset/replica pvc/data-replica-0");
}

/// The volume is put into a container as 0.3.0 had it, and backed up there.
fn an_interrupted_conversion_loses_nothing(cluster: &SharedCluster) {
    let site = &cluster.site;
    cluster.kubectl("cordon w2");
    cluster.install("old", "128Mi");
    cluster.kubectl("uncordon w2");
    let fill = "dd if=/dev/urandom of=/data/fill bs=1M count=90; echo one >/data/word";
    cluster.inside("old", fill);
    let sum = cluster.inside("old", "md5sum /data/fill");
    let mount = cluster.mount_point("old");
    cluster.kubectl("delete statefulset old --cascade=foreground");
    site.host("w1").install(&["btrfs-progs"]).unwrap();
    let wrap = format!(
        "systemctl stop gatehouse-storage; image=$(losetup -nO BACK-FILE $(findmnt -no SOURCE {mount})); umount {mount}
        file=${{image%.img}}.btrfs; truncate -s 2G $file; mkfs.btrfs -q --mixed $file; mount -o loop,nodatacow $file /mnt
        btrfs subvolume create /mnt/live; mv $image /mnt/live/volume.img; btrfs subvolume snapshot -r /mnt/live /mnt/old.1.0
        umount /mnt; systemctl start gatehouse-storage"
    );
    shell(site, "w1", &wrap);
    cluster.install("old", "128Mi");
    assert_eq!(cluster.inside("old", "cat /data/word"), "one");
    let status = site.provisioner(&["status"]).unwrap().run().unwrap().stdout;
    assert!(status.contains("is in a Btrfs container"), "{status}");
    provision(site, BACK_UP, 0);

    let mut run = site
        .start_provisioner("convert", &["apply", "--yes"])
        .unwrap();
    wait::until_true("the copy to begin", || run.log().contains("copying")).unwrap();
    run.crash();
    cluster.inside("old", "echo two >/data/word");
    provision(site, "apply --yes", 0);
    let content = "md5sum /data/fill; cat /data/word";
    assert_eq!(cluster.inside("old", content), format!("{sum}\ntwo"));
    let files = shell(site, "w1", &format!("ls {STORAGE}/images"));
    assert!(!files.contains("btrfs"), "{files}");
    let again = provision(site, "volume convert default/data-old-0 --yes", 0);
    assert!(again.contains("needs no change"), "{again}");
    cluster.restore("--claim default/data-old-0");
    assert_eq!(cluster.inside("old", content), format!("{sum}\none"));
}

fn a_broken_workers_data_is_moved_and_not_restored(cluster: &SharedCluster) {
    let site = &cluster.site;
    cluster.inside("a", "echo newest >/data/word");
    shell(site, "w2", "systemctl stop containerd");
    site.remove_hosts(&["w2"]).unwrap();
    let command = format!(
        "apply --yes --abandon w2 --restore-from {} --restore-identity backup.key",
        cluster.backup()
    );
    let output = provision(site, &command, 0);
    assert!(!output.contains("DATA LOSS"), "{output}");
    assert_eq!(
        (cluster.inside("a", "cat /data/word"), cluster.node_of("a")),
        ("newest".into(), "w1".into())
    );
}

impl SharedCluster {
    pub(super) fn apply(&self, object: &Value) {
        self.person
            .kubectl_with(&["apply", "-f", "-"], &object.to_string())
            .unwrap();
    }

    /// The newest backup file.
    pub(super) fn backup(&self) -> String {
        let paths = fs::read_dir(self.site.home.join("backups"))
            .unwrap()
            .map(|it| it.unwrap().path());
        paths
            .filter(|it| it.is_file())
            .max()
            .unwrap()
            .display()
            .to_string()
    }

    pub(super) fn restore(&self, arguments: &str) {
        provision(&self.site, &self.restore_command(arguments), 0);
    }

    /// Restores, and returns the time of the undo point.
    pub(super) fn undo_time_of(&self, arguments: &str) -> String {
        let output = provision(&self.site, &self.restore_command(arguments), 0);
        output.split_once("restore it with --at ").unwrap().1[..20].to_owned()
    }

    pub(super) fn restore_command(&self, arguments: &str) -> String {
        format!(
            "restore {} --identity backup.key --yes {arguments}",
            self.backup()
        )
    }

    /// The times of a claim's restore points, oldest first.
    pub(super) fn points(&self, claim: &str) -> Vec<String> {
        let listed: Value = serde_json::from_str(&provision(
            &self.site,
            "volume restore-points --directory backups --json",
            0,
        ))
        .unwrap();
        let own = listed["restore_points"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|it| it["claim"] == format!("default/{claim}"));
        own.map(|it| it["time"].as_str().unwrap().to_owned())
            .collect()
    }

    fn mount_point(&self, name: &str) -> String {
        let volume = self.kubectl(&format!(
            "get pvc data-{name}-0 -o=jsonpath={{.spec.volumeName}}"
        ));
        format!("{STORAGE}/mounts/{volume}")
    }
}
