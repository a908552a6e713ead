//! Every write that a tenant's pod has acknowledged, and the copies that have it.
//!
//! A write stays in its cluster's ledger until its last copy is destroyed by a fault, or is erased after its loss was accepted by
//! name. After every task, each write in the ledger must be on a disk or in a restore point. The ledger reads no record of the
//! broker's.

use std::collections::BTreeSet;

use super::world::{Machine, World};
use crate::model::clock::after;

/// The content of a copy of a volume.
pub(super) type Writes = BTreeSet<u64>;

impl Machine {
    /// Every copy on its disk, with its claim.
    fn copies(&self) -> impl Iterator<Item = (&String, &Writes)> {
        let superseded = self.superseded.iter().map(|it| (&it.0, &it.1));
        self.data.iter().chain(superseded)
    }
}

impl World {
    pub(super) fn acknowledge(&mut self, key: &str, claim: &str) {
        self.count("acknowledged write");
        let number = self.counts["acknowledged write"];
        let machine = self.machines.get_mut(key).expect("the caller has found it");
        machine
            .data
            .entry(claim.to_owned())
            .or_default()
            .insert(number);
        let cluster = machine.cluster.clone();
        self.site(&cluster).ledger.insert(number, claim.to_owned());
    }

    /// Deletes all data on a machine's disk. The ledger keeps the writes that nobody has given up.
    pub(super) fn erase(&mut self, key: &str) {
        let machine = self.machines[key].clone();
        let site = &self.sites[&machine.cluster];
        // A delete promises an undelete, so it does not give up a disk that its final backup could not read.
        let retention = self.policy.config.backups.undelete_within;
        let is_promised = machine.has_missed_final_backup
            && site
                .deleted
                .is_some_and(|it| self.time < after(it, retention));
        let is_given_up = machine.is_written_off || (site.is_given_up && !is_promised);
        self.discard(
            key,
            |_| true,
            |claim| is_given_up || machine.given_up.contains(claim),
        );
    }

    /// Deletes the copies of the claims that are `affected`, and takes those of their last writes out of the ledger that are `excused`.
    pub(super) fn discard(
        &mut self,
        key: &str,
        affected: impl Fn(&String) -> bool,
        excused: impl Fn(&String) -> bool,
    ) {
        let machine = self.machines.get_mut(key).expect("the caller has found it");
        let copies = machine
            .copies()
            .filter(|it| affected(it.0) && excused(it.0));
        let writes = Writes::from_iter(copies.flat_map(|it| it.1).copied());
        machine.data.retain(|claim, _| !affected(claim));
        machine.superseded.retain(|it| !affected(&it.0));
        let cluster = machine.cluster.clone();
        let surviving = self.surviving(&cluster);
        self.site(&cluster)
            .ledger
            .retain(|it, _| !writes.contains(it) || surviving.contains(it));
    }

    /// The writes that can be read or restored.
    fn surviving(&self, cluster: &str) -> Writes {
        let site = &self.sites[cluster];
        let on_disks = self.machines_of(cluster).flat_map(Machine::copies);
        // A restore point is of no use without a backup file.
        let in_points = site
            .points
            .values()
            .map(|it| &it.writes)
            .chain([&site.saved]);
        let in_points = in_points.filter(|_| !site.backups.is_empty());
        let copies = on_disks.map(|it| it.1).chain(in_points);
        copies.flatten().copied().collect()
    }

    /// Whether the writes of a machine's superseded copies can be had without the operator's help.
    pub(super) fn is_saved_elsewhere(&self, machine: &Machine) -> bool {
        let site = &self.sites[&machine.cluster];
        let in_service = self
            .machines_of(&machine.cluster)
            .flat_map(|it| it.data.values());
        let in_points = site.points.values().map(|it| &it.writes);
        let copies = in_service.chain(in_points).chain([&site.saved]);
        let available = Writes::from_iter(copies.flatten().copied());
        let mut writes = machine.superseded.iter().flat_map(|it| &it.1);
        writes.all(|it| available.contains(it) || !site.ledger.contains_key(it))
    }

    pub(super) fn check_ledger(&mut self, cluster: &str) {
        let surviving = self.surviving(cluster);
        let mut ledger = self.sites[cluster].ledger.iter();
        if let Some((_, claim)) = ledger.find(|it| !surviving.contains(it.0)) {
            self.violate(&format!(
                "rule 1: an acknowledged write to {claim} of {cluster} is lost"
            ));
        }
    }
}
