//! Single faults that strike once the brokers have converged, and whose outcome is therefore certain.

use std::rc::Rc;

use super::BrokerGroup;
use super::files::Damage;
use super::process::Process;
use crate::model::clock::Millis;
use crate::replication::repair;
use crate::simulation::world::MINUTE;
use crate::storage::manifest::Depth;

/// Covers a leader's check of its disk and the next election, at the slow pace of the time without faults.
const HANDS_OVER_WITHIN: Millis = 6 * MINUTE;

impl BrokerGroup {
    /// A restore finds every file intact, although all of them were damaged on the leader just before.
    pub(super) fn restore_from_damaged_disk(self: &Rc<Self>) -> Option<()> {
        let leader = self.leader()?;
        let mut parts = self.store.borrow().recorded_parts();
        let cluster = self.clusters.borrow()[0].clone();
        parts.retain(|part| part.cluster() == cluster && part.is_intact_in(&leader.directory));
        for part in &parts {
            let hosts = self.hosts.borrow();
            let host = hosts.iter().find(|host| host.id == leader.member.id)?;
            let damage = [Damage::Truncated, Damage::Changed, Damage::Missing];
            self.damage(host, part, damage[self.below(3) as usize]);
        }
        let mut restore = self.broker(leader).spawn(async move |broker| {
            let _task = repair::start_task(&broker, &cluster, Depth::AllData).await;
            parts
                .iter()
                .all(|part| part.is_intact_in(&broker.process.directory))
        });
        self.run_for(3 * MINUTE);
        let is_restored = restore.try_recv() == Ok(true);
        self.world()
            .require(is_restored, "a restore has read a damaged file");
        Some(())
    }

    /// A leader stays while all disks are full, and hands over once another has room.
    pub(super) fn fill_disks(self: &Rc<Self>) -> Option<()> {
        let (leader, term) = (self.leader()?, self.store.borrow().roster.term());
        let processes = self.processes();
        processes
            .iter()
            .for_each(|it| it.full_until.set(Millis::MAX));
        self.run_for(HANDS_OVER_WITHIN);
        let is_same_term = self.store.borrow().roster.term() == term;
        self.world()
            .require(is_same_term, "a leader has handed over to a full disk");
        let emptied = processes.iter().find(|it| !Rc::ptr_eq(it, &leader))?;
        emptied.full_until.set(0);
        self.run_for(HANDS_OVER_WITHIN);
        let has_handed_over = self.leader().is_some_and(|it| Rc::ptr_eq(&it, emptied));
        self.world()
            .require(has_handed_over, "the only broker with room does not lead");
        Some(())
    }

    fn leader(&self) -> Option<Rc<Process>> {
        let term = self.store.borrow().roster.term();
        let mut processes = self.processes().into_iter();
        processes.find(|process| process.view.is_leader() && process.view.lease() == term)
    }
}
