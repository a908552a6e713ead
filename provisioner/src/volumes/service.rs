//! The broker's backups, and what its tenants ask of their volumes.

pub(crate) mod superseded;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use broker::driver::{
    BackupReport, BackupRules, Context, RestorePoint, Target, VolumeChange, VolumeResult,
};
use broker::model::failure::{Failure, FailureKind};
use broker::model::record::VolumeRequest;
use daemon::timestamp::unix_seconds;
use tenant_api::PointSelector;

use crate::operations::backup::{
    self, BackupOptions, Destination, Recipients, Retention, SharedQuota, VolumeBackup,
    VolumeOptions, VolumeOutcome, VolumesOutcome,
};
use crate::operations::{
    self, ClaimRestore, ClaimRestoreOptions, Environment, Error, PointFile, RestoreOptions,
    VolumeTarget, Wanted,
};
use crate::service::session::Session;
use crate::service::{Provisioner, millis, wanted};
use crate::volumes::backup::{names, points};
use crate::volumes::phases::transfer::replace::UndoPolicy;

/// The restore points that a tenant can add to one cluster in a day, besides the scheduled ones.
const MAX_REQUESTED_POINTS: u64 = 200;

impl Provisioner {
    /// The volumes in the cluster's newest backup. One that cannot be read has none, so their worker is held.
    pub(crate) fn backed_up_volumes(&self, target: &Target) -> Option<VolumeBackup> {
        let in_file = backup::volumes_of(target.backup.as_ref()?, &self.config.backups.key, None);
        in_file.ok()?.or_else(|| self.points_without_file(target))
    }

    /// The restore points that were taken before any backup file had their password.
    fn points_without_file(&self, target: &Target) -> Option<VolumeBackup> {
        let passwords = Vec::from_iter(self.key.volume_passwords(&target.name));
        points::open_with(&self.volume_directory(&target.name), &passwords)
    }

    /// A copy of a restore's backup file with the password of the newer restore points, if that file lacks it.
    pub(crate) fn file_with_password(
        &self,
        target: &Target,
        options: &RestoreOptions<'_>,
    ) -> Result<Option<PointFile>, Error> {
        if !options.uses_newest_points
            || backup::volumes_of(options.backup, options.identity, None)?.is_some()
        {
            return Ok(None);
        }
        let volumes = self.points_without_file(target);
        Ok(volumes
            .map(|it| PointFile::with_volumes(options, it))
            .transpose()?)
    }

    /// The same, with their newest restore points.
    pub(crate) fn newest_volumes(&self, target: &Target) -> Option<VolumeBackup> {
        points::newest_of_current(self.backed_up_volumes(target)?).ok()
    }

    pub(crate) fn back_up(
        &self,
        target: &Target,
        file: Option<&Path>,
        rules: &BackupRules,
        context: &dyn Context,
    ) -> Result<BackupReport, Failure> {
        let wanted = wanted(target)?;
        if file.is_none() && !rules.is_only_snapshots && !target.is_being_deleted {
            self.check_daily_limit(target, MAX_REQUESTED_POINTS)?;
        }
        // `file` moves into the cluster's directory once it is verified.
        let retention =
            Retention::WithFile(file.and_then(Path::file_name).unwrap_or_default().into());
        let options = VolumeOptions {
            directory: Some((self.volume_directory(&target.name), retention)),
            bundle: None,
            // On a single host the tenant controls the password in etcd, and each new one would start another repository.
            previous: self
                .backed_up_volumes(target)
                .or_else(|| Some(VolumeBackup::unused(self.key.volume_password(&target.name)))),
            is_final: target.is_being_deleted,
            shared_quota: Some(shared_quota(rules)),
            keeps_all: rules.keeps_all,
            is_only_snapshots: rules.is_only_snapshots,
        };
        let (outcome, unsaved) = Session::open(self, target, context)?.run(|environment| {
            let result = match file {
                Some(file) => {
                    self.write_backup(target, &wanted, file, options, environment, context)
                }
                None => backup::create_point(&wanted.spec, options, environment),
            };
            // If this fails too, a repair starts kubelet.
            if result.is_err()
                && target.is_being_deleted
                && let Err(error) = backup::start_pods(&wanted.spec, environment)
            {
                tracing::warn!(cluster = target.name, %error, "cannot start the pods again");
            }
            let (outcome, mut unsaved) = (result?, BTreeMap::new());
            if target.is_being_deleted && file.is_none() {
                unsaved = superseded::lacking_from(&outcome, &wanted.spec, environment)?;
            }
            Ok((outcome, unsaved))
        })?;
        for error in outcome.failures() {
            tracing::warn!(cluster = target.name, error, "a backup is incomplete");
        }
        Ok(report(outcome, unsaved))
    }

    fn write_backup(
        &self,
        target: &Target,
        wanted: &Wanted,
        file: &Path,
        volumes: VolumeOptions,
        environment: &Environment<'_>,
        context: &dyn Context,
    ) -> Result<VolumesOutcome, Error> {
        let options = BackupOptions {
            spec_text: &target.file,
            recipients: &Recipients::parse(&self.key.recipients(), "backups.key")?,
            destination: Destination::File(file),
            pre_change: false,
            volumes,
        };
        let created = backup::create(&wanted.spec, options, environment)?;
        context.progress("verifying it");
        backup::verify_untrusted(
            file,
            &self.config.backups.key,
            &wanted.bundle,
            &environment.cancel,
        )?;
        Ok(created.volumes)
    }

