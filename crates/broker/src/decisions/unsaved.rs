//! Tracks the writes that only one host's disk has, and that no volume in service has. Pure.
//!
//! Such writes arise when a restore takes the place of a worker that is away, when an undelete fails after its pods have started, and
//! when a cluster is deleted whose volumes cannot all be backed up. The slot or the kept host names their claims until a restore point has them, and the gate goes by that.

use std::collections::BTreeSet;

use config::roles::Role;

use crate::driver::{BackupReport, Report};
use crate::model::bounds::{MAX_ITEMS, bounded};
use crate::model::record::{Cluster, Slot, SlotState, Stage, SupersededData};

/// Older restore points of superseded data are only in the list of restore points.
const MAX_ANNOUNCED: usize = 5;

/// The hosts that may have superseded data to back up, as workers of the cluster, each with whether it has left.
pub(crate) fn candidates(cluster: &Cluster) -> Vec<(Slot, bool)> {
    let members = cluster.slots.iter().filter(|it| {
        it.is_member() && !it.rolled_back.is_empty() && !cluster.is_unreachable(&it.name)
    });
    let kept = cluster
        .kept_hosts
        .iter()
        .filter(|it| !it.is_given_up && !it.is_backed_up);
    let kept = kept.map(|it| Slot {
        host: Some(it.host.clone()),
        machine: it.machine.clone(),
        stage: Stage::Joined,
        ..Slot::new(it.node.clone(), Role::Worker, cluster.shape.size)
    });
    let members = members.map(|it| (it.clone(), false));
    members.chain(kept.map(|it| (it, true))).collect()
}

/// Records the backup of a host's superseded data. Without claims, the host had none.
pub(crate) fn record_backup(cluster: &mut Cluster, data: &SupersededData) {
    if let Some(kept) = cluster
        .kept_hosts
        .iter_mut()
        .find(|it| it.node == data.node)
    {
        // A volume that is no image, such as a host path, is never backed up.
        kept.claims.truncate(MAX_ITEMS);
        kept.claims.retain(|it| !data.claims.contains(it));
        (kept.is_backed_up, kept.has_returned) = (true, true);
    } else {
        // Only a check clears a member's claims, because a restore in its place may be under way.
        cluster.check_at = 0;
    }
    if !data.claims.is_empty() {
        let announced = &mut cluster.volumes.superseded;
        announced.retain(|it| it.point != data.point);
        announced.insert(
            0,
            SupersededData {
                claims: bounded(&data.claims),
                ..data.clone()
            },
        );
        announced.truncate(MAX_ANNOUNCED);
    }
}

/// Records that a host has responded, but that the backup of its superseded data has failed.
pub(crate) fn record_return(cluster: &mut Cluster, node: &str) {
    for kept in cluster.kept_hosts.iter_mut().filter(|it| it.node == node) {
        kept.has_returned = true;
    }
}

/// Marks the hosts that an unfinished undelete must keep, because pods may have written to the volumes that it has restored.
///
/// No restore point is taken of them: that of a partly restored cluster would become the newest.
pub(crate) fn spare_restored_hosts(cluster: &mut Cluster, check: &Report) {
    for index in 0..cluster.slots.len() {
        let claims = bounded(cluster.claims_on(&cluster.slots[index].name));
        let slot = &mut cluster.slots[index];
        if may_have_volumes(slot) && !check.without_volumes.contains(&slot.name) {
            (slot.awaits_consent, slot.rolled_back) = (true, claims);
        }
    }
}

/// The claims that should be in a backup, but are not.
pub(crate) fn missed_claims(report: &BackupReport) -> BTreeSet<&str> {
    let missed = report
        .volumes
        .iter()
        .filter(|it| it.failure.is_some() || it.is_skipped);
    missed.map(|it| it.claim.as_str()).collect()
}

/// Marks the workers that a tenant's delete must keep for an undelete, because they have superseded data, or claims that its final
/// backup has `missed`.
pub(crate) fn spare_absent_hosts(cluster: &mut Cluster, missed: &BTreeSet<&str>, check: &Report) {
    for slot in cluster.slots.iter_mut().filter(|it| may_have_volumes(it)) {
        let claims = check.claims_on(&slot.name);
        let is_unknown = claims.is_none();
        let mut unsaved = claims.unwrap_or_default();
        unsaved.retain(|it| missed.contains(it.as_str()) && !slot.may_lose(it));
        if is_unknown || !unsaved.is_empty() || !slot.rolled_back.is_empty() {
            let all = BTreeSet::from_iter(unsaved.into_iter().chain(slot.rolled_back.drain(..)));
            (slot.awaits_consent, slot.rolled_back) = (true, bounded(&Vec::from_iter(all)));
        }
    }
}

fn may_have_volumes(slot: &Slot) -> bool {
    let has_disk = slot.stage != Stage::Unused && slot.state != SlotState::Releasing;
    slot.role.is_worker() && has_disk && slot.disk_loss.is_none()
}

