//! Turns a restore point into a temporary backup file, so that a restore treats both alike.
//!
//! The file is encrypted to the restore's own key. It has the point's snapshot of etcd and its keys, and the cluster file and the
//! repository's password of the backup that was given. Nobody has opened that snapshot yet, so it is verified before it is chosen.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use tempfile::TempDir;
use tenant_api::PointSelector;

use crate::backup::archive::{self, Backup, Manifest};
use crate::backup::restic::Restic;
use crate::backup::trial::{self, Trial};
use crate::execution::restore;
use crate::host::environment::Environment;
use crate::model::error::Error;
use crate::model::stack::{numbers, steps};
use crate::model::target::Target;
use crate::operations::RestoreOptions;
use crate::planning::survey::Wanted;
use crate::volumes::backup::cluster_points::{self, ClusterPoint};
use crate::volumes::backup::points;
use crate::volumes::model::catalog::{Catalog, VolumeBackup, parse_time};

/// A backup file that is deleted on drop.
pub(crate) struct PointFile {
    _directory: TempDir,
    path: PathBuf,
    /// Where the data of its volumes is.
    volume_directory: PathBuf,
}

/// A restore whose backup file has the password of restore points.
struct Converter<'a> {
    wanted: &'a Wanted,
    options: &'a RestoreOptions<'a>,
    environment: &'a Environment<'a>,
    backup: Backup,
    volumes: VolumeBackup,
}

impl PointFile {
    /// For [`RestoreOptions::uses_newest_points`]: the newest usable objects that fit the release. `None` if the backup file has those.
    pub(crate) fn newest(
        wanted: &Wanted,
        options: &RestoreOptions<'_>,
        environment: &Environment<'_>,
    ) -> Result<Option<Self>, Error> {
        if !options.uses_newest_points {
            return Ok(None);
        }
        match Converter::open(wanted, options, environment)? {
            Some(converter) => converter.newest(),
            None => Ok(None),
        }
    }

    /// The objects and the volumes of one restore point.
    pub(crate) fn chosen(
        wanted: &Wanted,
        options: &RestoreOptions<'_>,
        selector: &PointSelector,
        environment: &Environment<'_>,
    ) -> Result<Self, Error> {
        let converter = Converter::open(wanted, options, environment)?.ok_or_else(|| {
            Error::Invalid(format!(
                "{} lacks the password of the restore points: use a newer backup",
                options.backup.display()
            ))
        })?;
        let mut all = cluster_points::of(&converter.volumes)?;
        all.retain(|point| !point.objects.is_inherited);
        let selected = selector.select(all.iter().map(|point| &point.details));
        let point = all.iter().find(|point| Some(&point.details) == selected);
        let point = point.ok_or_else(|| {
            Error::Invalid(format!(
                "{}: list the restore points",
                selector.not_found("the cluster's objects")
            ))
        })?;
        let file = point
            .catalog()
            .and_then(|catalog| converter.convert(point, catalog));
        environment.cancel.check()?;
        Ok(file.with_context(|| {
            format!(
                "the restore point of {} is unusable, and nothing was changed: choose another one",
                point.details.time
            )
        })?)
    }

    /// A copy of a backup file that was written before the cluster had a repository, with that repository.
    pub(crate) fn with_volumes(
        options: &RestoreOptions<'_>,
        volumes: VolumeBackup,
    ) -> Result<Self> {
        archive::read(options.backup, options.identity, |backup, snapshot| {
            Self::write(options.identity, backup.clone(), volumes, snapshot)
        })
    }

    /// The options that restore this file.
    pub(crate) fn options<'a>(&'a self, options: &RestoreOptions<'a>) -> RestoreOptions<'a> {
        RestoreOptions {
            backup: &self.path,
            volume_directory: Some(&self.volume_directory),
            ..options.clone()
        }
    }

    fn write(
        identity: &Path,
        mut backup: Backup,
        volumes: VolumeBackup,
        snapshot: &mut dyn io::Read,
    ) -> Result<Self> {
        let directory = trial::private_directory()?;
        let path = directory.path().join("restore-point.backup");
        let volume_directory = volumes.directory.clone();
        backup.volumes = Some(volumes);
        let output = io::BufWriter::new(std::fs::File::create(&path)?);
        archive::write(
            output,
            &archive::recipients_of(identity)?,
            &backup,
            snapshot,
        )?;
        Ok(Self {
            _directory: directory,
            path,
            volume_directory,
        })
    }
}

impl<'a> Converter<'a> {
    fn open(
        wanted: &'a Wanted,
        options: &'a RestoreOptions<'a>,
        environment: &'a Environment<'a>,
    ) -> Result<Option<Self>, Error> {
        let (file, identity) = (options.backup, options.identity);
        let backup = archive::read(file, identity, |backup, _| Ok(backup.clone()));
        let mut backup = backup.map_err(Error::invalid)?;
        let directory = options.volume_directory.map_or_else(
            || VolumeBackup::directory_beside(file, &backup.manifest.cluster),
            Path::to_owned,
        );
        Ok(backup.volumes.take().map(|volumes| Self {
            wanted,
            options,
            environment,
            backup,
            volumes: VolumeBackup {
                directory,
                ..volumes
            },
        }))
    }

