//! One attempt at a cluster's create, update or delete.

use super::session::Session;
use super::{attempt, backup, cancelled, converge, hosts, volumes};
use crate::decisions::gate::{self, Asset};
use crate::decisions::schedule::{self, NextTry, Task};
use crate::decisions::unsaved;
use crate::model::clock;
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Cluster, Drift, OperationKind, Phase, SkipBackup, SlotState, Subject};
use crate::model::situation::Situation;

pub(super) fn run(session: &Session<'_>) -> Result<(), Failure> {
    let result = attempt(session.job, || match session.cluster().operation.kind {
        _ if session.cluster().operation.cancelled_by.is_some() => Err(cancelled()),
        OperationKind::Create => create(session),
        OperationKind::Update if session.job.task == Task::Volumes => {
            volumes::run(session)?;
            session.update(|it| it.operation.succeed()).map(drop)
        }
        OperationKind::Update => update(session),
        _ => delete(session),
    });
    if session.job.task == Task::Volumes {
        // It is only shown while the job runs.
        let _ = session.update(|it| it.volumes.progress = None);
    }
    let Err(failure) = &result else {
        return result;
    };
    // A job that a request has stopped may not have read that request. Then the next job gives the update up.
    if failure.kind != FailureKind::Cancelled || session.cluster().operation.cancelled_by.is_some()
    {
        let at = session.at();
        let cluster = session.update(|it| record_failure(it, failure, &at))?;
        // No regular check runs during an update, and the attempts can take long.
        if cluster.has_cancellable_update() && !session.job.is_cancelled() {
            session.check()?;
        }
    }
    result
}

fn record_failure(cluster: &mut Cluster, failure: &Failure, at: &Situation<'_>) {
    cluster.operation.note_lock(failure, at.now);
    let retry_in = match schedule::next_try(cluster, failure, at) {
        NextTry::Wait(delay) => {
            (cluster.operation.not_before, cluster.progress) = (clock::after(at.now, delay), None);
            return;
        }
        NextTry::Retry(delay) => Some(delay),
        NextTry::GiveUp => None,
    };
    cluster.operation.fail(failure.clone(), retry_in, at.now);
    cluster.operation.failed_step = cluster.progress.take();
    if retry_in.is_none() {
        cluster.roll_back();
        cluster.check_at = 0;
        if cluster.phase == Phase::Creating {
            cluster.phase = Phase::Failed;
        }
    }
}

fn succeed(cluster: &mut Cluster, phase: Phase) {
    cluster.operation.succeed();
    cluster.phase = phase;
    (
        cluster.previous_shape,
        cluster.target_release,
        cluster.progress,
    ) = (None, None, None);
}

fn create(session: &Session<'_>) -> Result<(), Failure> {
    let is_undelete = !session.cluster().backups.is_empty();
    let title = match is_undelete {
        true => "Restoring the cluster",
        false => "Creating the cluster",
    };
    match converge::reconcile(session, title) {
        // It has its volumes, and serves. The workers that were skipped are repaired or replaced like any other.
        Err(failure) if is_undelete && failure.kind == FailureKind::Incomplete => {}
        result => result?,
    }
    if is_undelete {
        // An early restore point replaces the final backup's failures, which name workers that are gone, and reaches kept hosts.
        let now = session.at().now;
        session.update(|it| it.volumes.claims_changed = now)?;
    }
    check_domains(session)?;
    let at = session.at();
    let check_at = schedule::first_check(at.config, at.now);
    let recorded = session.update(|it| {
        succeed(it, Phase::Running);
        it.check_at = check_at;
        (it.former_instance_id, it.restore_from) = (None, None);
        it.substitutions.clear();
    });
    recorded.map(drop)
}

/// A platform keeps only an operation's last message, so that one must name the DNS records to create.
fn check_domains(session: &Session<'_>) -> Result<(), Failure> {
    if session
        .cluster()
        .shape
        .parameters
        .settings
        .0
        .contains_key("domains")
    {
        session.check()?;
    }
    Ok(())
}

fn update(session: &Session<'_>) -> Result<(), Failure> {
    let cluster = session.cluster();
    if cluster
        .previous_shape
        .iter()
        .any(|it| !it.has_same_hosts(&cluster.shape))
    {
        converge::reconcile(session, "Updating the cluster")?;
        check_domains(session)?;
    }
    if let Some(release) = &cluster.target_release {
        converge::upgrade(session, release)?;
    }
    session.update(|it| succeed(it, Phase::Running)).map(drop)
}

