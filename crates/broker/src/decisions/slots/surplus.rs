//! Chooses the hosts to replace and to remove, from a check that was made just before.

use std::cmp::Reverse;

use config::roles::Role;

use super::{grow, take_out};
use crate::decisions::gate::{self, Asset, Refusal};
use crate::decisions::{handover, limits, zones};
use crate::driver::Report;
use crate::model::failure::Failure;
use crate::model::record::{Cluster, Shape, Slot, SlotState, Stage};
use crate::model::situation::Situation;

/// A fresh check, and what may follow from it.
pub(crate) struct Review<'a> {
    pub(crate) shape: &'a Shape,
    /// In an update: the shape before it.
    pub(crate) previous: Option<&'a Shape>,
    pub(crate) report: &'a Report,
    /// The nodes that the circuit breaker holds back.
    pub(crate) in_outage: Vec<String>,
    pub(crate) at: Situation<'a>,
}

impl Review<'_> {
    /// Whether a host should be acquired or removed.
    pub(crate) fn has_work(&self, cluster: &Cluster) -> bool {
        let has_extras = cluster.slots.len() > self.shape.masters + self.shape.workers;
        self.needs_spare(cluster).is_some()
            || has_extras && {
                let mut next = cluster.clone();
                grow(&mut next, self.shape, None);
                self.shrink(&mut next).is_ok() && next.slots != cluster.slots
            }
    }

    /// The node whose data disk moves to a new host next. One that has lost its host already comes first.
    pub(crate) fn due_for_handover<'c>(&self, cluster: &'c Cluster) -> Option<&'c Slot> {
        let due = cluster
            .slots
            .iter()
            .filter(|it| self.is_handed_over(cluster, it));
        due.min_by_key(|it| (!it.role.is_master(), it.successor().is_none()))
    }

    /// Whether a node's handover may start or continue.
    pub(crate) fn is_handed_over(&self, cluster: &Cluster, slot: &Slot) -> bool {
        handover::is_due(
            cluster,
            self.shape,
            slot,
            self.report,
            &self.in_outage,
            &self.at,
        )
    }

    /// Whether a handover is due, or a successor is no longer needed.
    pub(crate) fn has_handover_work(&self, cluster: &Cluster) -> bool {
        let has_work = |it: &Slot| it.successor().is_some() || self.is_handed_over(cluster, it);
        cluster.slots.iter().any(has_work)
    }

    /// Whether a node's host is replaced by a handover, if at all. No spare stands in for it then, and nothing is restored.
    fn keeps_its_disk(&self, cluster: &Cluster, slot: &Slot) -> bool {
        handover::is_way_out(cluster, slot, self.report, &self.at)
    }

    /// The host to acquire a spare for. A role has one spare at most, and a worker waits for every other change of hosts.
    pub(crate) fn needs_spare<'c>(&self, cluster: &'c Cluster) -> Option<&'c Slot> {
        let report = self.report;
        let has_masters = || {
            cluster
                .members(Role::Master)
                .all(|it| self.is_up(it) && !report.unreachable.contains(&it.name))
        };
        let of_role = |role| {
            let count = self.shape.count(role);
            let mut due = cluster.members(role).filter(|it| self.is_due(cluster, it));
            // Without room in the cluster file, a spare is of use only if the old host can go first.
            let slot = due.find(|it| {
                count < cluster.host_limit(self.shape, role) || self.exit(cluster, it).is_ok()
            })?;
            let is_idle = match role {
                Role::Worker => super::is_complete(cluster, self.shape) && has_masters(),
                _ => !cluster
                    .slots
                    .iter()
                    .any(|it| it.role == role && it.is_departing()),
            };
            (is_idle && cluster.members(role).count() == count).then_some(slot)
        };
        let can_apply = report.workers_down.is_some() && !report.is_blocked;
        [Role::Master, Role::Worker]
            .into_iter()
            .find_map(of_role)
            .filter(|_| can_apply)
    }

    /// The workers that are held for some of their volumes, each with the claims that need not wait for those.
    pub(crate) fn rescues(&self, cluster: &Cluster) -> Vec<(String, Vec<String>)> {
        let rescue = |slot: &Slot| {
            let groups = self.report.separable.get(&slot.name)?;
            // A worker that responds is repaired first, on the way to its spare.
            let awaits_repair = !self.report.unreachable.contains(&slot.name)
                && self.needs_spare(cluster).is_some();
            let is_held = matches!(self.exit(cluster, slot), Err(Refusal::Claims(_)));
            if !is_held
                || awaits_repair
                || !self.is_due(cluster, slot)
                || self.at.is_paused(cluster)
            {
                return None;
            }
            let is_permitted = |group: &&Vec<String>| {
                let mut facts = self.report.facts(&slot.name);
                facts.rollbacks.retain(|claim, _| group.contains(claim));
                gate::decide(cluster, Asset::RecentWrites(slot, &facts), &self.at).is_ok()
            };
            let claims = Vec::from_iter(groups.iter().filter(is_permitted).flatten().cloned());
            (!claims.is_empty()).then(|| (slot.name.clone(), claims))
        };
        cluster.members(Role::Worker).filter_map(rescue).collect()
    }

    /// Decides again which hosts leave.
    ///
    /// # Errors
    /// If an update cannot remove as many as it asks for. The caller must then discard the changes.
    pub(crate) fn shrink(&self, cluster: &mut Cluster) -> Result<(), Failure> {
        let dead = cluster
            .slots
            .iter()
            .filter(|it| it.state == SlotState::Dead);
        let dead = Vec::from_iter(dead.map(|it| it.name.clone()));
        for index in 0..cluster.slots.len() {
            let slot = &cluster.slots[index];
            let used = cluster
                .members(slot.role)
                .filter(|it| it.stage != Stage::Unused);
            if slot.is_departing() && used.count() < cluster.host_limit(self.shape, slot.role) {
                cluster.slots[index].state = SlotState::Active;
            }
        }
        for role in Role::ALL {
            while let Some((index, state)) = self.next_to_go(cluster, role)? {
                take_out(cluster, self.shape, index, state, &self.at);
            }
        }
        // Restore points have skipped a worker that counted as dead, so one that has recovered gets an early one.
        if cluster
            .members(Role::Worker)
            .any(|it| dead.contains(&it.name))
        {
            cluster.volumes.claims_changed = self.at.now;
        }
        Ok(())
    }

    fn next_to_go(
        &self,
        cluster: &Cluster,
        role: Role,
    ) -> Result<Option<(usize, SlotState)>, Failure> {
        let (count, members) = (
            self.shape.count(role),
            Vec::from_iter(cluster.members(role)),
        );
        let scales_in =
            members.len() > count && self.previous.is_some_and(|it| it.count(role) > count);
        let candidates = match scales_in {
            true => self.least_valuable_first(members),
            false => self.unwanted(cluster, &members, role),
        };
        let mut refusals = Vec::new();
        for slot in candidates {
            match self.exit(cluster, slot) {
                Ok(state) => {
                    let index = cluster.slots.iter().position(|it| it.name == slot.name);
                    return Ok(index.map(|it| (it, state)));
                }
                Err(refusal) => refusals.push(refusal.of(&slot.name)),
            }
        }
        refusals
            .into_iter()
            .next()
            .filter(|_| scales_in)
            .map_or(Ok(None), Err)
    }

    fn least_valuable_first<'c>(&self, mut members: Vec<&'c Slot>) -> Vec<&'c Slot> {
        let hosts_by_zone = zones::count(members.iter().copied());
        members.reverse();
        members.sort_by_cached_key(|it| {
            let claims = self.report.claims_on(&it.name).map(|it| it.len());
            let in_same_zone = it.zone().and_then(|zone| hosts_by_zone.get(zone));
            (
                it.stage,
                Reverse(it.request.is_some()),
                self.is_up(it),
                claims,
                Reverse(in_same_zone.copied()),
            )
        });
        members
    }

    /// The hosts that go without an update: those that cannot join, those that are replaced, and extras, newest first.
    fn unwanted<'c>(&self, cluster: &Cluster, members: &[&'c Slot], role: Role) -> Vec<&'c Slot> {
        let (core, extras) = members.split_at(self.shape.count(role).min(members.len()));
        let has_room = members.len() <= cluster.host_limit(self.shape, role);
        let failed = members
            .iter()
            .filter(|it| !self.is_up(it) && it.cannot_join() && !self.keeps_its_disk(cluster, it));
        let has_successor = !has_room || extras.iter().any(|it| self.is_up(it));
        // No apply can run while a dead master is in the cluster file, so two dead masters of five must leave together.
        let is_dead_master =
            |slot: &Slot| slot.role == Role::Master && slot.state == SlotState::Dead;
        let follows_dead_master = role == Role::Master && cluster.slots.iter().any(is_dead_master);
        let replaced = core.iter().filter(|slot| {
            let may_leave = has_successor || (follows_dead_master && !self.is_up(slot));
            may_leave && self.is_due(cluster, slot)
        });
        let stands_in = |spare: &Slot, slot: &Slot| {
            // A spare that has joined stays while the host is held, even if an outage restarts that host's timer.
            let is_enabled = !self.at.config.maintenance.replace_after.is_zero();
            self.is_due(cluster, slot)
                || (is_enabled && spare.stage != Stage::Unused && !self.is_up(slot))
        };
        let keeps_spare = extras.first().is_some_and(|spare| {
            has_room && !self.is_due(cluster, spare) && core.iter().any(|it| stands_in(spare, it))
        });
        let idle = extras.iter().skip(keeps_spare.into()).rev();
        let all = failed.chain(replaced).chain(idle).copied();
        all.filter(|it| it.stage == Stage::Unused || !self.at.is_paused(cluster))
            .collect()
    }

    /// The state in which a host leaves, if the gate and the rest of the cluster allow it.
    fn exit(&self, cluster: &Cluster, slot: &Slot) -> Result<SlotState, Refusal> {
        gate::decide(
            cluster,
            Asset::Node(slot, &self.report.facts(&slot.name)),
            &self.at,
        )?;
        if slot.stage == Stage::Unused {
            return Ok(SlotState::Releasing);
        }
        let others = || {
            cluster
                .members(slot.role)
                .filter(|it| it.name != slot.name && it.stage == Stage::Joined)
        };
        let (left, up) = (
            others().count(),
            others().filter(|it| self.is_up(it)).count(),
        );
        match self.is_up(slot) {
            false if left > 0 => Ok(SlotState::Dead),
            // It runs pods, but cannot be reset.
            true if self.report.unreachable.contains(&slot.name) => Err(Refusal::Unknown),
            true if up > 0 && (up == left || !slot.role.is_master()) => Ok(SlotState::Leaving),
            _ => Err(Refusal::Needed),
        }
    }

    fn is_due(&self, cluster: &Cluster, slot: &Slot) -> bool {
        let is_due = slot.request.is_some()
            || (!self.in_outage.contains(&slot.name)
                && limits::is_dead(cluster, self.shape, slot, &self.at));
        is_due && !self.keeps_its_disk(cluster, slot)
    }

    fn is_up(&self, slot: &Slot) -> bool {
        slot.stage != Stage::Unused && self.report.is_up(&slot.name) == Some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, MONDAY};

    #[test]
    fn a_dead_worker_that_has_recovered_gets_an_early_restore_point() {
        let mut cluster = fixtures::running();
        let shape = cluster.shape.clone();
        let review = Review {
            shape: &shape,
            previous: None,
            report: &Report::default(),
            in_outage: Vec::new(),
            at: fixtures::at(MONDAY),
        };
        review.shrink(&mut cluster).unwrap();
        assert_eq!(cluster.volumes.claims_changed, 0);
        cluster.slots[4].state = SlotState::Dead;
        review.shrink(&mut cluster).unwrap();
        assert_eq!(cluster.volumes.claims_changed, MONDAY);
    }
}
