//! Acquires, starts and releases the hosts of a cluster's slots.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use config::roles::Role;

use super::session::Session;
use crate::decisions::gate::{self, Asset, Refusal};
use crate::decisions::schedule::Task;
use crate::decisions::{disks, limits, slots, zones};
use crate::driver::{self, Report};
use crate::hosts::provider::{Acquire, Condition, Listed, Offer, Release, SilentHosts, Start};
use crate::model::clock;
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{
    Cluster, Disk, DiskLoss, DiskStage, Host, KeptHost, Slot, SlotState, SpentDisk, Stage,
};

/// How long a machine that was powered on may take until its node is back.
const BOOT_TIME: Duration = Duration::from_mins(2);

/// Acquires a host for every active slot that has none. Hosts that have left are released first, so they cannot pile up.
pub(super) fn acquire(session: &Session<'_>) -> Result<(), Failure> {
    let mut missing = session.cluster().slots;
    let has_surplus = missing.iter().any(|it| it.state == SlotState::Releasing);
    missing.retain(|it| it.state == SlotState::Active && it.host.is_none());
    if missing.is_empty() {
        return Ok(());
    }
    if has_surplus {
        release(session)?;
    }
    let cluster = session.progress("Acquiring hosts")?;
    let Offer {
        zones: available,
        has_disks,
    } = session.backend.offer(&cluster)?;
    let mut wanted = Vec::new();
    for role in Role::ALL {
        let slots = Vec::from_iter(missing.iter().filter(|slot| slot.role == role));
        let preferences = zones::preferences(&cluster, role, &available, slots.len());
        wanted.extend(slots.into_iter().zip(preferences));
    }
    // The masters go first where there is a choice, so that no worker takes the last host of a zone that a master needs.
    let goes_first = |slot: &Slot| slot.role.is_master() || available.len() < 2;
    let (first, second): (Vec<_>, Vec<_>) =
        wanted.into_iter().partition(|(slot, _)| goes_first(slot));
    let lacks_capacity = AtomicBool::new(false);
    [first, second].iter().try_for_each(|batch| {
        session.backend.each(batch.len(), &|index| {
            let (slot, zones) = &batch[index];
            // The calls that wait for their turn would create machines only to have them released.
            if session.job.is_cancelled() {
                return Err(super::cancelled());
            }
            if session.job.task == Task::Order && lacks_capacity.load(Ordering::Relaxed) {
                return Ok(());
            }
            fill_slot(session, &cluster, slot, zones, has_disks).inspect_err(|failure| {
                lacks_capacity.fetch_or(failure.kind == FailureKind::NoCapacity, Ordering::Relaxed);
            })
        })
    })
}

/// The request for a slot's host.
pub(super) fn request_for(
    session: &Session<'_>,
    cluster: &Cluster,
    slot: &Slot,
    zones: &[String],
) -> Acquire {
    let role = slot.role;
    let tenant_limit = limits::tenant_hosts(cluster, &session.shape, role, &session.at());
    let hosts = cluster.slots.iter().filter_map(|it| it.host.as_ref());
    Acquire {
        cluster: cluster.name.clone(),
        key: cluster.key_of(&slot.name),
        tenant: cluster.tenant.clone(),
        role,
        size: slot.initial_size,
        masters: (role == Role::Master).then(|| session.shape.count(role)),
        tenant_limit: Some(tenant_limit),
        zones: zones.to_vec(),
        reserved_addresses: Vec::from_iter(hosts.map(|host| host.address)),
        disk: None,
        cloud_config: None,
    }
}

/// A host is recorded only with its data disk, so that a provider without one holds up no apply.
fn fill_slot(
    session: &Session<'_>,
    cluster: &Cluster,
    slot: &Slot,
    zones: &[String],
    has_disks: bool,
) -> Result<(), Failure> {
    let role = slot.role;
    let host = session
        .backend
        .acquire(&request_for(session, cluster, slot, zones));
    let host = host.map_err(|failure| match failure.kind {
        // The tenant has asked for nothing, and only the operator can help.
        FailureKind::Rejected if session.job.task != Task::Order => Failure::new(
            FailureKind::NoCapacity,
            "the tenant's quarantined hosts fill its quota: reinstall those that `provisioner pool status` lists",
        ),
        _ => failure,
    })?;
    let now = session.at().now;
    // A spare counts with the first record of it, so that one whose disk fails counts too.
    let count_if_new = |cluster: &mut Cluster| {
        let is_new = cluster
            .slot(&slot.name)
            .is_some_and(|it| it.host.is_none() && it.disk.is_none());
        if is_new && cluster.members(role).count() >= session.shape.count(role) {
            limits::count_substitution(cluster, now);
        }
    };
    if slot.disk.is_some() || (has_disks && disks::is_wanted(role, &session.shape)) {
        let mut with_host = session.update(|cluster| {
            count_if_new(cluster);
            if let Some(slot) = cluster.slot_mut(&slot.name) {
                slot.disk.get_or_insert_with(Disk::new);
            }
        })?;
        if let Some(slot) = with_host.slot_mut(&slot.name) {
            slot.host = Some(host.clone());
        }
        super::disks::attach(session, &with_host, &slot.name)?;
    }
    let recorded = session.update(|cluster| {
        count_if_new(cluster);
        if let Some(slot) = cluster.slot_mut(&slot.name) {
            slot.host = Some(host.clone());
        }
        cluster.is_settled = false;
    });
    recorded.map(drop)
}

