//! One attempt at a cluster's create, update or delete.

use super::session::{Call, Session};
use super::{attempt, chores, converge, hosts};
use crate::backups;
use crate::clock;
use crate::database::keys;
use crate::failure::{Failure, FailureKind};
use crate::record::{Binding, Cluster, Drift, OperationKind, Phase, SlotState};
use crate::schedule;

pub(super) fn run(session: &Session<'_>) -> Result<(), Failure> {
    let result = attempt(session.claim.job, || {
        match session.cluster().operation.kind {
            OperationKind::Create => create(session),
            OperationKind::Update => update(session),
            _ => delete(session),
        }
    });
    if let Err(failure) = &result
        && failure.kind != FailureKind::Cancelled
    {
        session.update(|it| record_failure(session, it, failure))?;
    }
    result
}

fn record_failure(session: &Session<'_>, cluster: &mut Cluster, failure: &Failure) {
    let config = &session.broker.config.operations;
    let retry_in = match cluster.phase {
        // The cluster is half destroyed: there is no way back.
        Phase::Deleting => Some(schedule::backoff(cluster.operation.failures + 1, config)),
        _ => schedule::retry_in(&cluster.operation, failure, config),
    };
    cluster
        .operation
        .fail(failure.clone(), retry_in, clock::now());
    cluster.progress = None;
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
    let cluster = converge::fill(session, None)?;
    let release = &cluster.release;
    if let Some(backup) = cluster.backups.first() {
        let title = "Restoring the cluster";
        session.progress(title)?;
        let call = Call {
            session,
            installs: Some(release),
            may_disrupt: true,
            title,
        };
        let file = backups::path(&session.broker.config.backups, &cluster.name, &backup.file);
        session
            .broker
            .driver
            .restore(&session.target(release), &file, &call)?;
        converge::settle(session, release)?;
    } else {
        converge::apply(session, release, true, "Creating the cluster")?;
    }
    let check_at = schedule::first_check(&session.broker.config, clock::now());
    let recorded = session.update(|it| {
        succeed(it, Phase::Running);
        it.check_at = check_at;
    });
    recorded.map(drop)
}

fn update(session: &Session<'_>) -> Result<(), Failure> {
    let cluster = session.cluster();
    if cluster
        .previous_shape
        .iter()
        .any(|it| !it.has_same_hosts(&cluster.shape))
    {
        converge::fill(session, None)?;
        converge::apply(session, &cluster.release, true, "Updating the cluster")?;
    }
    if let Some(release) = &cluster.target_release {
        converge::upgrade(session, release)?;
    }
    session.update(|it| succeed(it, Phase::Running)).map(drop)
}

fn delete(session: &Session<'_>) -> Result<(), Failure> {
    let retention = session.broker.config.backups.undelete_within;
    if session.cluster().phase == Phase::Running && !retention.is_zero() {
        chores::back_up(session, "Taking the final backup")?;
    }
    session.update(|it| it.phase = Phase::Deleting)?;
    tear_down(session)?;
    let deleted = session.update_with(async |transaction, cluster| {
        for binding in transaction
            .all::<Binding>(&keys::binding(&cluster.name, ""))
            .await?
        {
            transaction.delete(keys::binding(&cluster.name, &binding.id));
        }
        succeed(cluster, Phase::Deleted);
        cluster.purge_at = Some(clock::after(clock::now(), retention));
        (cluster.health, cluster.drift) = (None, Drift::None);
        cluster.upgrade = cluster.upgrade.take().filter(|it| !it.is_active());
        cluster.attempts.clear();
        Ok(())
    });
    deleted.map(drop)
}

/// Removes the cluster from the route registry and from its hosts, and releases them.
pub(super) fn tear_down(session: &Session<'_>) -> Result<(), Failure> {
    if session.cluster().is_installed {
        let title = "Destroying the cluster";
        let cluster = session.progress(title)?;
        session
            .broker
            .driver
            .destroy(&session.target(&cluster.release), &session.call(title))?;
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
