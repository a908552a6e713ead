//! Attaches, prepares, enlarges and deletes the data disks of a cluster's nodes.

use super::session::Session;
use crate::decisions::disks::{self, Growth};
use crate::decisions::gate::{self, Asset};
use crate::driver::{self, DiskStep, DiskWork, Report};
use crate::hosts::provider::{Attach, ReleaseDisk};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Cluster, Disk, DiskStage, Host, Slot, Stage};

/// Attaches a node's disk to the host that it has in `cluster`, at the size that is ordered. A new disk is created.
pub(super) fn attach(session: &Session<'_>, cluster: &Cluster, node: &str) -> Result<(), Failure> {
    let (host, disk) = find(cluster, node)?;
    let device = session.backend.attach(&Attach {
        cluster: cluster.name.clone(),
        key: cluster.key_of(node),
        id: host.id.clone(),
        disk: cluster.key_named(node),
        disk_id: disk.device.as_ref().map(|it| it.id.clone()),
        bytes: disk.ordered_bytes,
    })?;
    change(session, node, |it| it.device = Some(device.clone())).map(drop)
}

/// Takes a step on the host that a node has in `cluster`. Returns the room that the disk lacks for it.
pub(super) fn work(
    session: &Session<'_>,
    cluster: &Cluster,
    node: &str,
    step: DiskStep,
) -> Result<u64, Failure> {
    let disk = find(cluster, node)?.1;
    let work = DiskWork {
        node: node.to_owned(),
        key: cluster.key_named(node),
        serial: String::from_iter(disk.device.iter().map(|it| &*it.serial)),
        bytes: disk.ordered_bytes,
        step,
    };
    let call = session.call("Preparing a data disk");
    let result = session
        .backend
        .data_disk(&session.desired(cluster), &work, &call);
    result.map_err(|failure| match failure.nodes.is_empty() {
        true => failure.on([node.to_owned()]),
        false => failure,
    })
}

/// Puts the disks of the hosts into service that the next apply installs.
pub(super) fn prepare_new(session: &Session<'_>, cluster: &Cluster) -> Result<(), Failure> {
    let is_new = |slot: &&Slot| slot.stage == Stage::Unused && slot.has_pending_disk();
    let new = Vec::from_iter(driver::in_file(cluster, &session.shape).filter(is_new));
    if new.is_empty() {
        return Ok(());
    }
    session.progress("Preparing the data disks")?;
    let prepare = |index: usize| put_into_service(session, cluster, &new[index].name);
    session.backend.each(new.len(), &prepare)
}

/// Gives a running node a disk, and copies its data there.
pub(super) fn add_to_running(session: &Session<'_>, node: &str) -> Result<(), Failure> {
    session.progress(&format!("Giving {node} a data disk"))?;
    let cluster = session.update(|cluster| {
        if let Some(slot) = cluster.slot_mut(node) {
            slot.disk.get_or_insert_with(Disk::new);
        }
    })?;
    attach(session, &cluster, node)?;
    put_into_service(session, &cluster, node)
}

/// `cluster` decides only which hosts are in the cluster file.
fn put_into_service(session: &Session<'_>, cluster: &Cluster, node: &str) -> Result<(), Failure> {
    let current = || {
        let mut current = cluster.clone();
        if let Some(slot) = current.slot_mut(node) {
            slot.disk = session.cluster().slot(node).and_then(|it| it.disk.clone());
        }
        current
    };
    if find(&current(), node)?.1.stage == DiskStage::Blank {
        work(session, &current(), node, DiskStep::Format)?;
        change(session, node, |it| it.stage = DiskStage::Formatted)?;
    }
    let mut missing = work(session, &current(), node, DiskStep::Adopt)?;
    if missing > 0 {
        order_room(session, node, &[missing], Growth::Copy)?;
        missing = work(session, &current(), node, DiskStep::Adopt)?;
    }
    if missing > 0 {
        let message = format!("the data of {node} has outgrown its new disk: try again");
        return Err(Failure::new(FailureKind::Step, message).on([node.to_owned()]));
    }
    let adopted =
        |disk: &mut Disk| (disk.stage, disk.bytes) = (DiskStage::InService, disk.ordered_bytes);
    change(session, node, adopted).map(drop)
}