/// Waits for the hosts that the next apply installs, if their provider has left that to the broker.
pub(super) fn await_first_boot(session: &Session<'_>, cluster: &Cluster) -> Result<(), Failure> {
    let unused =
        driver::in_file(cluster, &session.shape).filter(|slot| slot.stage == Stage::Unused);
    let hosts = unused.filter_map(|slot| Some((slot.name.as_str(), slot.host.as_ref()?)));
    let booting = Vec::from_iter(hosts.filter(|(_, host)| host.cloud_init));
    if booting.is_empty() {
        return Ok(());
    }
    session.progress("Waiting for the new hosts to boot")?;
    session.backend.await_first_boot(&booting)
}

/// Asks the provider about the members that a check could not reach. It powers on those that are off, as a cloud leaves them after a
/// hypervisor's reboot, and reports those whose disks are gone.
///
/// `was_silent` has those that the check before could not reach.
pub(super) fn ask_about_silent(
    session: &Session<'_>,
    report: &Report,
    was_silent: &[String],
) -> Result<(), Failure> {
    let cluster = session.cluster();
    let is_machine = |slot: &Slot| slot.host.as_ref().is_some_and(|host| host.cloud_init);
    // A check that could not run names no host.
    let is_silent = |slot: &&Slot| {
        report.unreachable.contains(&slot.name)
            || (report.workers_down.is_none() && is_machine(slot))
    };
    let members = cluster.slots.iter().filter(|slot| slot.is_member());
    let silent = Vec::from_iter(members.filter(is_silent));
    if silent.is_empty() || session.at().is_paused(&cluster) {
        return Ok(());
    }
    let machines = silent.iter().filter(|slot| is_machine(slot));
    let request = Start {
        cluster: cluster.name.clone(),
        keys: Vec::from_iter(machines.map(|slot| cluster.key_of(&slot.name))),
    };
    let SilentHosts { started, lost } = match session.backend.start_stopped(&request) {
        Ok(hosts) => hosts,
        // The next check tries again.
        Err(error) => {
            tracing::warn!(cluster = cluster.name, %error, "cannot ask the provider about unreachable hosts");
            return Ok(());
        }
    };
    if !started.is_empty() {
        tracing::info!(cluster = cluster.name, keys = ?started, "started stopped hosts");
        // They get the time until the next check to boot, unless they have had it.
        let is_new = |slot: &&Slot| slot.disk.is_some() && !was_silent.contains(&slot.name);
        let mut booting = silent.iter().filter(|it| is_new(it));
        if booting.any(|slot| started.contains(&cluster.key_of(&slot.name))) {
            let due = clock::after(session.at().now, BOOT_TIME);
            session.update(|cluster| {
                cluster.check_at = due;
                if let Some(health) = &mut cluster.health {
                    health.needs_replacement = false;
                }
            })?;
        }
    }
    for slot in silent.iter().filter(|slot| {
        slot.stage != Stage::Unused
            && slot.host_loss() != Some(DiskLoss::Provider)
            && report.unreachable.contains(&slot.name)
            && lost.contains(&cluster.key_of(&slot.name))
    }) {
        tracing::warn!(
            cluster = cluster.name,
            node = slot.name,
            "the provider reports a host's disk as lost"
        );
        session.update(|cluster| {
            disks::report_host_loss(cluster, &slot.name, DiskLoss::Provider);
            cluster.check_at = 0;
        })?;
    }
    Ok(())
}

