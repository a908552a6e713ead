//! Which nodes have data disks, how far those may grow, and which disks nothing owns. Pure.

use config::roles::Role;

use crate::hosts::provider::ListedDisk;
use crate::model::bounds::bounded;
use crate::model::record::{Cluster, Disk, DiskLoss, DiskStage, Shape, Slot, SlotState, Stage};
use crate::model::situation::Situation;

/// Disks grow in steps of this size, so that few claims have to wait for one.
const STEP_BYTES: u64 = 10 << 30;

/// Why a disk grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Growth {
    /// For a new claim, or a larger one.
    Claim,
    /// For data that exists elsewhere, and so counts twice for a while.
    Copy,
}

/// Several masters replicate their state, and need none.
pub(crate) fn is_wanted(role: Role, shape: &Shape) -> bool {
    role != Role::Master || shape.masters == 1
}

/// A slot's disk, if that may hold the only copy of the node's data, and a new host can take it over.
pub(crate) fn of_node<'a>(cluster: &Cluster, slot: &'a Slot) -> Option<&'a Disk> {
    let is_peer = |it: &Slot| {
        it.role.is_master()
            && it.name != slot.name
            && it.stage != Stage::Unused
            && it.state != SlotState::Releasing
    };
    let is_replicated = slot.role == Role::Master && cluster.slots.iter().any(is_peer);
    let disk = slot.disk.as_ref();
    disk.filter(|it| it.stage > DiskStage::Blank && slot.stage != Stage::Unused && !is_replicated)
}

/// Records a report that a node's host is gone. What is on its data disk is not.
pub(crate) fn report_host_loss(cluster: &mut Cluster, node: &str, source: DiskLoss) {
    let outlives = cluster
        .slot(node)
        .is_some_and(|it| of_node(cluster, it).is_some());
    let Some(slot) = cluster.slot_mut(node) else {
        return;
    };
    let loss = match &mut slot.disk {
        Some(disk) if outlives => &mut disk.host_loss,
        _ => &mut slot.disk_loss,
    };
    if *loss != Some(DiskLoss::Provider) {
        *loss = Some(source);
    }
}

/// The size that gives a disk this much more room. A worker keeps a tenth free, and the file system needs some.
pub(crate) fn size_for(disk: &Disk, missing_bytes: u64) -> u64 {
    let needed = disk
        .bytes
        .saturating_add(missing_bytes.saturating_add(missing_bytes / 7));
    let steps = needed.div_ceil(STEP_BYTES);
    steps.saturating_mul(STEP_BYTES).max(disk.ordered_bytes)
}

/// The size up to which one of a cluster's disks may grow. `fleet` has the tenant's other clusters.
pub(crate) fn limit<'a>(
    cluster: &Cluster,
    disk: &Disk,
    growth: Growth,
    fleet: impl Iterator<Item = &'a Cluster>,
    at: &Situation<'_>,
) -> u64 {
    let others = fleet.filter(|it| it.tenant == cluster.tenant && it.name != cluster.name);
    let used = others.map(Cluster::disk_bytes).sum::<u64>() + cluster.disk_bytes();
    let quota = at.config.quota_of(&cluster.tenant).disks;
    let allowed = match growth {
        Growth::Claim => quota,
        Growth::Copy => 2 * quota,
    };
    disk.ordered_bytes + allowed.saturating_sub(used)
}

/// Records the listed disks that belong to none of the cluster's nodes.
pub(crate) fn note_unowned(cluster: &mut Cluster, listed: &[ListedDisk]) {
    let spent = cluster.disks.spent.iter().map(|it| &*it.node);
    let owners = cluster.data_disks().map(|(node, _)| node).chain(spent);
    let keys = Vec::from_iter(owners.map(|node| cluster.key_named(node)));
    let unowned = listed.iter().filter(|it| !keys.contains(&it.key));
    cluster.disks.unowned = bounded(&Vec::from_iter(unowned.map(|it| it.id.clone())));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, MONDAY};

    #[test]
    fn the_disks_of_all_of_a_tenants_clusters_share_its_quota() {
        let with_disk = |name: &str, tenant: &str, gib: u64| {
            let mut cluster = fixtures::running();
            (cluster.name, cluster.tenant) = (name.to_owned(), tenant.to_owned());
            cluster.slots[3].disk = Some(Disk {
                ordered_bytes: gib << 30,
                ..Disk::new()
            });
            cluster
        };
        let fleet = [
            with_disk("k1", "a", 100),
            with_disk("k2", "a", 900),
            with_disk("k3", "b", 900),
        ];
        let disk = fleet[0].slots[3].disk.as_ref().unwrap();
        let gib =
            |growth| limit(&fleet[0], disk, growth, fleet.iter(), &fixtures::at(MONDAY)) >> 30;
        assert_eq!((gib(Growth::Claim), gib(Growth::Copy)), (124, 1148));
    }

    #[test]
    fn a_disk_grows_in_steps_and_no_number_from_a_worker_overflows() {
        let disk = Disk::new();
        assert_eq!(size_for(&disk, 1) >> 30, 30);
        assert_eq!(size_for(&disk, 70 << 30) >> 30, 100);
        assert_eq!(size_for(&disk, u64::MAX), u64::MAX);
    }
}
