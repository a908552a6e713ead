//! Replaces the data of volumes with that of a backup, after an undo point has been taken.
//!
//! Each PersistentVolume is switched by its own request. A pod's volumes are all marked before the first switch, and only its switch
//! removes a volume's mark, so the pod never starts with a part of them restored.

use agent::storage::jobs::Job;
use agent::storage::volume::{HELD, HELD_FOR_SWITCH, Volume};
use anyhow::Result;
use deletion::{CopyLocation, Reason};
use serde_json::json;

use super::copy::{Staged, import_directory, location, stage_all};
use super::pods::{Stop, TIMEOUT, delete_pods, patch, resume, stop_pods, users};
use super::{announce, commit, restored, supersede};
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::kube::Pod;
use crate::model::target::Target;
use crate::volumes::backup::undo::{self, Replacement, UndoFailure};
use crate::volumes::backup::{Retention, Run, SharedQuota, VolumeFailure, VolumeOptions};
use crate::volumes::model::catalog::{Entry, Source, VolumeBackup};
use crate::volumes::model::placement::{Origin, Transfer};

/// What happens to the data that a restore replaces.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UndoPolicy {
    /// Whether the owner has given that data up.
    pub is_waived: bool,
    /// A quota besides the cluster's own.
    pub shared_quota: Option<SharedQuota>,
}

/// One pod's volumes during their restore.
struct GroupRestore<'a> {
    site: &'a Site<'a>,
    group: &'a [Transfer],
    staged: Vec<Staged<'a>>,
    /// Whether a PersistentVolume may name a staged copy.
    is_committing: bool,
}

/// Replaces the data of volumes, and restarts their pods. Returns the entries of the undo point.
pub(crate) fn restore(
    site: &Site<'_>,
    group: &[Transfer],
    policy: UndoPolicy,
) -> Result<Vec<Entry>> {
    let backup = group.iter().find_map(|transfer| match &transfer.from {
        Origin::Backup(backup, _) => Some(&**backup),
        _ => None,
    });
    let run = undo_run(site, backup, policy);
    let mut restore = GroupRestore {
        site,
        group,
        staged: Vec::new(),
        is_committing: false,
    };
    let open = (!policy.is_waived).then_some(|| run.undo_writer());
    undo::replace(&mut restore, open).map_err(|error| match error.downcast_ref() {
        Some(UndoFailure(failure)) => refusal(site, &group[0].volume, failure).into(),
        None => error,
    })
}

/// Replaces the files of a static volume on its own worker, and restarts its pods. Returns the entries of the undo point.
///
/// Nothing keeps pods away from a static volume. Their writes after the undo point stay on the worker for a day.
pub(crate) fn restore_directory(
    site: &Site<'_>,
    volume: &Volume,
    backup: &VolumeBackup,
    entry: &Entry,
    policy: UndoPolicy,
) -> Result<Vec<Entry>> {
    let mut undo = Vec::new();
    if !policy.is_waived && site.inventory(&volume.node)?.has(&volume.location) {
        let run = undo_run(site, Some(backup), policy);
        let writer = run.undo_writer().map_err(VolumeFailure::from);
        let saved = writer.and_then(|writer| writer.finish(&[Source::of(volume)]));
        undo = saved.map_err(|failure| refusal(site, volume, &failure))?;
    }
    import_directory(site, &volume.node, &volume.location, backup, entry)?;
    supersede(site, volume, backup, entry);
    delete_pods(site, volume)?;
    let terminating = || {
        Ok(users(site, volume)?
            .iter()
            .filter(|it| it.is_terminating)
            .map(Pod::full_name)
            .collect())
    };
    site.poll(&volume.node, "the pods to stop", TIMEOUT)
        .require(terminating)?;
    patch(
        site,
        volume.name(),
        &json!({"metadata": {"annotations": restored(entry)}}),
    )?;
    announce(site, volume, entry);
    Ok(undo)
}