/// Enlarges the disks for which claims wait, and records why one stays too small.
pub(super) fn serve_claims(session: &Session<'_>, report: &Report) -> Result<(), Failure> {
    if session.at().is_paused(&session.cluster()) {
        return Ok(());
    }
    for (node, shortfalls) in &report.disk_shortfalls {
        let has_disk =
            |slot: &Slot| slot.is_member() && slot.disk.is_some() && !slot.has_pending_disk();
        if !session.cluster().slot(node).is_some_and(has_disk) {
            continue;
        }
        match enlarge(session, node, shortfalls, Growth::Claim) {
            Ok(()) => {}
            Err(failure) if failure.kind == FailureKind::Cancelled => return Err(failure),
            Err(failure) => drop(session.update(|cluster| {
                if let Some(health) = &mut cluster.health {
                    health.disk_failure = Some((node.clone(), failure.clone()));
                }
            })?),
        }
    }
    Ok(())
}

/// Gives a disk in service the largest of these amounts of room that the quota allows.
pub(super) fn enlarge(
    session: &Session<'_>,
    node: &str,
    shortfalls: &[u64],
    growth: Growth,
) -> Result<(), Failure> {
    order_room(session, node, shortfalls, growth)?;
    let cluster = session.cluster();
    let bytes = find(&cluster, node)?.1.ordered_bytes;
    work(session, &cluster, node, DiskStep::Mount)?;
    change(session, node, |it| it.bytes = it.bytes.max(bytes)).map(drop)
}

fn order_room(
    session: &Session<'_>,
    node: &str,
    shortfalls: &[u64],
    growth: Growth,
) -> Result<(), Failure> {
    let (fleet, at) = (session.backend.fleet(), session.at());
    let before = find(&session.cluster(), node)?.1.ordered_bytes;
    let cluster = session.try_update(|cluster| {
        let disk = find(cluster, node)?.1;
        let limit = disks::limit(cluster, disk, growth, fleet.iter().map(|it| &**it), &at);
        let sizes = shortfalls.iter().map(|it| disks::size_for(disk, *it));
        let bytes = sizes.filter(|it| *it <= limit).max().ok_or_else(|| {
            let message = format!(
                "the data disk of {node} cannot grow within the tenant's quota of {} GiB: request less, or have the operator raise `quota.disks`",
                at.config.quota_of(&cluster.tenant).disks >> 30
            );
            Failure::new(FailureKind::Rejected, message)
        })?;
        if let Some(disk) = cluster.disk_mut(node) {
            disk.ordered_bytes = bytes;
        }
        Ok(())
    })?;
    attach(session, &cluster, node).or_else(|failure| {
        // Otherwise a handover would ask for that size too.
        if failure.kind == FailureKind::NoCapacity {
            change(session, node, |it| it.ordered_bytes = before)?;
        }
        Err(failure)
    })
}

/// Ends the report of disks that nothing owns, once the operator has deleted them. It stays while the provider fails.
pub(super) fn review_unowned(session: &Session<'_>) -> Result<(), Failure> {
    let cluster = session.cluster();
    if !cluster.disks.unowned.is_empty()
        && let Ok((_, listed)) = session.backend.list(&cluster.name)
    {
        session.update(|it| disks::note_unowned(it, &listed))?;
    }
    Ok(())
}

/// Deletes the disks whose nodes have left.
pub(super) fn release(session: &Session<'_>) -> Result<(), Failure> {
    let (cluster, at) = (session.cluster(), session.at());
    let spent = &cluster.disks.spent;
    session.backend.each(spent.len(), &|index| {
        let disk = &spent[index];
        let permit = gate::decide(&cluster, Asset::Disk(&disk.node), &at);
        let permit = permit.map_err(|refusal| refusal.of(&disk.node))?;
        let request = ReleaseDisk {
            cluster: cluster.name.clone(),
            disk: cluster.key_named(&disk.node),
            disk_id: disk.id.clone(),
            location: disk.location.clone(),
        };
        session.backend.release_disk(&request, &permit)?;
        tracing::info!(
            cluster = cluster.name,
            disk = request.disk,
            "deleted a data disk"
        );
        // Without an ID, the `attach` of a killed broker may still create it.
        let is_final = disk.id.is_some() || cluster.sweep_at.is_none();
        let recorded = session.update(|it| it.disks.spent.retain(|it| it != disk || !is_final));
        recorded.map(drop)
    })
}

fn change(
    session: &Session<'_>,
    node: &str,
    change: impl Fn(&mut Disk),
) -> Result<Cluster, Failure> {
    session.update(|cluster| cluster.disk_mut(node).into_iter().for_each(&change))
}

fn find<'a>(cluster: &'a Cluster, node: &str) -> Result<(&'a Host, &'a Disk), Failure> {
    let slot = cluster.slot(node);
    let found = slot.and_then(|it| it.host.as_ref().zip(it.disk.as_ref()));
    found.ok_or_else(|| {
        let message = format!("{node} has no data disk: move the volume to another worker");
        Failure::new(FailureKind::Step, message)
    })
}
