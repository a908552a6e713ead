//! Brings a cluster's hosts to its shape, and upgrades them.

use config::broker::Release;
use config::roles::Role;

use super::session::{Call, Session};
use super::{Desired, disks, hosts, retrofit};
use crate::decisions::control_plane::{self, Recovery};
use crate::decisions::limits::{self, Breaker};
use crate::decisions::schedule::{self, Task};
use crate::decisions::slots::{self, Review};
use crate::decisions::{handover, rollout};
use crate::driver::{self, Report};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Chore, Cluster, Drift, Phase, Shape, SlotState, Stage, UpgradeState};
use crate::model::situation::Situation;

/// Makes the hosts match the shape at the cluster's release. Workers that were already down are skipped.
pub(super) fn reconcile(session: &Session<'_>, title: &str) -> Result<(), Failure> {
    restore_control_plane(session)?;
    // Each further round follows the removal of a host, and `limits` bounds their substitutes.
    loop {
        let filled = fill(session, None);
        // A provider without capacity must not hold up the renewal of certificates.
        if session.job.task == Task::Order {
            filled.clone()?;
        }
        review(session)?;
        let before = session.cluster();
        let result = apply(session, &before.release, title, None).or_else(|it| excuse(session, it));
        let after = session.cluster();
        let has_discarded = |role: &Role| {
            after.members(*role).count()
                < before
                    .members(*role)
                    .count()
                    .min(session.shape.count(*role))
        };
        let outcome = match result {
            // A dead master is replaced only in a filled shape, so the lack of a host is what the operator must fix.
            Err(failure) if failure.kind == FailureKind::Unreachable => filled.and(Err(failure)),
            result => result.and(filled),
        };
        match outcome {
            Ok(()) if !after.is_settled => {}
            Err(_) if Role::ALL.iter().any(has_discarded) => {}
            result => return result,
        }
    }
}

/// Replaces the masters of a cluster that has lost its quorum for good, or finishes that. Does nothing in any other cluster.
fn restore_control_plane(session: &Session<'_>) -> Result<(), Failure> {
    let recovery = || control_plane::recovery(&session.cluster(), &session.at());
    let is_unfinished = session.cluster().is_restoring_control_plane();
    if !is_unfinished && recovery().is_none() {
        return Ok(());
    }
    let recovery = loop {
        session.check()?;
        let message = "a master is unreachable, so the restore of the control plane cannot finish";
        match recovery() {
            None if is_unfinished => return Err(Failure::new(FailureKind::Unreachable, message)),
            None => return Ok(()),
            Some(recovery) if recovery.has_substitutes(&session.cluster(), &session.shape) => {
                break recovery;
            }
            Some(recovery) => acquire_masters(session, &recovery)?,
        }
    };
    let release = session.cluster().release;
    let result = apply(
        session,
        &release,
        "Restoring the control plane",
        Some(&recovery),
    );
    if let Err(failure) = result {
        // A worker that has failed is repaired or replaced like any other, for which the control plane must be back.
        let cluster = session.cluster();
        let is_worker =
            |node: &String| cluster.slot(node).is_some_and(|it| it.role == Role::Worker);
        let is_back = !failure.nodes.is_empty()
            && failure.nodes.iter().all(is_worker)
            && session.check()?.workers_down.is_some();
        if !is_back {
            return Err(failure);
        }
    }
    let now = session.at().now;
    let recorded = session.update(|cluster| {
        if cluster.restore_from.take().is_some() {
            cluster.control_plane_restored = Some(now);
        }
        cluster.volumes.last_run = 0;
        cluster.attempts.retain(|chore, _| !chore.is_backup());
    });
    recorded.map(drop)
}

/// The lost masters stay in the record meanwhile, so nothing is lost if they return.
fn acquire_masters(session: &Session<'_>, recovery: &Recovery) -> Result<(), Failure> {
    let with_substitutes = Shape {
        masters: session.shape.masters + recovery.lost.len(),
        workers: 0,
        ..session.shape.clone()
    };
    limits::check_substitutions(&session.cluster(), session.at().now)?;
    session.update(|it| slots::grow(it, &with_substitutes, None))?;
    hosts::acquire(session)
}

/// Acquires the hosts that the shape lacks, and a spare of this role.
pub(super) fn fill(session: &Session<'_>, spare: Option<Role>) -> Result<(), Failure> {
    let now = session.at().now;
    session.try_update(|it| slots::grow_within_limit(it, &session.shape, spare, now))?;
    hosts::acquire(session)
}

/// What may follow from a check that was just made.
pub(super) fn review_of<'a>(session: &'a Session<'_>, report: &'a Report) -> Review<'a> {
    let fleet = session.backend.fleet();
    Review {
        shape: &session.shape,
        previous: None,
        report,
        in_outage: Breaker::new(fleet.iter().map(|it| &**it), session.at())
            .holds(&session.cluster()),
        at: session.at(),
    }
}

/// Looks at the cluster, and decides which hosts leave. An earlier attempt's decision counts for nothing.
fn review(session: &Session<'_>) -> Result<(), Failure> {
    let cluster = session.cluster();
    if !slots::needs_review(&cluster, &session.shape) {
        return Ok(());
    }
    let report = session.check()?;
    let review = Review {
        previous: cluster
            .previous_shape
            .as_ref()
            .filter(|_| session.job.task == Task::Order),
        ..review_of(session, &report)
    };
    let recorded = session.try_update(|it| {
        review.shrink(it)?;
        it.is_settled &= slots::is_complete(it, &session.shape);
        Ok(())
    });
    recorded.map(drop)
}