/// Marks the hosts that a delete must keep, because they may have writes that its final restore point lacks.
///
/// `point` is `None` if it failed. `check` was made after it, and is recorded.
pub(crate) fn spare_hosts(cluster: &mut Cluster, point: Option<&BackupReport>, check: &Report) {
    let results = point.iter().flat_map(|it| &it.volumes);
    let saved = results.filter(|it| it.failure.is_none() && !it.is_skipped);
    let saved = BTreeSet::from_iter(saved.map(|it| &it.claim));
    for index in 0..cluster.slots.len() {
        let slot = &cluster.slots[index];
        if !may_have_volumes(slot) {
            continue;
        }
        let failed = point.and_then(|it| it.unsaved.get(&slot.name));
        let is_read = point.is_some() && failed.is_none() && slot.state != SlotState::Dead;
        let listed = check.claims_on(&slot.name);
        // Only the API knows of a claim on a host path, which may be newer than the last check.
        let is_unknown = listed.is_none();
        let claims = listed.unwrap_or_else(|| match is_read {
            true => cluster.claims_at_risk(&slot.name).to_vec(),
            false => cluster.claims_on(&slot.name).to_vec(),
        });
        let mut unsaved = BTreeSet::from_iter(claims.iter().filter(|it| !saved.contains(it)));
        unsaved.extend(failed.into_iter().flatten().chain(&slot.rolled_back));
        let unsaved = bounded(&Vec::from_iter(unsaved.into_iter().cloned()));
        let slot = &mut cluster.slots[index];
        slot.awaits_consent = is_unknown || !unsaved.is_empty();
        slot.is_backed_up = is_read && unsaved.is_empty();
        slot.is_unread &= !is_read;
        slot.rolled_back = unsaved;
    }
    for kept in &mut cluster.kept_hosts {
        kept.awaits_consent |= kept.is_needed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decisions::{gate, slots};
    use crate::driver::VolumeResult;
    use crate::fixtures::{self, MONDAY};

    #[test]
    fn a_returned_host_is_released_only_once_all_its_claims_are_backed_up() {
        let release_at = |events: &dyn Fn(&mut Cluster)| {
            let mut cluster = fixtures::running();
            let slot = cluster.slot_mut("worker-4").unwrap();
            slot.state = SlotState::Releasing;
            slot.rolled_back = vec!["shop/db".to_owned(), "shop/files".to_owned()];
            slots::keep_for_data(&mut cluster, MONDAY);
            events(&mut cluster);
            gate::release_at(&cluster, 0, &fixtures::at(MONDAY))
        };
        let saved = |claims: &[&str]| SupersededData {
            point: "worker-4-1".to_owned(),
            node: "worker-4".to_owned(),
            claims: claims.iter().map(|&it| it.to_owned()).collect(),
        };
        assert!(release_at(&|_| ()) > Some(MONDAY));
        assert_eq!(release_at(&|it| record_return(it, "worker-4")), None);
        assert_eq!(
            release_at(&|it| record_backup(it, &saved(&["shop/db"]))),
            None
        );
        let all = saved(&["shop/db", "shop/files"]);
        assert_eq!(release_at(&|it| record_backup(it, &all)), Some(0));
    }

    fn spared(point: Option<&BackupReport>, check: &Report) -> Vec<String> {
        let mut cluster = fixtures::running();
        spare_hosts(&mut cluster, point, check);
        let spared = cluster.slots.iter().filter(|it| it.awaits_consent);
        Vec::from_iter(spared.map(|it| format!("{} {}", it.name, it.rolled_back.join(","))))
    }

    #[test]
    fn a_tenants_delete_keeps_only_the_workers_whose_protected_claims_it_has_missed() {
        let claims = [("worker-4", "shop/db"), ("worker-5", "shop/no-backup")];
        let check = Report {
            claims: Some(
                claims
                    .map(|it| (it.0.to_owned(), vec![it.1.to_owned()]))
                    .into(),
            ),
            ..Report::default()
        };
        let mut cluster = fixtures::running();
        spare_absent_hosts(&mut cluster, &["shop/db"].into(), &check);
        let spared = cluster.slots.iter().filter(|it| it.awaits_consent);
        assert_eq!(Vec::from_iter(spared.map(|it| &*it.name)), ["worker-4"]);
    }

    #[test]
    fn a_delete_keeps_the_workers_that_its_final_point_has_not_read_in_full() {
        let claims = [("worker-4", "shop/db"), ("worker-5", "shop/cache")];
        let with_api = Report {
            claims: Some(
                claims
                    .map(|it| (it.0.to_owned(), vec![it.1.to_owned()]))
                    .into(),
            ),
            ..Report::default()
        };
        let point = BackupReport {
            volumes: vec![VolumeResult {
                claim: "shop/db".to_owned(),
                ..VolumeResult::default()
            }],
            ..BackupReport::default()
        };
        assert_eq!(spared(Some(&point), &with_api), ["worker-5 shop/cache"]);
        assert_eq!(
            spared(None, &with_api),
            ["worker-4 shop/db", "worker-5 shop/cache"]
        );

        let without_api = Report::default();
        for point in [Some(&point), None] {
            assert_eq!(spared(point, &without_api), ["worker-4 ", "worker-5 "]);
        }
    }
}
