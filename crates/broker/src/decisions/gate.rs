//! The one decision through which a host, a volume or a backup is given up. Pure.
//!
//! Every call that destroys something takes a [`Permit`], which only [`decide`] makes.

use config::roles::Role;
use deletion::{Expiry, Reason};

use crate::decisions::{disks, volumes};
use crate::driver::{NodeFacts, Report};
use crate::model::clock::{Millis, after};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Cluster, Disk, DiskStage, Phase, Slot, SlotState, Stage};
use crate::model::situation::Situation;

/// A tenant can kill its own workers, and must not hold the provider's hosts that way.
const MAX_KEPT_HOSTS: usize = 2;

/// Something of a cluster that can be given up.
#[derive(Clone, Copy)]
pub(crate) enum Asset<'a> {
    /// A node with its volumes. The facts must have been observed just before.
    Node(&'a Slot, &'a NodeFacts),
    /// The writes since the backups in the facts' `rollbacks`, on a node that is down and stays.
    RecentWrites(&'a Slot, &'a NodeFacts),
    /// All nodes.
    Installation,
    /// The provider's host with this key, and any data disk of its node.
    Host(&'a str),
    /// A node's host without its data disk, which another host takes over. The check must have been made just before.
    Machine(&'a Slot, &'a Report),
    /// The data disk of the node with this name.
    Disk(&'a str),
    /// An older backup, just after a new one was verified.
    Backup { index: usize, others: OtherBytes },
    /// All backups, and the record.
    Archive,
}

/// What a tenant's backups take besides one cluster's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OtherBytes {
    /// The files of its other clusters.
    pub(crate) files: u64,
    /// Those, and what the volumes of all its clusters need.
    pub(crate) total: u64,
}

/// Proof that the gate has agreed.
pub(crate) struct Permit(Expiry);

impl Permit {
    /// Why the backups that it was given for may be deleted.
    pub(crate) fn backup_reason(&self) -> Reason {
        Reason::Expired(self.0)
    }
}

/// Why something stays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// Nobody has accepted the loss of these claims' volumes.
    Claims(Vec<String>),
    /// A reset would delete superseded data of these claims, which is not backed up yet.
    Superseded(Vec<String>),
    /// It was to be removed without a drain, but is up.
    Recovered,
    /// It is in use, or its retention has not expired.
    Needed,
    /// The facts are missing.
    Unknown,
}

pub(crate) fn decide(
    cluster: &Cluster,
    asset: Asset<'_>,
    at: &Situation<'_>,
) -> Result<Permit, Refusal> {
    let is_unneeded = match asset {
        Asset::Node(slot, facts) => check_node(cluster, slot, facts, at).map(|()| true)?,
        Asset::RecentWrites(_, facts) if facts.is_up == Some(true) => {
            return Err(Refusal::Recovered);
        }
        Asset::RecentWrites(slot, facts) => {
            let only_rollbacks = NodeFacts {
                claims: Some(Vec::new()),
                ..facts.clone()
            };
            check_node(cluster, slot, &only_rollbacks, at).map(|()| true)?
        }
        // A failed cluster spares the hosts with restored volumes, and `Deleting` follows a request and the final backup.
        Asset::Installation => matches!(cluster.phase, Phase::Failed | Phase::Deleting),
        Asset::Host(key) => has_left(cluster, key, at)?,
        Asset::Machine(slot, report) => check_machine(cluster, slot, report).map(|()| true)?,
        // Only the release of its node's host, for which the gate has judged the disk's data, makes it spent.
        Asset::Disk(node) => {
            cluster.disks.spent.iter().any(|it| it.node == node)
                && cluster.data_disks().all(|it| it.0 != node)
        }
        Asset::Backup { index, others } => is_superseded(cluster, index, others, at),
        Asset::Archive => {
            cluster.phase == Phase::Deleted
                && cluster.kept_hosts.is_empty()
                && !cluster.has_disks()
                && purge_at(cluster, at).is_some_and(|it| it <= at.now)
        }
    };
    let expiry = match asset {
        Asset::Backup { index, .. } if index < at.config.backups.keep => Expiry::Quota,
        _ => Expiry::Retention,
    };
    is_unneeded.then_some(Permit(expiry)).ok_or(Refusal::Needed)
}