/// Applies the cluster file at `release`, or restores it from a backup, then releases the hosts that have left.
fn apply(
    session: &Session<'_>,
    release: &Release,
    title: &str,
    recovery: Option<&Recovery>,
) -> Result<(), Failure> {
    let as_approved = |mut cluster: Cluster| {
        if let Some(recovery) = recovery {
            recovery.begin(&mut cluster);
        }
        cluster
    };
    let booted = hosts::await_first_boot(session, &as_approved(session.cluster()))
        .and_then(|()| disks::prepare_new(session, &as_approved(session.cluster())));
    let cluster = as_approved(session.progress(title)?);
    let call = Call {
        session,
        installs: Some(release),
        may_disrupt: matches!(session.job.task, Task::Order | Task::Chore(Chore::Upgrade))
            || session.at().is_window_open(&cluster)
            || schedule::is_urgent(&cluster, &session.shape)
            || recovery.is_some(),
        recovery,
        title,
    };
    let desired = Desired {
        release,
        ..session.desired(&cluster)
    };
    let backup = cluster
        .restore_from
        .as_ref()
        .or(cluster.backups.first().map(|it| &it.file));
    let result = booted.and_then(|()| {
        match backup.filter(|_| cluster.phase == Phase::Creating || recovery.is_some()) {
            Some(file) => session.backend.restore(&desired, file, &call),
            None => session.backend.apply(&desired, &call),
        }
    });
    let at = session.at();
    let cluster = session.update(|cluster| match &result {
        Ok(()) => settle(session, cluster, release, &[], &at),
        Err(failure) => {
            if failure.kind == FailureKind::Incomplete {
                settle(session, cluster, release, &failure.nodes, &at);
            }
            slots::charge(cluster, &session.shape, failure, &at);
        }
    })?;
    if cluster
        .slots
        .iter()
        .any(|it| it.state == SlotState::Releasing)
        && let Err(error) = hosts::release(session)
    {
        // A chore tries again.
        tracing::warn!(cluster = cluster.name, %error, "cannot release a host");
    }
    result
}

/// Records that all hosts but `skipped` match the cluster file.
fn settle(
    session: &Session<'_>,
    cluster: &mut Cluster,
    release: &Release,
    skipped: &[String],
    at: &Situation<'_>,
) {
    let installed: Vec<String> = driver::in_file(cluster, &session.shape)
        .map(|it| it.name.clone())
        .collect();
    for index in 0..cluster.slots.len() {
        match &mut cluster.slots[index] {
            slot if skipped.contains(&slot.name) => {}
            slot if installed.contains(&slot.name) => {
                slot.stage = Stage::Joined;
                handover::forget_predecessors(cluster, index, at.now);
            }
            slot if slot.is_departing() => {
                slots::take_out(cluster, &session.shape, index, SlotState::Releasing, at)
            }
            _ => {}
        }
    }
    cluster.release = release.clone();
    (cluster.is_installed, cluster.is_rolling_back) = (true, false);
    (cluster.drift, cluster.check_at) = (Drift::None, 0);
    cluster.has_skipped = !skipped.is_empty();
    cluster.is_settled = skipped.is_empty() && slots::is_complete(cluster, &session.shape);
    if cluster.is_settled {
        cluster.attempts.remove(&Chore::Repair);
        // A repair has finished the upgrade that the tenant had blocked.
        cluster.upgrade.take_if(|it| {
            matches!(it.state, UpgradeState::Blocked { .. })
                && it.release.version <= release.version
        });
    }
}

/// Accepts an apply that skipped only workers which had joined before and are down.
fn excuse(session: &Session<'_>, failure: Failure) -> Result<(), Failure> {
    if failure.kind != FailureKind::Incomplete || session.cluster().phase != Phase::Running {
        return Err(failure);
    }
    let report = session.check()?;
    let recorded = session.try_update(|cluster| {
        let is_down = |node: &String| {
            report.is_up(node) == Some(false)
                && cluster
                    .slot(node)
                    .is_some_and(|it| it.is_member() && it.stage == Stage::Joined)
        };
        if !failure.nodes.iter().all(is_down) {
            return Err(failure.clone());
        }
        cluster.is_settled = slots::is_complete(cluster, &session.shape);
        Ok(())
    });
    recorded.map(drop)
}

/// Upgrades to `to`, one minor version at a time. No worker may be skipped, or it would fall too far behind.
pub(super) fn upgrade(session: &Session<'_>, to: &Release) -> Result<(), Failure> {
    restore_control_plane(session)?;
    fill(session, None)?;
    review(session)?;
    let cluster = session.cluster();
    let mut path = rollout::path(&cluster.release, to, &session.at().policy.releases);
    // An unfinished minor version is finished first. Within one, the newer release may be the fix.
    if (!cluster.is_settled || cluster.has_skipped)
        && path
            .first()
            .is_none_or(|it| it.kubernetes.minor != cluster.release.kubernetes.minor)
    {
        path.insert(0, cluster.release);
    }
    path.iter().try_for_each(|it| {
        apply(
            session,
            it,
            &format!("Upgrading to Kubernetes {}", it.kubernetes),
            None,
        )
    })?;
    retrofit::run(session)
}
