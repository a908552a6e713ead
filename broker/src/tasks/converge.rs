//! Brings a cluster's hosts to its shape, and upgrades them.

use config::broker::Release;

use super::hosts;
use super::session::{Call, Session};
use crate::failure::Failure;
use crate::failure::FailureKind::{Step, Timeout, Unreachable};
use crate::record::{Chore, Cluster, Drift, SlotState};
use crate::rollout;
use crate::slots;

/// Acquires the hosts that the shape lacks, and marks the surplus and the worker `dead` for removal.
pub(super) fn fill(session: &Session<'_>, dead: Option<&str>) -> Result<Cluster, Failure> {
    session.update(|it| slots::grow(it, &session.shape, dead))?;
    hosts::acquire(session)?;
    session.update(|it| slots::shrink(it, &session.shape, dead))
}

/// Applies the cluster file at `release`, then releases the hosts that have left.
pub(super) fn apply(
    session: &Session<'_>,
    release: &Release,
    may_disrupt: bool,
    title: &str,
) -> Result<(), Failure> {
    let cluster = session.progress(title)?;
    let mut target = session.target(release);
    // A host that cannot be reset must not hold up the cluster: the provider reinstalls it anyway.
    let repairs = cluster
        .attempts
        .get(&Chore::Repair)
        .and_then(|it| it.failure.as_ref());
    let mut failures = cluster.operation.failure.iter().chain(repairs);
    // Other failures, such as a held lock, say nothing about the host, and its pods still need a drain.
    if failures.any(|it| matches!(it.kind, Unreachable | Step | Timeout)) {
        let leaving = cluster
            .slots
            .iter()
            .filter(|it| it.state == SlotState::Leaving);
        target.abandon.extend(leaving.map(|it| it.name.clone()));
    }
    let call = Call {
        session,
        installs: Some(release),
        may_disrupt,
        title,
    };
    session.broker.driver.apply(&target, &call)?;
    settle(session, release)?;
    if session
        .cluster()
        .slots
        .iter()
        .any(|it| it.state == SlotState::Releasing)
        && let Err(error) = hosts::release(session)
    {
        // The cluster is as it should be, and a chore tries again.
        tracing::warn!(cluster = cluster.name, %error, "cannot release a host");
    }
    Ok(())
}

/// Records that the hosts match the cluster file.
pub(super) fn settle(session: &Session<'_>, release: &Release) -> Result<(), Failure> {
    let recorded = session.update(|cluster| {
        for slot in cluster
            .slots
            .iter_mut()
            .filter(|it| slots::is_departing(it))
        {
            slot.state = SlotState::Releasing;
        }
        cluster.release = release.clone();
        (cluster.is_installed, cluster.is_settled) = (true, true);
        (cluster.drift, cluster.check_at) = (Drift::None, 0);
        cluster.attempts.remove(&Chore::Repair);
    });
    recorded.map(drop)
}

/// Upgrades to `to`, one minor version at a time.
pub(super) fn upgrade(session: &Session<'_>, to: &Release) -> Result<(), Failure> {
    let cluster = fill(session, None)?;
    let mut path = rollout::path(&cluster.release, to, &session.broker.plans.releases);
    // An unfinished minor version is finished first. Within one, the newer release may be the fix.
    if !cluster.is_settled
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
            true,
            &format!("Upgrading to Kubernetes {}", it.kubernetes),
        )
    })
}