fn check_node(
    cluster: &Cluster,
    slot: &Slot,
    facts: &NodeFacts,
    at: &Situation<'_>,
) -> Result<(), Refusal> {
    if slot.stage == Stage::Unused {
        return Ok(());
    }
    let (is_up, claims) = facts
        .is_up
        .zip(facts.claims.as_ref())
        .ok_or(Refusal::Unknown)?;
    if is_up && slot.state == SlotState::Dead {
        return Err(Refusal::Recovered);
    }
    // Going back in time is a loss too.
    let too_old = facts
        .rollbacks
        .iter()
        .filter(|it| volumes::is_too_old(cluster, &slot.name, *it.1, at));
    // Without a backup, a volume has nothing to wait for once its disk is gone.
    let is_gone =
        |claim: &String| slot.disk_loss.is_some() && !is_up && !facts.rollbacks.contains_key(claim);
    let needed: Vec<String> = claims
        .iter()
        .filter(|it| !is_gone(it))
        .chain(too_old.map(|it| it.0).filter(|it| !claims.contains(it)))
        .filter(|it| !slot.may_lose(it))
        .cloned()
        .collect();
    if !needed.is_empty() {
        return Err(Refusal::Claims(needed));
    }
    // A node that is down is not reset, and its host is kept.
    let is_reset = is_up || slot.state == SlotState::Leaving;
    let superseded = slot.rolled_back.iter().filter(|it| !slot.may_lose(it));
    match Vec::from_iter(superseded.cloned()) {
        claims if is_reset && !claims.is_empty() => Err(Refusal::Superseded(claims)),
        _ => Ok(()),
    }
}

/// Nothing is lost with a host if all of its node's data is on the data disk.
fn check_machine(cluster: &Cluster, slot: &Slot, report: &Report) -> Result<(), Refusal> {
    let disk = disks::of_node(cluster, slot).ok_or(Refusal::Needed)?;
    if disk.is_host_destroyed {
        return Ok(());
    }
    let is_gone = disk.host_loss.is_some();
    let elsewhere = match slot.role {
        _ if disk.stage != DiskStage::InService && !is_gone => return Err(Refusal::Needed),
        Role::Master => Some(Vec::new()),
        Role::Worker => report.off_disk(&slot.name),
        // Its own API knows of a claim on a host path, which may be newer than the last check.
        Role::Single => {
            let health = cluster.health.as_ref().filter(|_| is_gone);
            health.map(|it| it.off_disk.get(&slot.name).cloned().unwrap_or_default())
        }
    };
    match elsewhere.ok_or(Refusal::Unknown)? {
        claims if claims.is_empty() => Ok(()),
        claims => Err(Refusal::Claims(claims)),
    }
}

fn has_left(cluster: &Cluster, key: &str, at: &Situation<'_>) -> Result<bool, Refusal> {
    let staying = cluster
        .slots
        .iter()
        .filter(|it| it.state != SlotState::Releasing);
    let mut others = staying
        .flat_map(|it| &it.disk)
        .flat_map(Disk::other_machines);
    if others.any(|machine| cluster.key_named(machine) == key) {
        return Ok(false);
    }
    if let Some(index) = cluster
        .kept_hosts
        .iter()
        .position(|it| cluster.key_of(&it.node) == key)
    {
        return Ok(release_at(cluster, index, at).is_some_and(|it| it <= at.now));
    }
    if let Some(slot) = cluster
        .slots
        .iter()
        .find(|it| cluster.key_of(&it.name) == key)
    {
        return Ok(slot.state == SlotState::Releasing && !slot.has_unsaved_data());
    }
    // An interrupted `acquire` has a number that this record gave out. Any other host is newer than the record.
    let number = key.rsplit('-').next().and_then(|it| it.parse::<u32>().ok());
    match number {
        Some(number) if number <= cluster.slots_created => Ok(true),
        _ => Err(Refusal::Unknown),
    }
}

fn is_superseded(cluster: &Cluster, index: usize, others: OtherBytes, at: &Situation<'_>) -> bool {
    let (config, backup) = (&at.config.backups, &cluster.backups[index]);
    // The new key may be a mistake, so the old key's backups stay as long as a deleted cluster's.
    let kept_until = after(
        backup.taken.max(at.controls.steady_since),
        config.undelete_within,
    );
    if index == 0 || (at.policy.lacks_key(backup) && at.now < kept_until) {
        return false;
    }
    let own_bytes: u64 = cluster.backups[..=index].iter().map(|it| it.bytes).sum();
    let is_over_quota = own_bytes + others.files > config.quota_bytes
        || own_bytes + others.total > at.config.total_backup_quota_of(&cluster.tenant);
    backup.is_expired || index >= config.keep || is_over_quota
}