    pub(crate) fn fulfil(
        &self,
        target: &Target,
        VolumeChange {
            request,
            requested,
            rules,
        }: &VolumeChange<'_>,
        context: &dyn Context,
    ) -> Result<Vec<String>, Failure> {
        let wanted = wanted(target)?;
        let directory = self.volume_directory(&target.name);
        let requested = requested / 1000;
        if request.takes_undo_point() {
            // A tenant that has used up its backups can still restore.
            self.check_daily_limit(target, 2 * MAX_REQUESTED_POINTS)?;
        }
        let change = |environment: &Environment<'_>| match request {
            VolumeRequest::BackUp => Ok(Vec::new()),
            VolumeRequest::BackUpAs(name) => {
                names::add(&directory, name, requested, unix_seconds(SystemTime::now()))?;
                Ok(Vec::new())
            }
            VolumeRequest::DeletePoint(name) => {
                names::delete(&directory, name)?;
                Ok(Vec::new())
            }
            VolumeRequest::Convert(claim) => {
                operations::move_volume(&wanted, claim, VolumeTarget::Converted, environment)
                    .map(|()| Vec::new())
            }
            VolumeRequest::Restore {
                claims,
                time,
                point,
                is_partial,
                is_without_undo,
            } => {
                let backup = self.backed_up_volumes(target);
                let backup = backup.ok_or_else(|| {
                    Error::Invalid("the cluster has no restore points yet".to_owned())
                })?;
                let claims = claims.iter().cloned().map(|it| ClaimRestore {
                    claim: it.claim,
                    new_name: it.new_name,
                });
                let named = point.clone().map(PointSelector::Named);
                let options = ClaimRestoreOptions {
                    point: named
                        .or(time.clone().map(PointSelector::At))
                        .or(Some(PointSelector::Newest)),
                    is_partial: *is_partial,
                    undo: UndoPolicy {
                        is_waived: *is_without_undo,
                        shared_quota: Some(shared_quota(rules)),
                    },
                    requested: Some(requested),
                };
                operations::restore_claims_with(
                    &wanted,
                    &backup,
                    &Vec::from_iter(claims),
                    &options,
                    environment,
                )
            }
        };
        Session::open(self, target, context)?.run_for_tenant(change)
    }

    pub(crate) fn list_points(&self, cluster: &str) -> Result<Vec<RestorePoint>, Failure> {
        let points = points::list(&self.volume_directory(cluster));
        let points = points.map_err(|it| Failure::new(FailureKind::Step, it.to_string()))?;
        Ok(points
            .into_iter()
            .map(|it| RestorePoint {
                claim: it.claim,
                details: it.details,
            })
            .collect())
    }

    /// Restore points stay for a day however many there are, so their number is bounded where a tenant requests them.
    fn check_daily_limit(&self, target: &Target, limit: u64) -> Result<(), Failure> {
        let config = &self.config.backups;
        let per_day = |every: Duration| 86_400_u64.checked_div(every.as_secs()).unwrap_or_default();
        let count = points::count_of_last_day(
            &self.volume_directory(&target.name),
            unix_seconds(SystemTime::now()),
        );
        let count = count.map_err(|error| Failure::new(FailureKind::Step, format!("{error:#}")))?;
        if count as u64 >= limit + per_day(config.volumes_every) + per_day(config.every) {
            let message = format!(
                "{limit} restore points were requested within a day, which is the limit: try again later"
            );
            return Err(Failure::new(FailureKind::Rejected, message));
        }
        Ok(())
    }

    pub(crate) fn volume_directory(&self, cluster: &str) -> PathBuf {
        VolumeBackup::directory_in(&self.config.backups.directory.join(cluster), cluster)
    }
}

pub(crate) fn shared_quota(rules: &BackupRules) -> SharedQuota {
    SharedQuota {
        bytes: rules.quota_bytes,
        used_elsewhere: rules.used_elsewhere,
        needed_elsewhere: rules.needed_elsewhere,
    }
}

fn report(outcome: VolumesOutcome, unsaved: BTreeMap<String, Vec<String>>) -> BackupReport {
    let result = |it: &VolumeOutcome| VolumeResult {
        claim: it.claim.clone(),
        taken: it.taken.as_deref().and_then(millis),
        is_frequent: it.is_frequent,
        is_skipped: it.result.is_none(),
        failure: it.failure().map(|it| [it.to_string(), it.for_tenant()]),
    };
    BackupReport {
        volumes: outcome.volumes.iter().map(result).collect(),
        bytes: outcome.stored_bytes.map(|it| [it, outcome.needed_bytes]),
        expired_files: outcome
            .expired_files
            .iter()
            .map(|it| it.display().to_string())
            .collect(),
        was_repaired: outcome.was_repaired,
        unsaved,
    }
}
