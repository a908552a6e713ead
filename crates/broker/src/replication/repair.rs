//! The leader's care of a cluster's directory: it notes the tasks' changes in the manifest, and undoes all others.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};

use super::connection::Refresh;
use super::environment::Environment;
use super::merge::merge;
use super::peers::Peers;
use crate::storage::manifest::{self, Depth, Manifest, RecordedBackups};
use crate::storage::replicas::{self, ReplicaLock, ReplicaPaths, RunningTask};
use crate::storage::{backups, mirror};

/// Repairs a cluster's directory, and lets a task change it. The task runs even if the repair fails, since it may not need the
/// damaged files.
pub(crate) async fn start_task<'a>(
    broker: &'a impl Environment,
    cluster: &str,
    depth: Depth,
) -> RunningTask<'a> {
    verify(broker, cluster, depth).await;
    let lock = broker.replicas().lock(broker.directory(), cluster).await;
    lock.start_task()
}

/// Notes a task's changes in the manifest. After an error, the next refresh does so.
pub(crate) async fn finish_task(broker: &impl Environment, cluster: &str, task: RunningTask<'_>) {
    drop(task);
    if let Err(error) = refresh(broker, cluster, &Refresh::default()).await {
        let error = format!("{error:#}");
        tracing::warn!(
            cluster,
            error,
            "cannot update the manifest of a cluster's backups"
        );
    }
}

/// Reads a cluster's files, and repairs those that are missing or damaged.
pub(crate) async fn verify(broker: &impl Environment, cluster: &str, depth: Depth) {
    let paths = ReplicaPaths::new(broker.directory(), cluster);
    let manifest = Manifest::load(&paths.manifest).unwrap_or_default();
    let request = Refresh {
        suspects: manifest.suspects(&paths.root, depth),
        merges: manifest.lost().next().is_some(),
    };
    if let Err(error) = refresh(broker, cluster, &request).await {
        let error = format!("{error:#}");
        tracing::warn!(cluster, error, "cannot verify a cluster's backups");
    }
}

/// Brings a cluster's manifest up to date and returns it, after it has fetched the files that were lost. `None` if the cluster is purged.
pub(crate) async fn refresh(
    broker: &impl Environment,
    cluster: &str,
    request: &Refresh,
) -> Result<Option<Manifest>> {
    let lock = broker.replicas().lock(broker.directory(), cluster).await;
    let paths = &lock.paths;
    let recorded = broker.recorded_backups(cluster).await?;
    ensure!(broker.view().is_leader(), "it is not the leader");
    let stored = Manifest::load(&paths.manifest);
    if stored.is_none() && recorded.is_none() && !paths.root.try_exists()? {
        return Ok(None);
    }
    let recorded = recorded.unwrap_or_default();
    let mut manifest = match &stored {
        Some(stored) => stored.clone(),
        None => Manifest::describe(&paths.root, &recorded, false)?,
    };
    if let Ok(promotion) = fs::read_to_string(replicas::promotion_file(broker.directory())) {
        manifest.note_promotion(&promotion);
    }
    let listing = manifest::list(&paths.root)?;
    let tasks = lock.unsealed_tasks();
    manifest.compare(&paths.root, &listing, &request.suspects, tasks.as_ref());
    manifest.add_new(&paths.root, &listing, &recorded);
    let known = BTreeSet::from_iter(stored.iter().flat_map(Manifest::lost));
    let newly_lost = Vec::from_iter(manifest.lost().filter(|it| !known.contains(it)).cloned());
    if stored.is_none() || request.merges || !newly_lost.is_empty() {
        recover(
            broker,
            &lock,
            cluster,
            &mut manifest,
            &newly_lost,
            &recorded,
        )
        .await?;
    }
    if stored.as_ref() != Some(&manifest) {
        manifest.advance();
        // The followers must be able to catch up with a leader that cannot write, so that one of them can take over.
        if let Err(error) = manifest.save(&paths.manifest) {
            tracing::warn!(cluster, %error, "cannot save the manifest of a cluster's backups");
            return Ok(Some(manifest));
        }
    }
    lock.seal()?;
    Ok(Some(manifest))
}

/// Fetches the files that were just lost, and merges the directories of the brokers that have more.
///
/// A file that was lost earlier returns only through a merge, because the files that it depends on may have been deleted since.
async fn recover(
    broker: &impl Environment,
    lock: &ReplicaLock<'_>,
    cluster: &str,
    manifest: &mut Manifest,
    newly_lost: &[PathBuf],
    recorded: &RecordedBackups,
) -> Result<()> {
    let paths = &lock.paths;
    let mut peers = Peers::connect(broker, cluster).await?;
    let before = manifest.files.clone();
    for (path, entry) in &mut manifest.files {
        if newly_lost.binary_search(path).is_ok()
            && let Some(version) = peers.stage(paths, path, &entry.sha256).await?
        {
            paths.install(path)?;
            (entry.version, entry.is_lost) = (version, false);
        }
    }
    for index in 0..peers.manifests.len() {
        // A prune could delete packs that the merged indexes need.
        if manifest.lacks_data_of(&peers.manifests[index]) && !lock.is_deleting() {
            merge(broker, paths, manifest, &mut peers, index, recorded).await?;
        }
    }
    for path in newly_lost {
        let file = paths.root.join(path);
        if manifest.files[path].is_lost {
            tracing::error!(file = %file.display(), "a backup's file is missing or damaged, and no running broker has it");
        } else {
            tracing::warn!(file = %file.display(), "repaired a missing or damaged file of a backup");
        }
    }
    if manifest.files != before {
        mirror::sync(broker.directory())?;
    }
    Ok(backups::remove_directory(&paths.staging)?)
}
