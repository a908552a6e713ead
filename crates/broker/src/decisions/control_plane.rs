//! When a cluster that has lost etcd's quorum gets new masters from its newest restore point. Pure.
//!
//! That loses the changes to its objects since the point, so it waits for a master that may return: each lost master's disk must
//! have been reported gone, or its loss accepted. The lost masters stay in the record until the restore is about to change their
//! substitutes, and `restore_from` is set from then until it has finished. Meanwhile no ordinary apply may run, which would create
//! an empty cluster, and no worker leaves, because a restore does not ask the gate.

use config::roles::Role;

use crate::model::bounds::bounded;
use crate::model::clock::after;
use crate::model::record::{Cluster, Consent, DiskLoss, Phase, Shape, Slot, SlotState, Stage};
use crate::model::situation::Situation;

/// A restore of the control plane that can start or continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Recovery {
    /// The masters that leave. None are left if an earlier attempt was interrupted.
    pub(crate) lost: Vec<String>,
    /// The newest backup's file.
    pub(crate) file: String,
}

/// The restore that the last check calls for. It needs every master that stays.
pub(crate) fn recovery(cluster: &Cluster, at: &Situation<'_>) -> Option<Recovery> {
    let file = cluster.backups.first()?.file.clone();
    let masters = cluster.slots.iter().filter(|it| {
        it.role.is_master() && it.stage != Stage::Unused && it.state != SlotState::Releasing
    });
    let (lost, survivors): (Vec<_>, Vec<_>) =
        masters.partition(|it| it.is_departing() || is_written_off(cluster, it, at));
    let voters = survivors.iter().filter(|it| it.stage == Stage::Joined);
    let has_lost_quorum = cluster.phase == Phase::Running
        && cluster.without_api_since().is_some()
        && lost.iter().any(|it| it.is_member())
        && voters.count() <= lost.len()
        && !at.is_paused(cluster);
    let is_possible = survivors.iter().all(|it| !cluster.is_unreachable(&it.name));
    (is_possible && (has_lost_quorum || cluster.is_restoring_control_plane())).then(|| Recovery {
        lost: lost.iter().map(|it| it.name.clone()).collect(),
        file,
    })
}

fn is_written_off(cluster: &Cluster, slot: &Slot, at: &Situation<'_>) -> bool {
    let delay = at.config.maintenance.replace_after;
    let is_due = |since| !delay.is_zero() && after(since, delay) <= at.now;
    // A single host has volumes too, and their tenant may have limited what an automatic restore loses.
    let is_limited = slot.role == Role::Single && cluster.shape.parameters.max_data_loss.is_some();
    cluster.is_unreachable(&slot.name)
        && match slot.disk_loss {
            _ if slot.consent == Some(Consent::Operator) => true,
            Some(DiskLoss::Operator) => true,
            Some(DiskLoss::Provider) => {
                let since = match cluster.without_api_since() {
                    // The other masters may serve, although their restore waits for this one.
                    None if cluster.is_restoring_control_plane() => cluster.down_since(&slot.name),
                    since => since,
                };
                !is_limited && since.is_some_and(is_due)
            }
            None => false,
        }
}

impl Recovery {
    /// Whether the masters that stay and the new ones fill the shape.
    pub(crate) fn has_substitutes(&self, cluster: &Cluster, shape: &Shape) -> bool {
        let masters = cluster.members(shape.master_role());
        masters.filter(|it| !self.lost.contains(&it.name)).count() >= shape.masters
    }

    /// Passes the point of no return. It can be repeated.
    pub(crate) fn begin(&self, cluster: &mut Cluster) {
        for index in 0..cluster.slots.len() {
            let claims = bounded(cluster.claims_on(&cluster.slots[index].name));
            let slot = &mut cluster.slots[index];
            if self.lost.contains(&slot.name) {
                slot.state = SlotState::Releasing;
                if slot.disk_loss != Some(DiskLoss::Provider) {
                    slot.rolled_back = claims;
                }
                continue;
            }
            if slot.is_departing() {
                slot.state = SlotState::Active;
            }
            slot.is_unread |=
                slot.role == Role::Worker && slot.is_member() && slot.stage != Stage::Unused;
        }
        cluster.restore_from = Some(self.file.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, HOUR, MINUTE, MONDAY};
    use crate::model::record::Backup;

    /// A cluster whose first `count` masters have been unreachable for this long.
    fn without_masters(count: usize, duration: u64) -> Cluster {
        let mut cluster = fixtures::running();
        cluster.backups = vec![Backup {
            file: "newest".to_owned(),
            taken: MONDAY - 2 * HOUR,
            release: cluster.release.clone(),
            bytes: 1,
            keys: Vec::new(),
            has_volumes: true,
            is_expired: false,
        }];
        let health = cluster.health.as_mut().unwrap();
        health.unknown_since = Some(MONDAY - duration);
        health.unreachable = (1..=count).map(|it| format!("master-{it}")).collect();
        cluster
    }

    fn lost(cluster: &Cluster) -> Option<String> {
        recovery(cluster, &fixtures::at(MONDAY)).map(|it| it.lost.join(" "))
    }

    #[test]
    fn masters_are_awaited_until_every_unreachable_one_is_reported_lost() {
        let mut cluster = without_masters(2, 100 * HOUR);
        assert_eq!(lost(&cluster), None);
        cluster.slots[0].disk_loss = Some(DiskLoss::Operator);
        assert_eq!(lost(&cluster), None);
        cluster.slots[1].disk_loss = Some(DiskLoss::Provider);
        assert_eq!(lost(&cluster).as_deref(), Some("master-1 master-2"));
        cluster.is_paused = true;
        assert_eq!(lost(&cluster), None);
    }

    #[test]
    fn a_providers_report_counts_after_the_delay_and_a_minority_needs_no_restore() {
        for (count, minutes, is_due) in [(2, 9, false), (2, 10, true), (1, 60, false)] {
            let mut cluster = without_masters(count, minutes * MINUTE);
            for slot in &mut cluster.slots[..count] {
                slot.disk_loss = Some(DiskLoss::Provider);
            }
            assert_eq!(lost(&cluster).is_some(), is_due, "{count} {minutes}");
        }
    }

    #[test]
    fn no_worker_leaves_during_the_restore_which_continues_after_an_interruption() {
        let mut cluster = without_masters(3, HOUR);
        for slot in &mut cluster.slots[..3] {
            slot.disk_loss = Some(DiskLoss::Operator);
        }
        cluster.slots[3].state = SlotState::Leaving;
        let recovery = recovery(&cluster, &fixtures::at(MONDAY)).unwrap();
        recovery.begin(&mut cluster);
        assert_eq!(cluster.members(Role::Worker).count(), 2);
        cluster.health.as_mut().unwrap().unknown_since = None;
        assert_eq!(lost(&cluster).as_deref(), Some(""));
    }
}
