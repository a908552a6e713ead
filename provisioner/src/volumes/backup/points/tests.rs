use std::fs;

use agent::storage::volume::Store;
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::volumes::backup::index::Index;
use crate::volumes::backup::restores;

const PASSWORD: &str = "secret";

fn time(minute: u64) -> String {
    format!("2027-01-04T20:{minute:02}:00Z")
}

/// A directory with records as 0.3.0 wrote them: one for each minute, with these claims.
fn directory(records: &[&[&str]]) -> (TempDir, VolumeBackup) {
    let directory = tempfile::tempdir().unwrap();
    let index = Index::open(directory.path(), false).unwrap();
    let repository = index.repository(PASSWORD, false).unwrap();
    for (minute, claims) in (0..).zip(records) {
        let entry = |claim: &&str| {
            let link = |number| json!({"snapshot": format!("{claim}.{number}"), "digest": "", "name": "", "bytes": 1, "is_anchor": number == 0});
            json!({
                "location": {"volume": claim, "store": {"image": 0}}, "node": "w1", "claim": format!("shop/{claim}"), "claim_uid": claim,
                "capacity": 1 << 24, "taken": time(minute), "snapshot": format!("{claim}.{minute}"), "bytes": 1, "digest": "",
                "links": Vec::from_iter((0..=minute).map(link)), "generation": 0,
            })
        };
        let volumes = Vec::from_iter(claims.iter().map(entry));
        let record = json!({"retention": "point", "created": 1, "repository": repository, "s3": null, "volumes": volumes, "stored_bytes": 1});
        let file = format!("backups/{}.json", time(minute));
        fs::write(directory.path().join(file), format!("{record:#}")).unwrap();
    }
    let passwords = ["newer", PASSWORD].map(|it| Zeroizing::new(it.to_owned()));
    let backup = open_with(directory.path(), &passwords).unwrap();
    assert_eq!(*backup.password, PASSWORD);
    (directory, backup)
}

fn snapshots(backup: Result<VolumeBackup>) -> Vec<String> {
    let entries = backup.unwrap().catalog.volumes.into_iter();
    entries.map(|entry| entry.snapshot).collect()
}

#[test]
fn a_list_reads_no_chain_and_a_restore_only_those_of_its_points() {
    let (directory, backup) = directory(&[&["a", "b"], &["a", "b"], &["a", "b"]]);
    let oldest = record::files(directory.path()).unwrap().remove(0);
    let text = fs::read_to_string(&oldest).unwrap();
    fs::write(&oldest, text.replace("is_anchor", "unknown")).unwrap();
    assert!(record::load(&oldest).is_err());

    assert_eq!(list(directory.path()).unwrap().len(), 6);
    let at = PointSelector::At(time(1));
    let points = select(&backup, &["shop/b", "shop/a"], &at, None).unwrap();
    let chains = Vec::from_iter(points.iter().map(|it| Vec::from_iter(it.entry.snapshots())));
    assert_eq!(chains, [["b.0", "b.1"], ["a.0", "a.1"]]);
    assert_eq!(snapshots(newest(backup)), ["a.2", "b.2"]);
}

#[test]
fn only_a_clusters_restore_looks_for_deleted_volumes() {
    let (_directory, backup) = directory(&[&["a", "deleted"], &["a"]]);
    assert_eq!(snapshots(newest(backup.clone())), ["a.1", "deleted.0"]);
    assert_eq!(snapshots(newest_of_current(backup)), ["a.1"]);
}

#[test]
fn a_point_that_was_finished_during_a_restore_is_not_the_next_default() {
    let (directory, backup) = directory(&[&["a"], &["a"]]);
    let choose = |selector| select(&backup, &["shop/a"], &selector, None).unwrap();
    let restored = choose(PointSelector::At(time(0))).remove(0).entry;
    let replaced = Location {
        volume: "a".to_owned(),
        store: Store::Image(0),
    };
    let now = parse_time(&time(2)).unwrap();
    restores::add(directory.path(), "shop/a", &replaced, &restored, now).unwrap();

    assert_eq!(choose(PointSelector::Newest)[0].entry, restored);
    assert_eq!(snapshots(newest_of_current(backup.clone())), ["a.0"]);
    assert_eq!(choose(PointSelector::At(time(1)))[0].entry.snapshot, "a.1");
    let listed = list(directory.path()).unwrap().into_iter();
    let superseded = Vec::from_iter(listed.map(|it| it.details.superseded.is_some()));
    assert_eq!(superseded, [false, true]);
}