/// Releases the hosts of releasing slots, and any that an interrupted `acquire` has left behind. Then it deletes their disks.
pub(super) fn release(session: &Session<'_>) -> Result<(), Failure> {
    let at = session.at();
    let cluster = session.update(|it| slots::keep_for_data(it, at.now))?;
    let is_released = |slot: &&Slot| slot.state == SlotState::Releasing;
    let (listed, listed_disks) = session.backend.list(&cluster.name)?;
    let mut listed = BTreeSet::from_iter(listed);
    // A cloud's listing may lag behind.
    listed.extend(cluster.slots.iter().filter(is_released).filter_map(|slot| {
        Some(Listed {
            key: cluster.key_of(&slot.name),
            id: slot.host.as_ref()?.id.clone(),
        })
    }));
    listed.extend(cluster.kept_hosts.iter().map(|it| Listed {
        key: cluster.key_of(&it.node),
        id: it.host.id.clone(),
    }));
    let mut unwanted = Vec::new();
    for host in listed {
        match gate::decide(&cluster, Asset::Host(&host.key), &at) {
            Ok(permit) => unwanted.push((request(&cluster, host), permit)),
            Err(Refusal::Unknown) => {
                let message = format!(
                    "the provider lists the host {}, which the cluster's record never had: if the store is not out of date, release it yourself",
                    host.key
                );
                return Err(Failure::new(FailureKind::Provider, message));
            }
            Err(_) => {}
        }
    }
    if !unwanted.is_empty() {
        session.progress("Releasing hosts")?;
    }
    session.backend.each(unwanted.len(), &|index| {
        let (request, permit) = &unwanted[index];
        session.backend.release(request, permit)
    })?;
    let timeout = at.config.provider.timeout;
    let recorded = session.update(|cluster| {
        cluster.sweep_at = cluster
            .sweep_at
            .filter(|it| clock::plausible(*it, timeout, at.now) > at.now);
        // The `acquire` of a killed broker may still be running, and create its host after this listing.
        if cluster.slots.iter().filter(is_released).any(is_unfinished) {
            cluster.sweep_at = Some(clock::after(at.now, timeout));
        }
        let is_gone = |it: &&KeptHost| {
            let key = cluster.key_of(&it.node);
            unwanted.iter().any(|(released, _)| released.key == key)
        };
        let gone = Vec::from_iter(cluster.kept_hosts.iter().filter(is_gone).cloned());
        cluster.kept_hosts.retain(|it| !gone.contains(it));
        let left = cluster.slots.extract_if(.., |it| is_released(&&*it));
        let left = left.map(|it| (it.name, it.host, it.disk));
        let gone = gone.into_iter().map(|it| (it.node, Some(it.host), it.disk));
        let spent = left.chain(gone).filter_map(spent_disk);
        cluster.disks.spent.extend(spent);
        disks::note_unowned(cluster, &listed_disks);
    });
    recorded?;
    super::disks::release(session)
}

/// Whether a provider's call for a slot may have been interrupted.
fn is_unfinished(slot: &Slot) -> bool {
    slot.host.is_none()
        || slot.disk.as_ref().is_some_and(|it| it.device.is_none())
        || slot.successor().is_some_and(|it| it.host.is_none())
}

fn spent_disk((node, host, disk): (String, Option<Host>, Option<Disk>)) -> Option<SpentDisk> {
    Some(SpentDisk {
        id: disk?.device.map(|it| it.id),
        node,
        location: host.and_then(|it| it.location),
    })
}

fn request(cluster: &Cluster, Listed { key, id }: Listed) -> Release {
    let slot = cluster
        .slots
        .iter()
        .find(|it| cluster.key_of(&it.name) == key);
    // The mount of a data disk stays installed.
    let has_mount = |slot: &Slot| {
        slot.disk
            .as_ref()
            .is_some_and(|it| it.stage > DiskStage::Blank)
    };
    let unused =
        slot.filter(|it| it.stage == Stage::Unused && (it.unfit.is_some() || !has_mount(it)));
    let kept = cluster
        .kept_hosts
        .iter()
        .find(|it| cluster.key_of(&it.node) == key);
    let host = slot
        .and_then(|it| it.host.as_ref())
        .or(kept.map(|it| &it.host));
    Release {
        cluster: cluster.name.clone(),
        location: host.and_then(|it| it.location.clone()),
        key,
        id,
        condition: match unused.map(|it| &it.unfit) {
            None => Condition::Used,
            Some(None) => Condition::Unused,
            Some(Some(_)) => Condition::Unfit,
        },
        reason: unused.and_then(|it| it.unfit.clone()),
    }
}