/// When one of the kept hosts may be released; `None` if no time releases it. After a gap in the clock, its time starts again.
pub(crate) fn release_at(cluster: &Cluster, index: usize, at: &Situation<'_>) -> Option<Millis> {
    let kept = &cluster.kept_hosts[index];
    let newer = cluster.kept_hosts[index + 1..].iter();
    let is_surplus = newer.filter(|it| !it.awaits_consent).count() >= MAX_KEPT_HOSTS;
    if !kept.is_needed() {
        Some(0)
    } else if kept.awaits_consent {
        purge_at(cluster, at).filter(|_| cluster.phase == Phase::Deleted)
    } else if is_surplus || cluster.phase != Phase::Running {
        Some(0)
    } else if kept.has_returned {
        None
    } else {
        Some(after(
            kept.since.min(at.now).max(at.controls.steady_since),
            at.config.maintenance.keep_replaced_for,
        ))
    }
}

/// When a deleted cluster's backups expire. After a gap in the clock, their retention starts again.
pub(crate) fn purge_at(cluster: &Cluster, at: &Situation<'_>) -> Option<Millis> {
    let earliest = after(at.controls.steady_since, at.config.backups.undelete_within);
    cluster.purge_at.map(|it| it.max(earliest))
}

impl Refusal {
    /// The failure of a task that needed `name` to go.
    pub(crate) fn of(&self, name: &str) -> Failure {
        let (kind, message) = match self {
            Self::Claims(claims) => (
                FailureKind::DataLoss,
                format!(
                    "removing {name} would delete volumes that cannot be moved: delete their claims, or list them in the parameter accept_data_loss: {}",
                    claims.join(", ")
                ),
            ),
            Self::Superseded(claims) => (
                FailureKind::DataLoss,
                format!(
                    "removing {name} would delete data that a restore has superseded, and that is not backed up yet: try again after the next restore point, or list these claims in the parameter accept_data_loss: {}",
                    claims.join(", ")
                ),
            ),
            Self::Recovered => (
                FailureKind::Step,
                format!("{name} has recovered, and is kept"),
            ),
            Self::Needed => (
                FailureKind::Step,
                format!("{name} is still needed, and is kept"),
            ),
            Self::Unknown => (
                FailureKind::Unreachable,
                format!("the state of {name} is unknown, so it is kept"),
            ),
        };
        Failure::new(kind, message).on([name.to_owned()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, HOUR, MONDAY};
    use crate::model::record::Backup;

    #[test]
    fn a_listed_host_that_is_newer_than_the_record_is_kept() {
        let mut cluster = fixtures::running();
        cluster.slots.remove(3);
        let decide = |key| decide(&cluster, Asset::Host(key), &fixtures::at(MONDAY)).err();
        assert_eq!(decide("k1-worker-4"), None);
        assert_eq!(decide("k1-worker-5"), Some(Refusal::Needed));
        assert_eq!(decide("k1-worker-6"), Some(Refusal::Unknown));
        assert_eq!(decide("k1-bastion"), Some(Refusal::Unknown));
    }

    #[test]
    fn a_worker_is_not_reset_until_its_superseded_data_is_backed_up() {
        let cluster = fixtures::running();
        let facts = NodeFacts {
            is_up: Some(true),
            claims: Some(Vec::new()),
            ..NodeFacts::default()
        };
        let check = |slot: &Slot| check_node(&cluster, slot, &facts, &fixtures::at(MONDAY));
        let mut slot = cluster.slots[4].clone();
        slot.state = SlotState::Leaving;
        assert_eq!(check(&slot), Ok(()));
        let claims = vec!["shop/db".to_owned()];
        slot.rolled_back.extend(claims.clone());
        assert_eq!(check(&slot), Err(Refusal::Superseded(claims)));
    }

    #[test]
    fn rotation_keeps_the_newest_backup_and_for_a_while_those_of_another_key() {
        let kept = |key: &str, (files, total): (u64, u64), now| {
            let others = OtherBytes {
                files: files << 30,
                total: total << 30,
            };
            let mut cluster = fixtures::running();
            let backup = Backup {
                file: String::new(),
                taken: MONDAY,
                release: cluster.release.clone(),
                bytes: 1 << 30,
                keys: vec![key.to_owned()],
                has_volumes: false,
                is_expired: false,
            };
            cluster.backups = vec![backup; 9];
            let is_kept = |&index: &usize| {
                decide(
                    &cluster,
                    Asset::Backup { index, others },
                    &fixtures::at(now),
                )
                .is_err()
            };
            (0..9).filter(is_kept).count()
        };
        assert_eq!(kept("key", (0, 100), MONDAY), 7);
        assert_eq!(kept("key", (17, 17), MONDAY), 3);
        assert_eq!(kept("key", (0, 197), MONDAY), 3);
        assert_eq!(kept("key", (999, 999), MONDAY), 1);
        assert_eq!(kept("other", (999, 999), MONDAY), 9);
        assert_eq!(kept("other", (0, 0), MONDAY + 7 * 24 * HOUR), 7);
    }
}
