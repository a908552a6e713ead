//! PostgreSQL keeps every committed row while its workers fail, change and leave. Needs root.

use harness::cluster::bundle::Bundle;
use harness::cluster::parts::{Kubernetes, Release};
use harness::cluster::provisioned::database::Database;
use harness::cluster::provisioned::{ClusterPlan, Site};
use harness::cluster::wait;

use crate::{kill_at, provision, shell};

#[test]
fn a_database_outlives_a_reboot_a_power_cut_an_upgrade_and_two_workers() {
    let (old, new) = (
        Bundle::of(Kubernetes::Previous, Release::Newer).unwrap(),
        Bundle::current().unwrap(),
    );
    let mut site = Site::start("database", &["m1", "w1", "w2", "w3"], old.folder()).unwrap();
    site.make_backup_key().unwrap();
    workers(&site, 1);
    site.apply().unwrap();
    site.load_postgres(&["w1"]).unwrap();
    let mut database = Database::install(site.person("acme-7", Release::Newer).unwrap()).unwrap();

    database.writing(|| site.host_mut("w1").reboot().unwrap());
    database.check("a reboot").unwrap();
    a_pod_waits_for_its_mount_after_a_power_cut(&mut site, &mut database);

    site.bundle = new.folder().to_owned();
    workers(&site, 2);
    database.writing(|| site.apply().unwrap());
    database.check("an upgrade").unwrap();
    site.load_postgres(&["w2"]).unwrap();

    an_interrupted_move_is_undone_or_finished(&site, &mut database);
    a_lost_worker_is_restored_and_stops_when_it_returns(&site, &mut database);
    site.settled().unwrap();
    site.verify().unwrap();
}

fn a_pod_waits_for_its_mount_after_a_power_cut(site: &mut Site, database: &mut Database) {
    shell(site, "w1", "systemctl disable gatehouse-storage");
    database.writing(|| {
        site.host_mut("w1").kill().unwrap();
        site.host_mut("w1").boot().unwrap();
    });
    wait::until_true("kubelet to miss the mount", || {
        shell(site, "w1", "journalctl --boot --unit kubelet").contains(r#"/data" does not exist"#)
    })
    .unwrap();
    assert_eq!(
        shell(
            site,
            "w1",
            "find /var/lib/gatehouse-storage/mounts -mindepth 2"
        ),
        ""
    );
    assert!(!runs_postgres(site, "w1"));
    shell(site, "w1", "systemctl enable --now gatehouse-storage");
    database.check("a power cut").unwrap();
}

fn an_interrupted_move_is_undone_or_finished(site: &Site, database: &mut Database) {
    site.remove_hosts(&["w1"]).unwrap();
    let plan = provision(site, "plan", 2);
    assert!(
        plan.contains("move default/data-db-0 to w2")
            && plan.contains("MiB of data")
            && !plan.contains("DATA LOSS"),
        "{plan}"
    );
    database.writing(|| kill_at(site, "apply --yes", "copying default/data-db-0"));
    workers(site, 2);
    site.apply().unwrap();
    database
        .check("a move that was killed and given up")
        .unwrap();

    site.remove_hosts(&["w1"]).unwrap();
    database.writing(|| {
        kill_at(site, "apply --yes", "verified the copy");
        site.apply().unwrap();
    });
    database
        .check("a move that was killed and resumed")
        .unwrap();
    assert_eq!(database.node().unwrap(), "w2");
    shell(site, "w1", "test ! -e /var/lib/gatehouse-storage");
}

fn a_lost_worker_is_restored_and_stops_when_it_returns(site: &Site, database: &mut Database) {
    const RESCUE: &str =
        "apply --yes --abandon w2 --restore-from last.backup --restore-identity backup.key";
    let backed_up = database.committed.clone();
    database.writing(|| {
        provision(
            site,
            "backup create --recipients backup.pub --output last.backup",
            0,
        )
    });
    database.committed = backed_up;

    shell(
        site,
        "w2",
        "nft 'add table inet cut; add chain inet cut in { type filter hook prerouting priority -500; }; add rule inet cut in iif eth0 drop'",
    );
    workers(site, 3);
    site.remove_hosts(&["w1", "w2"]).unwrap();
    kill_at(site, RESCUE, "restoring default/data-db-0");
    site.load_postgres(&["w3"]).unwrap();
    let output = provision(site, RESCUE, 0);
    assert!(output.contains("restored with its data as of"), "{output}");
    database
        .check("a killed restore on another worker")
        .unwrap();
    assert!(
        database
            .person
            .kubectl(&["get", "events"])
            .unwrap()
            .contains("VolumeRestored")
    );

    assert!(runs_postgres(site, "w2"));
    shell(site, "w2", "nft delete table inet cut");
    wait::until_true("the old worker to stop its copy", || {
        !runs_postgres(site, "w2")
    })
    .unwrap();
}

fn workers(site: &Site, count: usize) {
    site.write_cluster(&ClusterPlan::new(1, count)).unwrap();
}

fn runs_postgres(site: &Site, host: &str) -> bool {
    shell(site, host, "cat /proc/*/comm 2>/dev/null || :").contains("postgres")
}
