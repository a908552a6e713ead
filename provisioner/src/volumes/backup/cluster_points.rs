//! Reads the restore points that have the cluster's objects.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::Deserialize;

use super::condition::Condition;
use super::points::readable_records;
use super::record::{self, Record};
use crate::volumes::model::catalog::{Catalog, Objects, VolumeBackup};

/// The cluster's objects and its volumes at one moment.
#[derive(Clone, Debug)]
pub(crate) struct ClusterPoint {
    /// Its time is that of the last thing that was captured, and its size that of the objects.
    pub details: tenant_api::RestorePoint,
    pub objects: Objects,
    /// The name and the bucket of its repository.
    pub repository: Catalog,
    file: PathBuf,
    /// Whether its record has all volumes.
    is_complete: bool,
}

#[derive(Deserialize)]
struct Taken {
    taken: String,
}

impl ClusterPoint {
    /// Reads the entries of its volumes.
    pub(crate) fn catalog(&self) -> Result<Catalog> {
        Ok(record::load(&self.file)?.into_catalog())
    }
}

/// Those whose objects are of their own moment, oldest first.
pub(crate) fn list(directory: &Path) -> Result<Vec<ClusterPoint>> {
    let mut points = describe(directory, record::all(directory)?)?;
    points.retain(|point| !point.objects.is_inherited);
    Ok(points)
}

/// Those that a backup's password opens, oldest first. Some may have inherited their objects.
pub(crate) fn of(backup: &VolumeBackup) -> Result<Vec<ClusterPoint>> {
    describe(&backup.directory, readable_records(backup)?)
}

fn describe(
    directory: &Path,
    records: impl Iterator<Item = Result<Record<Taken>>>,
) -> Result<Vec<ClusterPoint>> {
    let mut points = BTreeMap::<String, ClusterPoint>::new();
    for record in records {
        let record = record?;
        let Some(objects) = &record.objects else {
            continue;
        };
        let times = record.volumes.iter().map(|it| &it.taken);
        let time = times.fold(&objects.taken, Ord::max);
        if points.get(time).is_some_and(|newer| newer.is_complete) {
            continue;
        }
        // A name is a newer record of the same snapshots, which may lack volumes.
        let named = points.remove(time).map(|it| it.details.names);
        let mut names = named.unwrap_or_default();
        names.extend(record.name().map(str::to_owned));
        let point = ClusterPoint {
            details: tenant_api::RestorePoint {
                time: time.clone(),
                bytes: objects.bytes,
                names,
                unreadable: Condition::read(directory, &record.repository).is_unreadable(objects),
                ..tenant_api::RestorePoint::default()
            },
            objects: objects.clone(),
            repository: record.identity(),
            file: record.file.clone(),
            is_complete: record.is_complete(),
        };
        points.insert(time.clone(), point);
    }
    Ok(points.into_values().collect())
}
