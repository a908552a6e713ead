//! Corrects a cluster's old record by what exists now. Pure.
//!
//! Nothing that the record was about to do is resumed: it may have been done, or undone, long ago.

use std::collections::BTreeMap;

use config::plans::Plan;
use config::roles::Role;

use crate::decisions::disks::note_unowned;
use crate::hosts::provider::{Listed, ListedDisk};
use crate::model::clock::Millis;
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::Host;
use crate::model::record::{
    Backup, Cluster, Device, Disk, DiskStage, Drift, Phase, Slot, SlotState, Stage,
};

/// Node numbers that are skipped. Hosts may have come and gone since the copy, and a provider's key is never used twice.
const NUMBER_GAP: u32 = 100;

/// What exists of a cluster.
pub(super) struct Found {
    /// The provider's hosts, by node name.
    pub(super) hosts: BTreeMap<String, Host>,
    /// The names in those hosts' keys, by node name.
    pub(super) machines: BTreeMap<String, String>,
    /// The provider's data disks.
    pub(super) disks: Vec<ListedDisk>,
    /// Its backup files, newest first.
    pub(super) backups: Vec<Backup>,
}

/// Returns the changes, for the operator. A deleted cluster's backups are kept at least until `purge_at`.
pub(super) fn reconcile(cluster: &mut Cluster, found: &Found, purge_at: Millis) -> Vec<String> {
    let mut notes = Vec::new();
    let known = BTreeMap::from_iter(
        cluster
            .data_disks()
            .map(|it| (it.0.to_owned(), it.1.clone())),
    );
    let has_adopted = hosts(cluster, &found.hosts, &mut notes);
    disks(cluster, &known, found, &mut notes);
    backups(cluster, &found.backups, &mut notes);

    let has_hosts = cluster.slots.iter().any(|it| it.state == SlotState::Active);
    let phase = match cluster.phase {
        Phase::Failed if !has_adopted => Phase::Failed,
        _ if has_hosts => Phase::Running,
        _ => Phase::Deleted,
    };
    if phase != cluster.phase {
        notes.push(match phase {
            Phase::Running => "mark it as running, since it has hosts".to_owned(),
            _ => "mark it as deleted, since it has no hosts".to_owned(),
        });
    }
    if cluster.operation.is_in_progress() {
        notes.push(format!("cancel its {:?}", cluster.operation.kind).to_lowercase());
        let failure = Failure::new(FailureKind::Step, "the broker's store was restored");
        cluster.operation.fail(failure, None, 0);
    }
    if phase == Phase::Running {
        fit_shape(cluster, &mut notes);
    }
    (cluster.phase, cluster.is_installed) = (phase, has_hosts);
    cluster.purge_at = cluster
        .purge_at
        .max(Some(purge_at))
        .filter(|_| phase == Phase::Deleted);
    (
        cluster.previous_shape,
        cluster.target_release,
        cluster.upgrade,
    ) = (None, None, None);
    (cluster.progress, cluster.sweep_at, cluster.maintenance) = (None, None, None);
    (cluster.health, cluster.drift, cluster.check_at) = (None, Drift::None, 0);
    (
        cluster.reconfiguration,
        cluster.restore_from,
        cluster.is_rolling_back,
    ) = (None, None, false);
    cluster.attempts.clear();
    notes
}

/// The role that a node's name stands for.
pub(super) fn role_of(cluster: &Cluster, node: &str) -> Role {
    match cluster.shape.topology {
        Plan::Single => Role::Single,
        Plan::Clustered if node.starts_with("master") => Role::Master,
        Plan::Clustered => Role::Worker,
    }
}

/// The listed hosts with their nodes' names. A host that has a data disk is that disk's node, and its predecessors are left out.
pub(super) fn by_node(
    cluster: &Cluster,
    hosts: Vec<Listed>,
    disks: &[ListedDisk],
) -> Vec<(String, Listed)> {
    let name = |key: &str| key[cluster.key_named("").len()..].to_owned();
    let holder = |node: &str| {
        let disk = disks.iter().find(|it| name(&it.key) == node);
        let attached = disk.and_then(|it| it.host.clone());
        attached.unwrap_or_else(|| cluster.key_of(node))
    };
    let of_disks = disks.iter().map(|it| name(&it.key));
    let slots = cluster.slots.iter().map(|it| it.name.clone());
    let kept = cluster.kept_hosts.iter().map(|it| it.node.clone());
    let nodes = Vec::from_iter(of_disks.chain(slots).chain(kept));
    let disks = cluster.data_disks().map(|it| it.1);
    let others = Vec::from_iter(disks.flat_map(Disk::other_machines));
    let with_node = |host: Listed| match nodes.iter().find(|node| holder(node) == host.key) {
        Some(node) => Some((node.clone(), host)),
        None => {
            let own = name(&host.key);
            (!nodes.contains(&own) && !others.contains(&&own)).then_some((own, host))
        }
    };
    hosts.into_iter().filter_map(with_node).collect()
}

