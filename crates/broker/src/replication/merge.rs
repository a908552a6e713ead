//! Gives the leader the files of a broker that may have data which it has neither got nor deleted.
//!
//! The result is the union of both directories. It is consistent if each of them was, and what had expired expires again.

use std::cmp::Ordering;
use std::io;
use std::path::{Path, PathBuf};

use super::environment::Environment;
use super::peers::{Peers, foreign_repositories};
use crate::storage::manifest::{Entry, FileKind, Manifest, RecordedBackups};
use crate::storage::replicas::ReplicaPaths;

/// The file of a repository that is neither named after its checksum nor ever replaced.
const CONFIG: &str = "config";

/// Merges the directory of the broker with this index. It changes nothing if the connection to that broker fails.
pub(super) async fn merge<E: Environment>(
    broker: &E,
    paths: &ReplicaPaths,
    own: &mut Manifest,
    peers: &mut Peers<'_, E>,
    index: usize,
    recorded: &RecordedBackups,
) -> io::Result<()> {
    let other = peers.manifests[index].clone();
    let foreign = foreign_repositories(own, &other);
    let mut taken: Vec<(&PathBuf, Entry)> = Vec::new();
    for (path, theirs) in &other.files {
        let is_wanted = match own.files.get(path) {
            _ if foreign.iter().any(|it| path.starts_with(it)) => false,
            // A file that the other has lost needs its entry too, or a third broker would take it for deleted.
            None => theirs.has_data() && !has_expired(path, recorded),
            Some(ours) if ours.is_lost => ours.is_repaired_by(theirs, path),
            Some(ours) if theirs.is_lost || theirs.sha256 == ours.sha256 => false,
            // Most brokers may have copied a damaged one before it had a checksum.
            Some(_) if is_config(broker, paths, peers.cluster, path, &paths.root).await => false,
            Some(_)
                if path.ends_with(CONFIG)
                    && peers.stage(paths, path, &theirs.sha256).await?.is_some()
                    && is_config(broker, paths, peers.cluster, path, &paths.staging).await =>
            {
                true
            }
            Some(ours) => {
                let is_backup = FileKind::of(path) == FileKind::Backup;
                let is_authentic = is_backup && broker.can_decrypt(&paths.root.join(path));
                let is_unreadable = ours.is_inferred && is_backup && !is_authentic;
                let has_majority = !is_authentic
                    && peers.count(path, &theirs.sha256) > 1 + peers.count(path, &ours.sha256);
                is_unreadable || is_preferred(FileKind::of(path), theirs, ours, has_majority)
            }
        };
        if !is_wanted {
            continue;
        }
        let mut entry = theirs.clone();
        match peers.stage(paths, path, &theirs.sha256).await? {
            Some(version) => (entry.version, entry.is_lost) = (version, false),
            None if !peers.is_connected(index) => return Ok(()),
            None if own.files.contains_key(path) => continue,
            // A broker that is not running may have it.
            None => entry.is_lost = true,
        }
        taken.push((path, entry));
    }
    for (path, entry) in taken {
        if !entry.is_lost {
            if let Some(ours) = own.files.get(path)
                && !ours.is_lost
                && FileKind::of(path) != FileKind::Mutable
            {
                paths.set_aside(path, &ours.sha256)?;
            }
            paths.install(path)?;
            tracing::info!(file = %paths.root.join(path).display(), "took a backup's file from another broker");
        }
        own.files.insert(path.clone(), entry);
    }
    own.include_changes_of(&other);
    Ok(())
}

/// Whether `path` is a repository's `config`, and the file of that name in `directory` is intact.
async fn is_config(
    broker: &impl Environment,
    paths: &ReplicaPaths,
    cluster: &str,
    path: &Path,
    directory: &Path,
) -> bool {
    let Some(repository) = path.parent().filter(|_| path.ends_with(CONFIG)) else {
        return false;
    };
    let (repository, file) = (paths.root.join(repository), directory.join(path));
    broker
        .is_repository_config(cluster, &repository, &file)
        .await
}

/// Nothing would ever delete a backup file that its record has dropped. One that is newer than all recorded ones may yet be recorded.
fn has_expired(path: &Path, recorded: &RecordedBackups) -> bool {
    FileKind::of(path) == FileKind::Backup
        && !recorded.contains_key(path)
        && recorded.keys().any(|newer| newer.as_path() > path)
}

/// Whether another broker's file replaces a different one, when neither is known to be damaged.
fn is_preferred(kind: FileKind, theirs: &Entry, ours: &Entry, has_majority: bool) -> bool {
    match theirs.version.modified.cmp(&ours.version.modified) {
        _ if theirs.is_inferred && !ours.is_inferred => false,
        Ordering::Greater if kind == FileKind::Mutable => true,
        Ordering::Less if kind == FileKind::Mutable => false,
        _ if ours.is_inferred && !theirs.is_inferred => true,
        Ordering::Equal => has_majority,
        // The other kinds are written once, so the later write is the damage.
        order => order == Ordering::Less,
    }
}