impl Replacement for GroupRestore<'_> {
    fn stage(&mut self) -> Result<()> {
        self.staged = stage_all(self.site, self.group, &[])?;
        Ok(())
    }

    fn replaced(&self) -> Result<Vec<Source>> {
        let mut sources = Vec::new();
        // The interrupted attempt has taken the undo point. Another would mix restored and replaced data.
        if self.group.iter().any(|it| it.volume.awaits_switch()) {
            self.site.environment.notice("An interrupted restore has taken the undo point already: see the list of restore points.");
            return Ok(sources);
        }
        for Transfer { volume, from, .. } in self.group {
            let is_in_cluster = self
                .site
                .spec
                .hosts()
                .any(|(_, host)| host.name == volume.node);
            if matches!(from, Origin::Backup(..))
                && is_in_cluster
                && self.site.inventory(&volume.node)?.has(&volume.location)
            {
                sources.push(Source::of(volume));
            }
        }
        Ok(sources)
    }

    fn stop_pods(&mut self) -> Result<()> {
        stop_pods(self.site, self.group, Stop::Delete)
    }

    fn commit(&mut self, reason: Option<Reason>) -> Result<()> {
        if self.group.len() > 1 {
            let mark = json!({"metadata": {"annotations": {HELD: HELD_FOR_SWITCH}}});
            let mut images = self.group.iter().filter(|it| it.volume.copy().is_some());
            images.try_for_each(|it| patch(self.site, it.volume.name(), &mark))?;
        }
        self.is_committing = true;
        commit(self.site, &self.staged, reason)
    }

    fn resume(&mut self) -> Result<()> {
        if !self.is_committing || self.group.len() == 1 {
            resume(self.site, self.group)?;
        }
        for Staged { transfer, copy, .. } in &self.staged {
            if !self.is_committing && matches!(transfer.from, Origin::Backup(..)) {
                let job = Job::DeleteCopy(
                    location(&transfer.volume, *copy),
                    Reason::VerifiedCopy(CopyLocation::Original),
                );
                // The controller deletes it later if this fails.
                let _ = self.site.storage::<()>(&transfer.to, &job);
            }
        }
        Ok(())
    }
}

/// The undo point goes to the directory of the backup that is restored, and lets nothing there expire.
fn undo_run<'a>(site: &'a Site<'a>, backup: Option<&VolumeBackup>, policy: UndoPolicy) -> Run<'a> {
    let mut previous = backup.cloned();
    // An operator's directory may be a copy, which must not write to the original's repository in the bucket.
    if let Some(previous) = previous.as_mut().filter(|_| !is_ordered(site)) {
        previous.catalog.s3 = None;
    }
    let options = VolumeOptions {
        directory: backup.map(|backup| (backup.directory.clone(), Retention::Point)),
        previous,
        shared_quota: policy.shared_quota,
        keeps_all: true,
        ..VolumeOptions::default()
    };
    Run::new(site, None, options, false)
}

fn refusal(site: &Site<'_>, volume: &Volume, failure: &VolumeFailure) -> Error {
    if let Err(cancelled) = site.environment.cancel.check() {
        return cancelled;
    }
    let mut cause = failure.to_string();
    if is_ordered(site) {
        tracing::warn!(
            cluster = site.spec.name,
            error = cause,
            "an undo point failed"
        );
        site.environment.notice(&cause);
        cause = failure.for_tenant();
    }
    without_undo_advice(site, &volume.claim(), &cause)
}

/// The error for a restore that could not be undone.
pub(crate) fn without_undo_advice(site: &Site<'_>, claim: &str, cause: &str) -> Error {
    let parameter = if is_ordered(site) {
        " (the parameter without_undo)"
    } else {
        ""
    };
    Error::Invalid(format!(
        "{claim} was not restored, because its current data cannot be kept in an undo point ({cause}): restore it as a new claim, or give that data up with --without-undo{parameter}"
    ))
}

fn is_ordered(site: &Site<'_>) -> bool {
    matches!(site.environment.target, Target::Ordered(_))
}