/// Whether a node's data disk exists, and no host has it.
pub(super) fn is_between_hosts(cluster: &Cluster, node: &str, disks: &[ListedDisk]) -> bool {
    let key = cluster.key_named(node);
    disks.iter().any(|it| it.key == key && it.host.is_none())
}

/// Gives each node the disk that exists for it. One that is newer than the record may have data, so it is never formatted.
fn disks(
    cluster: &mut Cluster,
    known: &BTreeMap<String, Disk>,
    found: &Found,
    notes: &mut Vec<String>,
) {
    let prefix = cluster.key_named("");
    for slot in &mut cluster.slots {
        let machine = found.machines.get(&slot.name);
        slot.machine = machine.filter(|it| **it != slot.name).cloned();
        let key = format!("{prefix}{}", slot.name);
        let listed = found.disks.iter().filter(|it| it.key == key);
        slot.disk = listed.max_by_key(|it| it.host.is_some()).map(|listed| {
            let is_same = |disk: &&Disk| disk.device.as_ref().is_some_and(|it| it.id == listed.id);
            let known = known.get(&slot.name).filter(is_same).cloned();
            let disk = known.map_or_else(Disk::new, Disk::at_rest);
            Disk {
                stage: disk.stage.max(DiskStage::Formatted),
                ordered_bytes: listed.bytes,
                // The next `attach` gives the serial number.
                device: disk.device.clone().or_else(|| {
                    let (id, serial) = (listed.id.clone(), String::new());
                    Some(Device { id, serial })
                }),
                ..disk
            }
        });
    }
    let numbers = found
        .machines
        .values()
        .filter_map(|it| it.rsplit('-').next()?.parse().ok());
    let highest: u32 = numbers.max().unwrap_or(0);
    cluster.slots_created = cluster
        .slots_created
        .max(highest.saturating_add(NUMBER_GAP));
    cluster.disks.spent.clear();
    note_unowned(cluster, &found.disks);
    let unowned = cluster.disks.unowned.iter();
    notes.extend(unowned.map(|id| format!("leave the data disk {id} alone, which no node has")));
}

/// Returns whether it has adopted one.
fn hosts(cluster: &mut Cluster, hosts: &BTreeMap<String, Host>, notes: &mut Vec<String>) -> bool {
    for gone in cluster
        .slots
        .extract_if(.., |it| !hosts.contains_key(&it.name))
    {
        notes.push(format!(
            "forget {}, which the provider no longer has",
            gone.name
        ));
    }
    cluster.kept_hosts.retain(|it| hosts.contains_key(&it.node));
    let known = std::mem::take(&mut cluster.slots);
    for (node, host) in hosts {
        if cluster.kept_hosts.iter().any(|it| it.node == *node) {
            continue;
        }
        let role = role_of(cluster, node);
        let mut slot = Slot::new(node.clone(), role, cluster.shape.size_of(role));
        (slot.host, slot.stage) = (Some(host.clone()), Stage::Joined);
        match known.iter().find(|it| it.name == *node) {
            // This state is final, so it cannot be out of date.
            Some(it) if it.state == SlotState::Releasing => {
                (slot.state, slot.rolled_back) = (it.state, it.rolled_back.clone());
                slot.awaits_consent = it.needs_consent();
            }
            Some(it) => (slot.initial_size, slot.is_unread) = (it.initial_size, it.is_unread),
            None => notes.push(format!("adopt {node} ({})", host.address)),
        }
        cluster.slots.push(slot);
    }
    let number = |it: &Slot| it.name.rsplit('-').next()?.parse::<u32>().ok();
    cluster.slots.sort_by_key(number);
    let highest = cluster
        .slots
        .iter()
        .filter_map(number)
        .fold(cluster.slots_created, u32::max);
    cluster.slots_created = highest.saturating_add(NUMBER_GAP);
    cluster.slots.len() > known.len()
}

