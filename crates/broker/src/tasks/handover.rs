//! Gives a node a new host, which takes its data disk over. `decisions::handover` has the rules.

use super::session::Session;
use super::{converge, disks, hosts};
use crate::decisions::gate::{self, Asset};
use crate::decisions::{handover, limits};
use crate::driver::{DiskStep, Report};
use crate::hosts::provider::{Acquire, Destroy};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Cluster, Slot, Successor};

/// Hands over the disk of one node that is due, and gives up the successors that are no longer needed. Returns whether it has
/// changed anything since `report`.
pub(super) fn run(session: &Session<'_>, report: &Report) -> Result<bool, Failure> {
    let (cluster, review) = (session.cluster(), converge::review_of(session, report));
    let due = review.due_for_handover(&cluster);
    let is_idle =
        |slot: &&Slot| slot.successor().is_some() && !review.is_handed_over(&cluster, slot);
    for slot in cluster.slots.iter().filter(is_idle) {
        abandon(session, &slot.name)?;
    }
    let Some(Slot { name: node, .. }) = due else {
        return Ok(false);
    };
    let title = format!("Moving the data disk of {node} to a new host");
    if replace_host(session, node, &title)? {
        converge::reconcile(session, &title)?;
    }
    Ok(true)
}

/// Returns whether the node has its new host.
fn replace_host(session: &Session<'_>, node: &str, title: &str) -> Result<bool, Failure> {
    session.progress(title)?;
    let successor = acquire(session, node)?;
    // One that fails is exchanged, as far as the daily limit allows.
    let discarding = |failure: Failure| match failure.kind {
        FailureKind::Unreachable | FailureKind::Invalid => abandon(session, node).and(Err(failure)),
        _ => Err(failure),
    };
    let with_successor = || {
        let mut cluster = session.cluster();
        handover::complete(&mut cluster, node);
        // A growth that has failed must not hold the move up.
        if let Some(disk) = cluster.disk_mut(node) {
            disk.ordered_bytes = disk.bytes;
        }
        cluster
    };
    let booting = successor.host.iter().filter(|it| it.cloud_init);
    let booting = Vec::from_iter(booting.map(|host| (node, host)));
    if !booting.is_empty() {
        let booted = session.backend.await_first_boot(&booting);
        booted.or_else(discarding)?;
    }
    let reached = disks::work(session, &with_successor(), node, DiskStep::Reach);
    reached.map(drop).or_else(discarding)?;
    if !destroy_host(session, node)? {
        return abandon(session, node).map(|()| false);
    }
    let moved = disks::attach(session, &with_successor(), node)
        .and_then(|()| disks::work(session, &with_successor(), node, DiskStep::Mount).map(drop));
    if let Err(failure) = moved {
        // A provider's failure may be that of a successor which has died meanwhile.
        let reached = disks::work(session, &with_successor(), node, DiskStep::Reach);
        reached.map(drop).or_else(discarding)?;
        return Err(with_advice(failure, &session.cluster(), node));
    }
    session.update(|it| handover::complete(it, node))?;
    Ok(true)
}

fn acquire(session: &Session<'_>, node: &str) -> Result<Successor, Failure> {
    let now = session.at().now;
    let cluster = session.try_update(|cluster| {
        let slot = find(cluster, node)?;
        if slot.request.is_none() && slot.successor().is_none() {
            limits::check_substitutions(cluster, now)?;
        }
        handover::begin(cluster, node);
        Ok(())
    })?;
    let slot = find(&cluster, node)?;
    let mut successor = slot.successor().cloned().ok_or_else(super::cancelled)?;
    if successor.host.is_some() {
        return Ok(successor);
    }
    let zones = Vec::from_iter(slot.zone().map(str::to_owned));
    let host = session.backend.acquire(&Acquire {
        key: cluster.key_named(&successor.machine),
        size: session.shape.size_of(slot.role),
        disk: Some(cluster.key_named(node)),
        ..hosts::request_for(session, &cluster, slot, &zones)
    })?;
    let is_misplaced = host.zone.as_deref() != slot.zone();
    successor.host = Some(host);
    session.update(|cluster| {
        if let Some(disk) = cluster.disk_mut(node) {
            disk.successor = Some(successor.clone());
        }
        limits::count_substitution(cluster, now);
    })?;
    if is_misplaced {
        abandon(session, node)?;
        let message = format!(
            "the provider has no host in the zone of the data disk of {node}: ask for capacity there"
        );
        return Err(Failure::new(FailureKind::NoCapacity, message));
    }
    Ok(successor)
}

/// Returns `false` if the host stays after all.
fn destroy_host(session: &Session<'_>, node: &str) -> Result<bool, Failure> {
    let is_destroyed = |slot: &Slot| slot.disk.as_ref().is_some_and(|it| it.is_host_destroyed);
    if is_destroyed(find(&session.cluster(), node)?) {
        return Ok(true);
    }
    let still_due = || {
        let (report, cluster) = (session.check()?, session.cluster());
        let review = converge::review_of(session, &report);
        let is_due = review.is_handed_over(&cluster, find(&cluster, node)?);
        Ok(is_due.then_some(report))
    };
    let mut report = still_due()?;
    if report
        .as_ref()
        .is_some_and(|it| it.is_up(node) == Some(true))
    {
        // An apply uncordons it, if the handover ends here.
        let cluster = session.update(|it| it.is_settled = false)?;
        disks::work(session, &cluster, node, DiskStep::Vacate)?;
        report = still_due()?;
    }
    let Some(report) = report else {
        return Ok(false);
    };
    let (cluster, at) = (session.cluster(), session.at());
    if session.job.is_cancelled() || session.job.is_superseded(&cluster, &at) {
        return Err(super::cancelled());
    }
    let slot = find(&cluster, node)?;
    let permit = gate::decide(&cluster, Asset::Machine(slot, &report), &at);
    let permit = permit.map_err(|refusal| refusal.of(node))?;
    let host = slot.host.as_ref().ok_or_else(super::cancelled)?;
    let request = Destroy {
        cluster: cluster.name.clone(),
        key: cluster.key_of(node),
        id: host.id.clone(),
        location: host.location.clone(),
    };
    tracing::warn!(
        cluster = cluster.name,
        node,
        id = host.id,
        "destroying a host, so that its data disk can move"
    );
    session.backend.destroy_machine(&request, &permit)?;
    session.update(|cluster| {
        if let Some(disk) = cluster.disk_mut(node) {
            disk.is_host_destroyed = true;
        }
    })?;
    Ok(true)
}

fn abandon(session: &Session<'_>, node: &str) -> Result<(), Failure> {
    let at = session.at();
    session.update(|it| handover::abandon(it, node, &at))?;
    hosts::release(session)
}

fn find<'a>(cluster: &'a Cluster, node: &str) -> Result<&'a Slot, Failure> {
    cluster.slot(node).ok_or_else(super::cancelled)
}

fn with_advice(failure: Failure, cluster: &Cluster, node: &str) -> Failure {
    if failure.is_interruption() {
        return failure;
    }
    let message = format!(
        "the data disk of {node} cannot be moved ({failure}): the broker tries again; if that disk is gone or damaged, add --accept-data-loss to `provisioner fleet replace {} {node}` to restore its data from the backups",
        cluster.name
    );
    Failure::new(failure.kind, message)
}
