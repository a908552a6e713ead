//! Gives the nodes of an upgraded cluster the data disks that they lack.

use config::roles::Role;

use super::rollout::CHECKS;
use super::session::Session;
use super::{converge, disks};
use crate::decisions::disks::is_wanted;
use crate::driver::Report;
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{ReplaceRequest, Slot, Stage};

/// A failure leaves a node as it was, so it fails no upgrade. The next one tries again.
pub(super) fn run(session: &Session<'_>) -> Result<(), Failure> {
    match retrofit(session) {
        Err(failure) if failure.kind != FailureKind::Cancelled => {
            let cluster = session.cluster().name;
            tracing::warn!(cluster, error = %failure, "cannot give a node a data disk");
            Ok(())
        }
        result => result,
    }
}

fn retrofit(session: &Session<'_>) -> Result<(), Failure> {
    let cluster = session.cluster();
    let lacks_disk = |slot: &&Slot| {
        let is_wanted = slot.disk.is_none() && is_wanted(slot.role, &session.shape);
        slot.is_member() && slot.stage == Stage::Joined && (is_wanted || slot.has_pending_disk())
    };
    let nodes = Vec::from_iter(cluster.slots.iter().filter(lacks_disk));
    if nodes.is_empty() || !session.backend.offer(&cluster)?.has_disks {
        return Ok(());
    }
    let mut result = Ok(());
    for Slot { name: node, .. } in nodes {
        let report = await_health(session)?;
        result = result.and(equip(session, node, &report));
    }
    result
}

/// The services of the previous node need a moment to start.
fn await_health(session: &Session<'_>) -> Result<Report, Failure> {
    for remaining in (0..CHECKS).rev() {
        let report = session.check()?;
        if session.cluster().is_healthy() {
            return Ok(report);
        }
        if remaining == 0 || session.job.is_overdue() {
            break;
        }
        session.progress("Waiting for the cluster to be healthy")?;
        session
            .backend
            .sleep(session.at().config.operations.retry_after);
    }
    let message = "the cluster is unhealthy: repair it before its next upgrade";
    Err(Failure::new(FailureKind::Step, message))
}

/// A worker's volumes move to a new worker while their pods run. Any other node copies its data in place, with its services stopped.
fn equip(session: &Session<'_>, node: &str, report: &Report) -> Result<(), Failure> {
    let cluster = session.cluster();
    let Some(slot) = cluster.slot(node).filter(|it| it.request.is_none()) else {
        return Ok(());
    };
    if report.is_up(node) != Some(true) {
        return Ok(());
    }
    let claims = report.claims_on(node).unwrap_or_default();
    let can_move = claims.iter().all(|it| report.is_portable(node, it));
    let has_room =
        cluster.members(Role::Worker).count() < cluster.host_limit(&session.shape, Role::Worker);
    if slot.role != Role::Worker
        || slot.disk.is_some()
        || claims.is_empty()
        || !can_move
        || !has_room
    {
        return disks::add_to_running(session, node);
    }
    let set_request = |request| {
        session.update(|it| {
            if let Some(slot) = it.slot_mut(node) {
                slot.request = request;
            }
            // The daily limit is for hosts that fail.
            it.substitutions.clone_from(&cluster.substitutions);
        })
    };
    set_request(Some(ReplaceRequest::Always))?;
    let title = format!("Moving the volumes of {node} to a worker with a data disk");
    let moved = converge::fill(session, Some(Role::Worker))
        .and_then(|()| converge::reconcile(session, &title))
        // The first one has joined the new worker.
        .and_then(|()| converge::reconcile(session, &title));
    set_request(None).and(moved)
}
