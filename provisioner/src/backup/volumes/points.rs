//! Reads the restore points of a directory: each backup of a volume, whether or not a backup file names it.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;
use serde::Serialize;

use super::index::{self, Index};
use super::repository::{Check, Repository};
use crate::backup::restic::Restic;
use crate::model::catalog::{Catalog, VolumeBackup};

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

/// All restore points, by claim and then oldest first.
pub(crate) fn list(directory: &Path) -> Result<Vec<RestorePoint>> {
    let mut points = BTreeSet::new();
    for record in index::records(directory)? {
        points.extend(record?.catalog.volumes.into_iter().map(|it| RestorePoint {
            claim: it.source.claim,
            time: it.taken,
            bytes: it.bytes,
        }));
    }
    Ok(points.into_iter().collect())
}

/// A backup with the newest data that its directory has of each volume. A repair may have taken some from the newest record.
pub(crate) fn newest(backup: VolumeBackup) -> Result<VolumeBackup> {
    let mut catalogs = catalogs(&backup)?;
    let Some(mut catalog) = catalogs.next().transpose()? else {
        return Ok(backup);
    };
    for older in catalogs {
        let mut older = older?;
        if older.repository == catalog.repository {
            older
                .volumes
                .retain(|it| catalog.entry(&it.source).is_none());
            catalog.volumes.append(&mut older.volumes);
        }
    }
    Ok(VolumeBackup { catalog, ..backup })
}

/// The newest record in which all these claims were backed up at or before a time, or the start of one.
pub(crate) fn find(
    backup: &VolumeBackup,
    claims: &[&str],
    time: &str,
) -> Result<Option<VolumeBackup>> {
    for catalog in catalogs(backup)? {
        let catalog = catalog?;
        let has = |claim: &&str| {
            catalog
                .volumes
                .iter()
                .any(|it| it.source.claim == *claim && it.is_taken_by(time))
        };
        if claims.iter().all(has) {
            return Ok(Some(VolumeBackup {
                catalog,
                ..backup.clone()
            }));
        }
    }
    Ok(None)
}

/// Makes the next backup check all data, because some could not be read.
pub(crate) fn suspect(backup: &VolumeBackup) {
    // The directory may be a read-only copy, to which no backup is added.
    let _ = std::fs::write(backup.directory.join("backups").join(index::SUSPECT), "");
}

/// Checks all data after a failed read, and removes the restore points that are damaged. Returns whether there were any.
///
/// A failed read alone proves no damage, and an older point would lose writes.
pub(crate) fn repair(backup: &VolumeBackup, restic: Restic) -> Result<bool> {
    suspect(backup);
    let (index, catalog) = (Index::open(&backup.directory, false)?, &backup.catalog);
    // A copy of the directory lacks the newer records of a bucket, whose data it would delete.
    if index.repository(&backup.password, catalog.s3.is_some())? != catalog.repository {
        return Ok(false);
    }
    let identity = Catalog {
        volumes: Vec::new(),
        ..catalog.clone()
    };
    let repository = Repository::open(restic, index, identity, Check::AllData, false)?;
    repository.close()?;
    repository.index.set_repaired(repository.was_repaired)?;
    Ok(repository.was_repaired)
}

/// The catalogs that a backup's password opens, newest first. Each master's directory has a repository of its own.
fn catalogs(backup: &VolumeBackup) -> Result<impl Iterator<Item = Result<Catalog>> + use<>> {
    let names = [
        Some(backup.catalog.repository.clone()),
        index::local_repository(&backup.directory, &backup.password),
    ];
    let is_readable = move |it: &Catalog| names.iter().flatten().any(|name| *name == it.repository);
    let catalogs = index::records(&backup.directory)?.map(|it| Ok(it?.catalog));
    Ok(catalogs.filter(move |it| it.as_ref().map_or(true, &is_readable)))
}
