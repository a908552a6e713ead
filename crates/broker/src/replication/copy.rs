//! Makes a follower's directory of one cluster match the leader's manifest.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use deletion::{Asset, Deletion, Expiry, Reason};

use super::connection::{MAX_SUSPECTS, Refresh};
use super::environment::Environment;
use super::leader_client::LeaderClient;
use super::peers::{check_paths, foreign_repositories};
use crate::storage::backups;
use crate::storage::manifest::{self, FileKind, Manifest, RecordedBackups};
use crate::storage::mirror::{self, MAX_ROUNDS};
use crate::storage::replicas::{ReplicaLock, ReplicaPaths};

/// Copies what has changed, and repairs this broker's own damage. The directory changes only when all new files are verified.
pub(super) async fn copy(
    broker: &impl Environment,
    client: &mut LeaderClient<'_, impl Environment>,
    lock: &ReplicaLock<'_>,
    cluster: &str,
    suspects: &BTreeSet<PathBuf>,
) -> Result<()> {
    let paths = &lock.paths;
    let mut saved = Manifest::load(&paths.manifest);
    let mut own = match &saved {
        Some(saved) => saved.clone(),
        None => {
            let recorded = broker.recorded_backups(cluster).await?;
            Manifest::describe(&paths.root, &recorded.unwrap_or_default(), false)?
        }
    };
    let (listing, tasks) = (manifest::list(&paths.root)?, lock.unsealed_tasks());
    own.compare(&paths.root, &listing, suspects, tasks.as_ref());
    if tasks.is_some() {
        // Its term ended during a task. Should the leader merge this directory, it needs all of it.
        own.add_new(&paths.root, &listing, &RecordedBackups::new());
    }
    let mut request = Refresh::default();
    for _ in 0..MAX_ROUNDS {
        // The leader reads the saved manifest when it looks for files.
        if !own.files.is_empty() {
            save(&own, &mut saved, paths)?;
        }
        let Some(mut wanted) = client.refresh(cluster, &request).await? else {
            return Ok(());
        };
        check_paths(&wanted)?;
        if wanted.lacks_data_of(&own) {
            ensure!(
                !request.merges,
                "the leader has yet to fetch backups that only this broker may have"
            );
            let offered = wanted.repairable_from(&own).cloned().collect();
            own.compare(&paths.root, &manifest::list(&paths.root)?, &offered, None);
            request.merges = true;
            continue;
        }
        let staged = match stage(broker, client, paths, cluster, &own, &mut wanted).await? {
            Staging::Complete(staged) => staged,
            Staging::Refused(suspects) => {
                request = Refresh {
                    suspects,
                    merges: false,
                };
                continue;
            }
        };
        let mut unlisted = mirror::list(&paths.root)?;
        unlisted.retain(|path, _| !wanted.files.contains_key(path));
        let mut recorded = RecordedBackups::new();
        if unlisted
            .keys()
            .any(|it| FileKind::of(it) == FileKind::Backup)
        {
            recorded = broker.recorded_backups(cluster).await?.unwrap_or_default();
        }
        unlisted.retain(|path, _| !recorded.contains_key(path));
        replace(paths, &own, &wanted, &staged, unlisted.keys())?;
        save(&wanted, &mut saved, paths)?;
        backups::remove_directory(&paths.staging)?;
        return Ok(lock.seal()?);
    }
    bail!("the directory keeps changing")
}

enum Staging {
    /// These files are ready to be installed.
    Complete(Vec<PathBuf>),
    /// The leader has not sent these files as its manifest describes them. A task has changed them, or they are damaged.
    Refused(BTreeSet<PathBuf>),
}

/// Downloads the files that this broker lacks, and gives the entries of `wanted` the versions of this broker's files.
async fn stage(
    broker: &impl Environment,
    client: &mut LeaderClient<'_, impl Environment>,
    paths: &ReplicaPaths,
    cluster: &str,
    own: &Manifest,
    wanted: &mut Manifest,
) -> io::Result<Staging> {
    let (mut staged, mut refused) = (Vec::new(), BTreeSet::new());
    for (path, entry) in wanted.files.iter_mut().filter(|(_, entry)| !entry.is_lost) {
        let (sha256, bytes) = (entry.sha256.clone(), entry.version.bytes);
        let intact = |file: &Path| {
            fs::metadata(file).ok().filter(|it| it.len() == bytes)?;
            manifest::verified(file, &sha256)
        };
        let present = match own.has(path, &sha256) {
            true => Some(own.files[path].version),
            false => intact(&paths.root.join(path)),
        };
        if let Some(version) = present {
            entry.version = version;
            continue;
        }
        // An earlier round or attempt may have downloaded it.
        let mut downloaded = intact(&paths.staging.join(path));
        if downloaded.is_none() {
            broker.disk().check_room_for_copy(bytes)?;
            let file = paths.prepare_download(path)?;
            client.download(cluster, path, &file).await?;
            downloaded = intact(&file);
        }
        match downloaded {
            Some(version) => {
                entry.version = version;
                staged.push(path.clone());
            }
            None => drop(refused.insert(path.clone())),
        }
        if refused.len() == MAX_SUSPECTS {
            break;
        }
    }
    Ok(match refused.is_empty() {
        true => Staging::Complete(staged),
        false => Staging::Refused(refused),
    })
}

/// Installs the downloads, and removes the unlisted files. The leader's manifest includes all changes of this broker's, so each
/// of those was deleted on purpose, or was left by a task that never completed.
fn replace<'a>(
    paths: &ReplicaPaths,
    own: &Manifest,
    wanted: &Manifest,
    staged: &[PathBuf],
    unlisted: impl Iterator<Item = &'a PathBuf>,
) -> io::Result<()> {
    let intact = |path: &Path| own.files.get(path).filter(|entry| !entry.is_lost);
    for path in staged {
        if let Some(entry) = intact(path).filter(|_| FileKind::of(path) != FileKind::Mutable) {
            paths.set_aside(path, &entry.sha256)?;
        }
        paths.install(path)?;
        let was_lost = |entry: &manifest::Entry| entry.is_lost && wanted.has(path, &entry.sha256);
        if own.files.get(path).is_some_and(was_lost) {
            tracing::warn!(file = %paths.root.join(path).display(), "repaired a missing or damaged file of a backup");
        }
    }
    let unmerged = foreign_repositories(wanted, own);
    for path in unlisted {
        match intact(path).filter(|_| unmerged.iter().any(|it| path.starts_with(it))) {
            Some(entry) => paths.set_aside(path, &entry.sha256)?,
            None => {
                let reason = Reason::Expired(Expiry::Unreferenced);
                Deletion::decide(Asset::BackupFile, paths.root.join(path), reason)?
                    .remove_file()?;
            }
        }
    }
    Ok(())
}

fn save(manifest: &Manifest, saved: &mut Option<Manifest>, paths: &ReplicaPaths) -> io::Result<()> {
    if saved.as_ref() != Some(manifest) {
        manifest.save(&paths.manifest)?;
        *saved = Some(manifest.clone());
    }
    Ok(())
}