fn delete(session: &Session<'_>) -> Result<(), Failure> {
    let retention = session.at().config.backups.undelete_within;
    let cluster = session.cluster();
    let skip_backup = cluster.operation.skip_backup;
    let is_running = cluster.phase == Phase::Running;
    match skip_backup {
        _ if retention.is_zero() => {}
        Some(SkipBackup::KeepHosts) if matches!(cluster.phase, Phase::Creating | Phase::Failed) => {
            spare_restored_hosts(session)?;
        }
        _ if !is_running => {}
        Some(choice) => save_volumes(session, choice)?,
        None => take_final_backup(session)?,
    }
    session.update(|it| {
        it.phase = Phase::Deleting;
        // The tenant's own delete gives up the data whose loss it had accepted already.
        if is_running && skip_backup != Some(SkipBackup::KeepHosts) {
            for kept in &mut it.kept_hosts {
                kept.is_given_up |= skip_backup.is_some() || !kept.awaits_consent;
            }
        }
    })?;
    tear_down(session)?;
    let purge_at = clock::after(session.at().now, retention);
    let deleted = session.update(|cluster| {
        succeed(cluster, Phase::Deleted);
        cluster.purge_at = Some(purge_at);
        (cluster.health, cluster.drift) = (None, Drift::None);
        for subject in Subject::ALL {
            cluster.part_mut(subject).take_if(|it| it.is_active());
        }
        cluster.attempts.clear();
    });
    deleted.map(drop)
}

/// Takes the backup of a tenant's own delete, and marks the workers that it could not read.
fn take_final_backup(session: &Session<'_>) -> Result<(), Failure> {
    let report = backup::take(session, "Taking the final backup")?;
    let missed = unsaved::missed_claims(&report);
    let has_superseded_data = session
        .cluster()
        .slots
        .iter()
        .any(|it| !it.rolled_back.is_empty());
    if missed.is_empty() && !has_superseded_data {
        return Ok(());
    }
    let check = session.check()?;
    let spared = session.update(|it| {
        unsaved::spare_absent_hosts(it, &missed, &check);
        it.phase = Phase::Deleting;
    });
    spared.map(drop)
}

/// Stops the pods and takes a last restore point, for which no master is needed. Marks the hosts whose data it lacks.
fn save_volumes(session: &Session<'_>, choice: SkipBackup) -> Result<(), Failure> {
    // Without a backup file, no restore point can be restored.
    let point = match session.cluster().backups.is_empty() {
        true => None,
        false => Some(backup::add_point(
            session,
            "Taking the final restore point",
            |_| (),
        )),
    };
    let check = session.check()?;
    let saved = point.as_ref().and_then(|it| it.as_ref().ok());
    let mut outcome = session.cluster();
    unsaved::spare_hosts(&mut outcome, saved, &check);
    let may_retry = choice == SkipBackup::KeepHosts
        && outcome.slots.iter().any(|it| it.awaits_consent)
        && outcome.operation.failures + 1 < session.at().config.operations.attempts;
    match &point {
        Some(Err(failure))
            if failure.kind == FailureKind::Cancelled
                || (may_retry
                    && failure.is_transient()
                    && failure.kind != FailureKind::Unreachable) =>
        {
            Err(failure.clone())
        }
        _ => session
            .update(|it| {
                if choice == SkipBackup::KeepHosts {
                    unsaved::spare_hosts(it, saved, &check);
                }
                it.phase = Phase::Deleting;
            })
            .map(drop),
    }
}

/// Gives up the hosts of a cluster that could not be created or undeleted.
pub(super) fn clean_up(session: &Session<'_>) -> Result<(), Failure> {
    spare_restored_hosts(session)?;
    tear_down(session)
}

fn spare_restored_hosts(session: &Session<'_>) -> Result<(), Failure> {
    let cluster = session.cluster();
    if cluster.is_installed && !cluster.backups.is_empty() {
        let check = session.check()?;
        session.update(|it| {
            unsaved::spare_restored_hosts(it, &check);
            it.health = None;
        })?;
    }
    Ok(())
}

/// Removes the cluster from the route registry and from its hosts, and releases them.
fn tear_down(session: &Session<'_>) -> Result<(), Failure> {
    let cluster = session.cluster();
    let permit = gate::decide(&cluster, Asset::Installation, &session.at())
        .map_err(|it| it.of(&cluster.name))?;
    if cluster.is_installed {
        let title = "Destroying the cluster";
        session.progress(title)?;
        session
            .backend
            .destroy(&session.desired(&cluster), &session.call(title), &permit)?;
    }
    session.update(|cluster| {
        cluster.is_installed = false;
        cluster
            .slots
            .iter_mut()
            .for_each(|it| it.state = SlotState::Releasing);
    })?;
    hosts::release(session)
}