/// Makes the shape fit the hosts, so that none is removed as surplus.
fn fit_shape(cluster: &mut Cluster, notes: &mut Vec<String>) {
    let active = cluster
        .slots
        .iter()
        .filter(|it| it.state == SlotState::Active);
    let count = |role| active.clone().filter(|it| it.role == role).count();
    let shape = &mut cluster.shape;
    let workers = count(Role::Worker).min(*shape.topology.workers().end());
    if workers > 0 && workers != shape.workers {
        notes.push(format!(
            "change `workers` from {} to {workers}, which includes any spare",
            shape.workers
        ));
        (shape.workers, shape.parameters.workers) = (workers, Some(workers));
    }
    // Four masters are three with a spare, or five of which one has left.
    shape.masters = match count(Role::Master) {
        0 | 1 => shape.masters,
        2..=4 => shape.masters.max(3),
        _ => 5,
    };
}

fn backups(cluster: &mut Cluster, files: &[Backup], notes: &mut Vec<String>) {
    let mut known = std::mem::take(&mut cluster.backups);
    for file in files {
        let recorded = known.extract_if(.., |it| it.file == file.file).next();
        if recorded.is_none() {
            notes.push(format!("adopt the backup {}", file.file));
        }
        cluster
            .backups
            .push(recorded.unwrap_or_else(|| file.clone()));
    }
    notes.extend(
        known
            .iter()
            .map(|it| format!("forget the missing backup {}", it.file)),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, MONDAY};
    use crate::model::record::OperationKind;

    #[test]
    fn a_record_ends_up_with_exactly_the_hosts_that_exist_and_nothing_to_destroy() {
        let nodes = [
            "master-1",
            "master-2",
            "worker-4",
            "worker-5",
            "worker-6",
            "worker-300",
        ];
        let phases = [
            Phase::Creating,
            Phase::Running,
            Phase::Deleting,
            Phase::Deleted,
        ];
        for (subset, phase) in (0..1 << nodes.len()).flat_map(|it| phases.map(|phase| (it, phase)))
        {
            let mut cluster = fixtures::running();
            cluster.begin(OperationKind::Delete, 0);
            (cluster.phase, cluster.purge_at) = (phase, Some(1));
            cluster.slots[4].state = SlotState::Leaving;
            let existing = nodes
                .iter()
                .zip(0_u8..)
                .filter(|it| subset & (1 << it.1) != 0);
            let hosts =
                existing.map(|(node, it)| ((*node).to_owned(), Host::at([192, 0, 2, it].into())));
            let found = Found {
                hosts: hosts.collect(),
                machines: BTreeMap::new(),
                disks: Vec::new(),
                backups: Vec::new(),
            };
            reconcile(&mut cluster, &found, MONDAY);

            assert_eq!(cluster.slots.len(), found.hosts.len());
            for slot in &cluster.slots {
                assert_eq!(slot.host.as_ref(), found.hosts.get(&slot.name));
                assert_eq!((slot.state, slot.stage), (SlotState::Active, Stage::Joined));
                let peers = cluster.slots.iter().filter(|it| it.role == slot.role);
                assert!(peers.count() <= cluster.shape.count(slot.role));
                assert!(slot.name[7..].parse::<u32>().unwrap() < cluster.slots_created);
            }
            assert!(!cluster.operation.is_in_progress());
            assert_eq!(cluster.phase == Phase::Running, subset != 0);
            assert_eq!(cluster.purge_at, (subset == 0).then_some(MONDAY));
        }
    }

    #[test]
    fn a_disk_that_has_moved_since_the_record_stays_with_its_node_and_is_never_blank() {
        let mut cluster = fixtures::running();
        let listed = ["master-1", "worker-4", "worker-900"].map(|name| Listed {
            key: cluster.key_named(name),
            id: name.to_owned(),
        });
        let disks = [("worker-4", Some("worker-900")), ("worker-7", None)];
        let disks = disks.map(|(node, machine)| ListedDisk {
            key: cluster.key_named(node),
            id: format!("disk of {node}"),
            bytes: 30 << 30,
            host: machine.map(|it| cluster.key_named(it)),
        });
        let nodes = by_node(&cluster, listed.into(), &disks);
        let host = |(node, _): &(String, Listed)| (node.clone(), Host::at([192, 0, 2, 1].into()));
        let found = Found {
            hosts: nodes.iter().map(host).collect(),
            machines: nodes.into_iter().map(|it| (it.0, it.1.id)).collect(),
            disks: disks.into(),
            backups: Vec::new(),
        };
        reconcile(&mut cluster, &found, MONDAY);

        let machines = cluster.slots.iter().map(|it| (&*it.name, it.machine()));
        let expected = [("master-1", "master-1"), ("worker-4", "worker-900")];
        assert_eq!(Vec::from_iter(machines), expected);
        let disk = cluster.slots[1].disk.as_ref().unwrap();
        assert!(disk.stage > DiskStage::Blank && cluster.slots_created > 900);
        assert_eq!(cluster.disks.unowned, ["disk of worker-7"]);
    }
}
