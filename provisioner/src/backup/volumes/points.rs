//! Reads the restore points of a directory: each backup of a volume, whether or not a backup file names it.
//!
//! Nothing here changes a repository or a record.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Result, bail};
use daemon::timestamp::unix_seconds;
use serde::Serialize;
use tenant_api::PointSelector;

use super::condition::Condition;
use super::index;
use super::retention::Record;
use crate::backup::store::SnapshotStore;
use crate::model::catalog::{Catalog, Entry, VolumeBackup};
use crate::model::error::Error;

/// A claim's data at one time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct RestorePoint {
    /// `NAMESPACE/NAME`
    pub claim: String,
    /// `2026-12-24T10:15:00Z`
    pub time: String,
    /// The approximate size of the data.
    pub bytes: u64,
}

/// A restore point, with what it takes to choose and to read it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ListedPoint {
    pub claim: String,
    #[serde(flatten)]
    pub details: tenant_api::RestorePoint,
    #[serde(skip)]
    pub entry: Entry,
    /// The name and the bucket of its repository.
    #[serde(skip)]
    pub repository: Catalog,
}

/// The store did not return a snapshot.
#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
pub(crate) struct UnreadableBackup(anyhow::Error);

impl ListedPoint {
    /// Describes one of a catalog's entries.
    pub(crate) fn new(catalog: &Catalog, entry: &Entry) -> Self {
        let now = unix_seconds(SystemTime::now());
        let others = catalog.captured_with(entry);
        Self {
            claim: entry.source.claim.clone(),
            details: tenant_api::RestorePoint {
                time: entry.taken.clone(),
                bytes: entry.bytes,
                age_seconds: Some(now.saturating_sub(entry.taken_seconds())),
                captured_with: others.map(|other| other.source.claim.clone()).collect(),
                volume: entry.source.location.volume.clone(),
                ..tenant_api::RestorePoint::default()
            },
            entry: entry.clone(),
            repository: Catalog {
                repository: catalog.repository.clone(),
                s3: catalog.s3.clone(),
                volumes: Vec::new(),
            },
        }
    }
}

/// All restore points, by claim and then oldest first.
pub(crate) fn list(directory: &Path) -> Result<Vec<ListedPoint>> {
    describe(directory, index::records(directory)?)
}

fn describe(
    directory: &Path,
    records: impl Iterator<Item = Result<Record>>,
) -> Result<Vec<ListedPoint>> {
    let mut points = BTreeMap::new();
    for record in records {
        let record = record?;
        let catalog = &record.catalog;
        let condition = Condition::read(directory, &catalog.repository);
        for entry in &catalog.volumes {
            let key = (entry.source.claim.clone(), entry.taken.clone());
            let point = &mut points
                .entry(key)
                .or_insert_with(|| ListedPoint::new(catalog, entry))
                .details;
            point.undo |= record.is_undo();
            point.names.extend(record.name().map(str::to_owned));
            point.unreadable |= catalog
                .captured_with(entry)
                .chain([entry])
                .any(|it| condition.is_unreadable(it));
        }
    }
    Ok(points.into_values().collect())
}

/// A backup with the newest readable data that its directory has of each volume. It has no undo point.
pub(crate) fn newest(backup: VolumeBackup) -> Result<VolumeBackup> {
    let mut newest = None;
    for record in records(&backup)? {
        let record = record?;
        if record.is_undo() {
            continue;
        }
        let mut older = record.catalog;
        let catalog = newest.get_or_insert_with(|| Catalog {
            volumes: Vec::new(),
            ..older.clone()
        });
        if older.repository == catalog.repository {
            let unreadable = Condition::read(&backup.directory, &older.repository).unreadable;
            older.remove_lost(|id| !unreadable.contains(id));
            older
                .volumes
                .retain(|it| catalog.entry(&it.source).is_none());
            catalog.volumes.append(&mut older.volumes);
        }
    }
    Ok(match newest {
        Some(catalog) => VolumeBackup { catalog, ..backup },
        None => backup,
    })
}

/// Chooses a restore point for each claim. Only an exact time or a name selects one that was taken after `requested`.
pub(crate) fn select(
    backup: &VolumeBackup,
    claims: &[&str],
    selector: &PointSelector,
    requested: Option<u64>,
) -> Result<Vec<ListedPoint>> {
    let mut points = describe(&backup.directory, records(backup)?)?;
    points.retain(|point| {
        selector.identifies(&point.details)
            || requested.is_none_or(|time| point.entry.taken_seconds() <= time)
    });
    let mut selected = Vec::new();
    for claim in claims {
        let mut own = points.iter().filter(|point| point.claim == *claim);
        let Some(chosen) = selector.select(own.clone().map(|point| &point.details)) else {
            bail!(Error::Invalid(format!(
                "{}: list the restore points",
                selector.not_found(claim)
            )));
        };
        selected.extend(own.find(|point| point.details == *chosen).cloned());
    }
    Ok(selected)
}

/// Reads one of an entry's snapshots for a restore. If the store fails, the next backup checks the repository.
pub(crate) fn read(
    store: &dyn SnapshotStore,
    backup: &VolumeBackup,
    entry: &Entry,
    snapshot: &str,
    mut consume: impl FnMut(&mut dyn Read) -> Result<()>,
) -> Result<()> {
    let mut has_consumer_failed = false;
    let result = store.read_part(entry, snapshot, &mut |input| {
        consume(input).inspect_err(|_| has_consumer_failed = true)
    });
    match result {
        Err(error) if !has_consumer_failed => {
            suspect(backup);
            Err(UnreadableBackup(error).into())
        }
        result => result,
    }
}

/// Makes the next backup check all data, because some could not be read.
pub(crate) fn suspect(backup: &VolumeBackup) {
    // The directory may be a read-only copy, to which no backup is added.
    let _ = std::fs::write(backup.directory.join("backups").join(index::SUSPECT), "");
}

/// How many records were added in the last day.
pub(crate) fn count_of_last_day(directory: &Path, now: u64) -> Result<usize> {
    index::records(directory)?
        .map(|record| Ok(usize::from(record?.is_of_last_day(now))))
        .sum()
}

/// The highest generation that a backup's repository has reached.
pub(crate) fn last_generation(backup: &VolumeBackup) -> u32 {
    let current = Condition::read(&backup.directory, &backup.catalog.repository).generation;
    backup
        .catalog
        .volumes
        .iter()
        .map(|entry| entry.generation)
        .fold(current, u32::max)
}

/// The records that a backup's password opens, newest first. Each master's directory has a repository of its own.
fn records(backup: &VolumeBackup) -> Result<impl Iterator<Item = Result<Record>> + use<>> {
    let own = [false, true]
        .map(|is_remote| index::repository_name(&backup.directory, &backup.password, is_remote));
    let mut names = Vec::from_iter(own.into_iter().flatten());
    names.push(backup.catalog.repository.clone());
    let is_readable = move |record: &Record| names.contains(&record.catalog.repository);
    Ok(index::records(&backup.directory)?
        .filter(move |record| record.as_ref().map_or(true, &is_readable)))
}
