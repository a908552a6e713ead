//! A model of the volumes that can be moved and backed up, and the rules for their data.

use std::collections::BTreeMap;

use config::roles::Role;

use super::world::{HOUR, Machine, World};
use crate::driver::{BackupReport, Report, VolumeResult};
use crate::model::clock::{Millis, after};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Cluster, Phase};

impl World {
    /// Adds a node's databases to a health report.
    pub(super) fn report_databases(&self, machine: &Machine, report: &mut Report) {
        let (Some(claims), node) = (&mut report.claims, &machine.node) else {
            return;
        };
        if machine.databases.is_empty() {
            return;
        }
        claims
            .entry(node.clone())
            .or_default()
            .extend(machine.databases.clone());
        report.protected.extend(machine.databases.clone());
        if !self.is_up(machine) && self.target(machine).is_some() {
            let groups = self.portable(machine).into_iter().map(|claim| vec![claim]);
            report.separable.insert(node.clone(), groups.collect());
        }
        report.portable.insert(node.clone(), self.portable(machine));
        report
            .rollbacks
            .insert(node.clone(), self.rollbacks(machine));
        report
            .without_room
            .extend(self.target(machine).is_none().then(|| node.clone()));
    }

    /// The databases that can get a copy on another worker.
    pub(super) fn portable(&self, machine: &Machine) -> Vec<String> {
        match self.is_reachable(machine) {
            true => machine.databases.clone(),
            false => self.rollbacks(machine).into_keys().collect(),
        }
    }

    pub(super) fn rollbacks(&self, machine: &Machine) -> BTreeMap<String, Millis> {
        let points = &self.sites[&machine.cluster].points;
        let unreadable = machine
            .databases
            .iter()
            .filter(|_| !self.is_reachable(machine));
        unreadable
            .filter_map(|it| Some((it.clone(), points.get(it)?.0)))
            .collect()
    }

    /// The key of a worker that can take a node's databases.
    pub(super) fn target(&self, machine: &Machine) -> Option<String> {
        let record = &self.records[&machine.cluster];
        let stays = |it: &&Machine| record.slot(&it.node).is_some_and(|it| it.is_member());
        let mut workers = self.machines_of(&machine.cluster).filter(stays);
        let target = workers
            .find(|it| it.role == Role::Worker && it.node != machine.node && self.is_up(it))?;
        Some(record.key_of(&target.node))
    }

    pub(super) fn back_up_databases(&mut self, cluster: &Cluster) -> Result<BackupReport, Failure> {
        let (mut report, taken) = (BackupReport::default(), (self.now(), self.time));
        let machines = Vec::from_iter(self.machines_of(&cluster.name).cloned());
        for machine in machines {
            let is_readable = self.is_reachable(&machine) && cluster.slot(&machine.node).is_some();
            let site = self.site(&cluster.name);
            let succeeds = is_readable && !site.is_over_quota;
            for claim in machine.databases {
                if succeeds {
                    site.points.insert(claim.clone(), taken);
                }
                report.volumes.push(VolumeResult {
                    taken: site.points.get(&claim).map(|it| it.0),
                    claim,
                    is_frequent: true,
                    is_skipped: false,
                    failure: (!succeeds).then(Default::default),
                });
            }
        }
        report.bytes = (!report.volumes.is_empty()).then_some([1, 1]);
        match self.has_api(&cluster.name) {
            true => Ok(report),
            false => Err(Failure::new(
                FailureKind::Unreachable,
                "no API server responds",
            )),
        }
    }

    /// Gives a node's portable databases to another worker, once the gate has agreed. The others stay among its volumes.
    pub(super) fn evacuate(&mut self, key: &str) {
        self.relocate(key, &self.machines[key].databases.clone());
        self.lose_databases(key);
    }

    /// Gives these databases of a node to another worker, as far as they are portable.
    pub(super) fn relocate(&mut self, key: &str, claims: &[String]) {
        let machine = self.machines[key].clone();
        let Some(target) = self.target(&machine) else {
            return;
        };
        let mut portable = self.portable(&machine);
        portable.retain(|claim| claims.contains(claim));
        let site = self.sites[&machine.cluster].clone();
        for claim in self
            .rollbacks(&machine)
            .keys()
            .filter(|claim| claims.contains(claim))
        {
            self.count("rollback");
            let lost = machine
                .seen_down
                .unwrap_or(self.time)
                .saturating_sub(site.points[claim].1);
            let is_accepted = machine.is_written_off || site.accepted.contains(claim);
            let limit = site.loss_limit.unwrap_or(HOUR);
            self.require(
                is_accepted || (limit > 0 && lost <= limit),
                "rule 1: a volume goes too far back in time",
            );
            let machine = self.machines.get_mut(key).expect("it was just read");
            (machine.rolled_back, machine.has_returned) = (Some(self.time), false);
        }
        if self.is_reachable(&machine) && !self.is_up(&machine) && !portable.is_empty() {
            self.count("move from a broken worker");
        }
        self.machines
            .get_mut(key)
            .expect("it was just read")
            .databases
            .retain(|it| !portable.contains(it));
        self.machines
            .get_mut(&target)
            .expect("it was just found")
            .databases
            .extend(portable);
    }

    fn lose_databases(&mut self, key: &str) {
        let machine = self.machines.get_mut(key).expect("it is being removed");
        machine.volumes.append(&mut machine.databases);
    }

    /// A disk with data that was rolled back stays for its time, unless two newer ones do, or its worker has returned.
    pub(super) fn check_release_of_data(&mut self, machine: &Machine) {
        let Some(since) = machine.rolled_back.filter(|_| !machine.has_returned) else {
            return;
        };
        let newer = self
            .machines_of(&machine.cluster)
            .filter(|it| it.rolled_back >= Some(since))
            .count();
        let record = &self.records[&machine.cluster];
        let is_given_up = record.phase != Phase::Running
            || record
                .kept_hosts
                .iter()
                .any(|it| it.node == machine.node && it.is_given_up);
        let expiry = after(since, self.policy.config.maintenance.keep_replaced_for);
        self.require(
            expiry <= self.time || newer >= 2 || is_given_up,
            "rule 1: a disk with newer data is released early",
        );
        self.count("kept host released");
    }
}
