//! When a node gets a new host, which takes its data disk over. Pure.
//!
//! The node keeps its name, so its volumes and its etcd member stay what they were. The invariant is that a disk has one writer: the
//! old host is destroyed before the disk is attached to its successor. That happens only once the successor responds, which shows
//! that the cause is not the broker's own network, and only on a check that was made just before. No step is remembered as decided,
//! except that the old host is destroyed, so an interrupted handover is judged anew.

use std::time::Duration;

use config::roles::Role;

use crate::decisions::gate::{self, Asset};
use crate::decisions::limits;
use crate::driver::Report;
use crate::model::clock::{Millis, after};
use crate::model::record::{Cluster, Consent, DiskStage, Phase, Shape, Slot, Stage, Successor};
use crate::model::situation::Situation;

/// The time between the check that first misses a host with a data disk and the next.
pub(crate) const SECOND_LOOK: Duration = Duration::from_secs(20);

/// Whether a handover, and not a spare, is what replaces a node's host.
pub(crate) fn is_way_out(
    cluster: &Cluster,
    slot: &Slot,
    report: &Report,
    at: &Situation<'_>,
) -> bool {
    let is_permitted = gate::decide(cluster, Asset::Machine(slot, report), at).is_ok();
    if !is_permitted || !slot.is_member() || slot.consent == Some(Consent::Operator) {
        return false;
    }
    if slot.disk.as_ref().is_some_and(|it| it.is_host_destroyed) {
        return true;
    }
    let is_silent = report.unreachable.contains(&slot.name);
    let is_unwanted = slot.request.is_some() || slot.cannot_join();
    if slot.role.is_master() {
        return report.workers_down.is_none() && (is_silent || is_unwanted);
    }
    let is_up = |it: &Slot| it.stage != Stage::Unused && report.is_up(&it.name) == Some(true);
    let has_claims = report
        .claims_on(&slot.name)
        .is_some_and(|it| !it.is_empty());
    // The pods of the only worker would all be down meanwhile, while a spare takes them over within seconds.
    let has_peer = || {
        let mut workers = cluster.members(Role::Worker);
        workers.any(|it| it.name != slot.name && is_up(it))
    };
    has_claims
        && match is_up(slot) {
            true => slot.request.is_some() && !is_silent && has_peer(),
            false => is_silent || is_unwanted,
        }
}

/// Whether a node's handover may start or continue. `in_outage` has the nodes that the circuit breaker holds back.
pub(crate) fn is_due(
    cluster: &Cluster,
    shape: &Shape,
    slot: &Slot,
    report: &Report,
    in_outage: &[String],
    at: &Situation<'_>,
) -> bool {
    if cluster.phase != Phase::Running
        || cluster.is_restoring_control_plane()
        || at.is_paused(cluster)
        || !is_way_out(cluster, slot, report, at)
    {
        return false;
    }
    if slot.disk.as_ref().is_some_and(|it| it.is_host_destroyed) {
        return true;
    }
    let is_automatic =
        !at.config.maintenance.replace_after.is_zero() && !in_outage.contains(&slot.name);
    if slot.role.is_master() {
        // Unlike a worker's Node, nothing but the checks says for how long it has been silent.
        let checked = cluster.health.as_ref().map_or(0, |it| it.checked);
        let is_confirmed = |since| checked >= after(since, SECOND_LOOK);
        let is_dead = cluster.without_api_since().is_some_and(is_confirmed);
        return slot.request.is_some() || (is_automatic && is_dead);
    }
    // The apply that installs the successor needs every master.
    let mut masters = cluster.members(Role::Master);
    let can_apply = !report.is_blocked && masters.all(|it| !report.unreachable.contains(&it.name));
    let is_dead = is_automatic && !limits::are_most_workers_down(cluster, shape);
    can_apply && (slot.request.is_some() || is_dead)
}

/// Records a successor for a node that has none.
pub(crate) fn begin(cluster: &mut Cluster, node: &str) {
    let number = cluster.slots_created + 1;
    let Some(slot) = cluster.slot_mut(node) else {
        return;
    };
    let machine = Slot::name_of(slot.role, number);
    if let Some(disk) = slot.disk.as_mut().filter(|it| it.successor.is_none()) {
        disk.successor = Some(Successor {
            machine,
            host: None,
        });
        cluster.slots_created = number;
    }
}

/// Gives a node's successor up. The next release finds it, also if its `acquire` is still running.
pub(crate) fn abandon(cluster: &mut Cluster, node: &str, at: &Situation<'_>) {
    let disk = cluster.slot_mut(node).and_then(|it| it.disk.as_mut());
    if let Some(successor) = disk.and_then(|it| it.successor.take()) {
        let due = match successor.host {
            Some(_) => at.now,
            None => after(at.now, at.config.provider.timeout),
        };
        cluster.sweep_at = cluster.sweep_at.max(Some(due));
    }
}

/// Makes the successor, which has mounted the disk, the node's host.
pub(crate) fn complete(cluster: &mut Cluster, node: &str) {
    let Some(slot) = cluster.slot_mut(node) else {
        return;
    };
    let old = slot.machine().to_owned();
    let Some(disk) = &mut slot.disk else {
        return;
    };
    let Some(Successor { machine, host }) = disk.successor.take_if(|it| it.host.is_some()) else {
        return;
    };
    disk.predecessors.push(old);
    (disk.host_loss, disk.is_host_destroyed) = (None, false);
    disk.stage = DiskStage::InService;
    (slot.machine, slot.host) = (Some(machine), host);
    (slot.stage, slot.join_failures) = (Stage::Joining, 0);
    (slot.request, slot.consent) = (None, None);
    (cluster.is_settled, cluster.check_at) = (false, 0);
    if let Some(health) = &mut cluster.health {
        health.down.remove(node);
        health.unreachable.retain(|it| it != node);
    }
}

/// Lets a node's predecessors go, once an apply has taken their addresses out of the cluster.
pub(crate) fn forget_predecessors(cluster: &mut Cluster, index: usize, now: Millis) {
    let disk = cluster.slots[index].disk.as_mut();
    if disk.is_some_and(|it| !std::mem::take(&mut it.predecessors).is_empty()) {
        cluster.sweep_at = cluster.sweep_at.max(Some(now));
    }
}