    fn newest(&self) -> Result<Option<PointFile>, Error> {
        let mut newer = newer_points(cluster_points::of(&self.volumes)?, &self.backup.manifest);
        let minor = self.wanted.spec.version.minor;
        if let Some(point) = newer.first().filter(|it| !fits(it, minor)) {
            let cause = format!(
                "Kubernetes 1.{minor} cannot run on those of {}",
                point.objects.kubernetes
            );
            self.warn(point, &cause);
        }
        newer.retain(|point| fits(point, minor));
        for point in attempts(&newer) {
            let error = match self.convert(point, self.volumes.catalog.clone()) {
                Ok(file) => return Ok(Some(file)),
                Err(error) => error,
            };
            self.environment.cancel.check()?;
            // An outage is no reason to go back in time.
            if point.repository.s3.is_some() {
                let restic = self.restic(point)?;
                let store = restic.as_store().generation(point.objects.generation);
                store.snapshots().context("nothing was changed")?;
            }
            self.warn(point, &format!("{error:#}"));
        }
        if !newer.is_empty() {
            // If this fails too, the fault is this machine's.
            self.verify(self.options.backup)
                .context("no backup passes verification, and nothing was changed")?;
        }
        Ok(None)
    }

    fn convert(&self, point: &ClusterPoint, catalog: Catalog) -> Result<PointFile> {
        let (objects, restic) = (&point.objects, self.restic(point)?);
        let mut file = None;
        let store = restic.as_store();
        points::read(store, &self.volumes, objects, &objects.snapshot, |input| {
            let written = archive::read_unencrypted(&mut *input, |saved, snapshot| {
                let mut backup = saved.clone();
                // Several restore points may share one snapshot.
                backup.manifest.taken.clone_from(&objects.taken);
                backup.cluster.clone_from(&self.backup.cluster);
                let volumes = VolumeBackup {
                    catalog: catalog.clone(),
                    ..self.volumes.clone()
                };
                PointFile::write(self.options.identity, backup, volumes, snapshot)
            });
            file = Some(written?);
            Ok(io::copy(input, &mut io::sink()).map(drop)?)
        })?;
        let file = file.context("the repository has returned no snapshot")?;
        self.verify(&file.path)?;
        Ok(file)
    }

    /// A tenant may have crafted the snapshot of an ordered cluster, so that is always tried in a sandbox.
    fn verify(&self, file: &Path) -> Result<()> {
        let identity = self.options.identity;
        restore::check(file, identity, &self.wanted.spec.name)?;
        let trial = Trial {
            requires_sandbox: matches!(self.environment.target, Target::Ordered(_)),
            cancel: self.environment.cancel.clone(),
        };
        if trial.requires_sandbox || !self.options.skip_verify {
            trial.run(file, identity, &self.wanted.bundle)?;
        }
        Ok(())
    }

    fn restic(&self, point: &ClusterPoint) -> Result<Restic> {
        let backup = VolumeBackup {
            catalog: point.repository.clone(),
            ..self.volumes.clone()
        };
        let Wanted { spec, bundle, .. } = self.wanted;
        Restic::new(&backup, spec, Some(bundle), &self.environment.cancel)
    }

    fn warn(&self, point: &ClusterPoint, cause: &str) {
        let taken = &point.objects.taken;
        tracing::warn!(
            cluster = self.wanted.spec.name,
            taken,
            cause,
            "the objects of a restore point are unusable"
        );
        self.environment.notice(&format!(
            "warning: the objects as of {taken} are unusable, so older ones are restored: {cause}"
        ));
    }
}

/// One point for each snapshot that is newer than a backup file, newest first. `points`: oldest first. Pure.
fn newer_points(mut points: Vec<ClusterPoint>, file: &Manifest) -> Vec<ClusterPoint> {
    // The time of a restore point is rounded up.
    let since = parse_time(&file.taken).map(|time| time + 1);
    points.retain(|point| parse_time(&point.objects.taken) > since);
    points.reverse();
    points.dedup_by(|a, b| a.objects.snapshot == b.objects.snapshot);
    points
}

fn fits(point: &ClusterPoint, minor: u16) -> bool {
    numbers(&point.objects.kubernetes)
        .is_some_and(|taken| steps::kubernetes(taken.minor, minor).is_none())
}

/// The newest three, and then ever older ones: each attempt may take minutes, and a tenant can spoil every snapshot. Pure.
fn attempts<T>(newest_first: &[T]) -> impl Iterator<Item = &T> {
    let positions = newest_first.iter().enumerate();
    positions
        .filter(|(position, _)| *position == 0 || position.is_power_of_two())
        .map(|(_, it)| it)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_of_spoiled_snapshots_costs_eight_attempts() {
        let day = Vec::from_iter(0..96);
        let tried = Vec::from_iter(attempts(&day).copied());
        assert_eq!(tried, [0, 1, 2, 4, 8, 16, 32, 64]);
    }
}
