//! This broker's copies of the clusters' backups: where the state of their replication is kept, and who is working on them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use deletion::{Asset, Deletion, DeletionWatch, Reason};
use tokio::sync::Notify;

use super::backups;
use super::mirror::INCOMING;

/// The file in the backup directory that names this copy. A reinstalled host gets another.
pub const ID_FILE: &str = ".replica";
/// The directory, beside those of the clusters, for their manifests. It describes this copy only, and is never copied.
pub const STATE: &str = ".replication";

/// The places of one cluster in a backup directory.
pub(crate) struct ReplicaPaths {
    /// The cluster's own directory.
    pub root: PathBuf,
    /// For downloads.
    pub staging: PathBuf,
    pub manifest: PathBuf,
    /// For the intact files that had to give way to others of the same name.
    pub replaced: PathBuf,
    /// Exists until the manifest has the changes of all tasks, and so also after a crash during one.
    unsealed: PathBuf,
    state: PathBuf,
}

/// Serializes the changes of each cluster's manifest, and knows the tasks that write to its directory.
#[derive(Default)]
pub(crate) struct ReplicaLocks {
    state: Mutex<Activity>,
    released: Notify,
}

#[derive(Default)]
struct Activity {
    locked: BTreeSet<String>,
    /// The number of running tasks, and the deletions of all tasks whose changes the manifest may lack.
    tasks: BTreeMap<String, (usize, DeletionWatch)>,
}

/// The exclusive right to change a cluster's manifest.
pub(crate) struct ReplicaLock<'a> {
    locks: &'a ReplicaLocks,
    cluster: String,
    pub paths: ReplicaPaths,
    /// Whether no task was running when it was taken.
    is_idle: bool,
}

/// A task that may write to a cluster's directory until this is dropped.
pub(crate) struct RunningTask<'a> {
    locks: &'a ReplicaLocks,
    cluster: String,
}

impl ReplicaPaths {
    pub(crate) fn new(directory: &Path, cluster: &str) -> Self {
        let state = directory.join(STATE).join(cluster);
        Self {
            root: directory.join(cluster),
            staging: directory.join(INCOMING).join(cluster),
            manifest: state.join("manifest"),
            replaced: state.join("replaced"),
            unsealed: state.join("unsealed"),
            state,
        }
    }

    /// Moves a verified download into the cluster's directory.
    pub(crate) fn install(&self, path: &Path) -> io::Result<()> {
        fs::rename(self.staging.join(path), with_parent(self.root.join(path))?)
    }

    /// Moves a file out of the cluster's directory, and keeps it until the cluster is purged.
    pub(crate) fn set_aside(&self, path: &Path, sha256: &str) -> io::Result<()> {
        let (from, to) = (self.root.join(path), self.replaced.join(path).join(sha256));
        tracing::warn!(file = %from.display(), kept = %to.display(), "the brokers disagree about a backup's content");
        fs::rename(from, with_parent(to)?)
    }

    /// The free place for the download of a file.
    pub(crate) fn prepare_download(&self, path: &Path) -> io::Result<PathBuf> {
        let file = with_parent(self.staging.join(path))?;
        backups::remove_file(&file).map(|()| file)
    }
}

impl ReplicaLocks {
    pub(crate) async fn lock(&self, directory: &Path, cluster: &str) -> ReplicaLock<'_> {
        loop {
            let released = self.released.notified();
            if self.activity().locked.insert(cluster.to_owned()) {
                break;
            }
            released.await;
        }
        ReplicaLock {
            locks: self,
            cluster: cluster.to_owned(),
            paths: ReplicaPaths::new(directory, cluster),
            is_idle: self
                .activity()
                .tasks
                .get(cluster)
                .is_none_or(|it| it.0 == 0),
        }
    }

    fn activity(&self) -> MutexGuard<'_, Activity> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<'a> ReplicaLock<'a> {
    pub(crate) fn start_task(self) -> RunningTask<'a> {
        // A restore must run on a full disk too. Without the marker, a crash only makes the task's changes look like damage.
        let _ = with_parent(self.paths.unsealed.clone()).and_then(File::create);
        let mut activity = self.locks.activity();
        let tasks = activity.tasks.entry(self.cluster.clone());
        tasks
            .or_insert_with(|| (0, DeletionWatch::new(&self.paths.root)))
            .0 += 1;
        drop(activity);
        RunningTask {
            locks: self.locks,
            cluster: self.cluster.clone(),
        }
    }

    /// The deletions of the tasks whose changes the manifest may lack, if there are such tasks. A crash loses the deletions.
    pub(crate) fn unsealed_tasks(&self) -> Option<DeletionWatch> {
        let activity = self.locks.activity();
        let known = activity.tasks.get(&self.cluster).map(|it| it.1.clone());
        drop(activity);
        known.or_else(|| {
            let has_crashed = self.paths.unsealed.exists();
            has_crashed.then(|| DeletionWatch::new(&self.paths.root))
        })
    }

    /// Whether a running task may be deleting files.
    pub(crate) fn is_deleting(&self) -> bool {
        !self.is_idle && self.unsealed_tasks().is_some_and(|it| !it.is_empty())
    }

    /// Notes that the saved manifest accounts for all tasks that have ended.
    pub(crate) fn seal(&self) -> io::Result<()> {
        if !self.is_idle {
            return Ok(());
        }
        self.locks.activity().tasks.remove(&self.cluster);
        match self.paths.unsealed.exists() {
            true => backups::remove_file(&self.paths.unsealed),
            false => Ok(()),
        }
    }

    /// Deletes all that this broker has of the cluster.
    pub(crate) fn purge(self, reason: Reason) -> io::Result<()> {
        for directory in [&self.paths.root, &self.paths.state] {
            if directory.try_exists()? {
                Deletion::decide(Asset::Repository, directory, reason)?.remove_directory()?;
            }
        }
        backups::remove_directory(&self.paths.staging)?;
        self.seal()
    }
}

impl Drop for ReplicaLock<'_> {
    fn drop(&mut self) {
        self.locks.activity().locked.remove(&self.cluster);
        self.locks.released.notify_waiters();
    }
}

impl Drop for RunningTask<'_> {
    fn drop(&mut self) {
        if let Some((running, _)) = self.locks.activity().tasks.get_mut(&self.cluster) {
            *running -= 1;
        }
    }
}

/// The clusters that have a directory or a manifest.
pub(crate) fn clusters(directory: &Path) -> io::Result<BTreeSet<String>> {
    let mut clusters = backups::clusters(directory)?;
    clusters.extend(backups::clusters(&directory.join(STATE))?);
    Ok(clusters)
}

/// The file with the random name of this broker's last promotion.
pub(crate) fn promotion_file(directory: &Path) -> PathBuf {
    directory.join(STATE).join("promotion")
}

pub(crate) fn with_parent(file: PathBuf) -> io::Result<PathBuf> {
    backups::create_directory(file.parent().unwrap_or(&file)).map(|()| file)
}
