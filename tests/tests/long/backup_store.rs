//! Backups and restores against a store that fails: a model of one at length, and restic with a real S3 server.

mod relay;

use std::rc::Rc;

use config::cluster::S3;
use harness::cluster::parts;
use provisioner::simulation::{self, EventCounts, RealStore};

use self::relay::{BUCKET, FaultyRelay};

#[test]
fn no_restore_point_is_lost_in_1000_seeds() {
    let counts = simulation::run(harness::seeds::shifted(0..1000)).unwrap();
    println!("{counts:#?}");
    assert!(counts["point beyond the quota"] > 0 && counts["new repository"] > 0);
}

#[test]
fn a_clusters_backups_outlast_the_faults_of_a_real_bucket() {
    let counts = with_real_store(|store| store.run_volumes(1).unwrap());
    assert!(counts["failure"] > 0 && counts["restore"] > 0 && counts["new repository"] > 0);
}

#[test]
fn the_platforms_backups_outlast_the_faults_of_a_real_bucket() {
    let counts = with_real_store(|store| store.run_offsite(1).unwrap());
    assert!(counts["failure"] > 0 && counts["verified backup"] > 0);
}

fn with_real_store(run: impl FnOnce(&RealStore) -> EventCounts) -> EventCounts {
    let home = tempfile::tempdir().unwrap();
    let _server = BUCKET.start(home.path()).unwrap();
    let (relay, url) = FaultyRelay::start();
    let counts = run(&RealStore {
        restic: parts::downloaded("restic-0.18.1/restic").unwrap(),
        s3: S3 {
            url,
            credentials: home.path().join("s3.credentials"),
            ca: None,
        },
        injector: Rc::new(relay),
    });
    println!("{counts:#?}");
    counts
}
