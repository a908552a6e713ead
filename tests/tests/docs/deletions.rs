//! The code that handles volumes and backups deletes them only through the crate `deletion`.
//!
//! Clippy forbids `remove_dir_all` everywhere. This test covers what a lint cannot: single files, and other programs' commands.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const DIRECTORIES: [&str; 10] = [
    "crates/agent/src/storage",
    "crates/broker/src/replication",
    "crates/broker/src/storage",
    "crates/broker/src/tasks",
    "provisioner/src/backup",
    "provisioner/src/operations/restore",
    "provisioner/src/platform/backup",
    "provisioner/src/platform/backup.rs",
    "provisioner/src/service",
    "provisioner/src/volumes",
];
const DESTRUCTIVE: [&str; 9] = [
    "::remove_file",
    "::remove_directory",
    "\"rm\"",
    "\"delete\"",
    "\"forget\"",
    "\"prune\"",
    "\"--prune\"",
    "\"repair\"",
    "\"rewrite\"",
];

/// The number of such calls in each file, and why they need no decision of their own.
#[rustfmt::skip]
const KNOWN: [(&str, usize, &str); 17] = [
    ("crates/agent/src/storage/container.rs", 2, "the snapshots, after their decision, and a staged copy's marker"),
    ("crates/agent/src/storage/controller/fence.rs", 1, "a marker"),
    ("crates/agent/src/storage/disk.rs", 2, "markers"),
    ("crates/agent/src/storage/records.rs", 1, "the record of a deleted image's claim"),
    ("crates/agent/src/storage/history.rs", 1, "indexes and trackers, which hold no data"),
    ("crates/broker/src/replication/copy.rs", 1, "files in transit"),
    ("crates/broker/src/replication/listed_copy.rs", 2, "a manifest, and a damaged download"),
    ("crates/broker/src/replication/repair.rs", 1, "files in transit"),
    ("crates/broker/src/storage/audit_files.rs", 1, "expired files of the audit log, which are no backups"),
    ("crates/broker/src/storage/backups.rs", 1, "for the files in transit of this file and the next"),
    ("crates/broker/src/storage/mirror.rs", 6, "files in transit, and hard links"),
    ("crates/broker/src/storage/replicas.rs", 3, "files in transit, and a marker"),
    ("provisioner/src/backup/kept.rs", 2, "a file in transit, and the command after a decision"),
    ("provisioner/src/backup/restic/snapshots.rs", 2, "the commands that take a decision"),
    ("provisioner/src/backup/take.rs", 2, "a snapshot in transit"),
    ("provisioner/src/platform/backup.rs", 1, "files in transit"),
    ("provisioner/src/volumes/backup/index.rs", 1, "markers"),
];

#[test]
fn no_new_deletion_bypasses_the_decision() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut pending = Vec::from(DIRECTORIES.map(PathBuf::from));
    let mut found = BTreeMap::new();
    while let Some(path) = pending.pop() {
        if let Ok(entries) = fs::read_dir(root.join(&path)) {
            pending.extend(entries.map(|entry| path.join(entry.unwrap().file_name())));
            continue;
        }
        let text = fs::read_to_string(root.join(&path)).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let code = code.replace("Deletion::remove_", "");
        let count: usize = DESTRUCTIVE
            .iter()
            .map(|call| code.matches(call).count())
            .sum();
        found.extend((count > 0).then_some((path, count)));
    }
    let known = BTreeMap::from(KNOWN.map(|(path, count, _)| (PathBuf::from(path), count)));
    assert_eq!(
        found, known,
        "use `Deletion::decide`, or explain the call here"
    );
}
