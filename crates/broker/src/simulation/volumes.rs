//! A model of the volumes that can be moved and backed up, and the rules for their data.

use std::collections::BTreeMap;

use config::roles::Role;

use super::world::{Machine, Point, State, World};
use crate::driver::{BackupReport, Report, VolumeResult};
use crate::model::clock::{Millis, after};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Cluster, OperationKind, Phase};

impl World {
    /// Adds a node's databases to a health report.
    pub(super) fn report_databases(&self, machine: &Machine, report: &mut Report) {
        let (Some(claims), node) = (&mut report.claims, &machine.node) else {
            return;
        };
        if machine.role == Role::Worker && self.is_reachable(machine) {
            let superseded = machine.superseded.iter().map(|it| it.0.clone());
            report.superseded.insert(node.clone(), superseded.collect());
        }
        if machine.databases.is_empty() {
            return;
        }
        claims
            .entry(node.clone())
            .or_default()
            .extend(machine.databases.clone());
        report.protected.extend(machine.databases.clone());
        report
            .images
            .insert(node.clone(), machine.databases.clone());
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
            .filter_map(|it| Some((it.clone(), points.get(it)?.taken)))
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

    /// Adds a restore point, which needs no master. The final one stops the pods, and without the API it takes every volume.
    pub(super) fn back_up_databases(&mut self, cluster: &Cluster) -> BackupReport {
        let (mut report, taken, time) = (BackupReport::default(), self.now(), self.time);
        let is_final = cluster.operation.is_doing(OperationKind::Delete);
        let has_api = self.has_api(&cluster.name);
        let machines = self.machines_of(&cluster.name);
        let machines = Vec::from_iter(machines.filter(|it| it.role.is_worker()).cloned());
        for machine in machines {
            let is_listed = cluster.slot(&machine.node).is_some();
            let is_readable = self.is_reachable(&machine) && is_listed;
            let site = self.site(&cluster.name);
            let succeeds = is_readable && !site.is_over_quota;
            for claim in &machine.databases {
                if succeeds {
                    let writes = machine.data.get(claim).cloned().unwrap_or_default();
                    site.points.insert(
                        claim.clone(),
                        Point {
                            taken,
                            time,
                            writes,
                        },
                    );
                }
                report.volumes.push(VolumeResult {
                    taken: site.points.get(claim).map(|it| it.taken),
                    claim: claim.clone(),
                    is_frequent: true,
                    is_skipped: false,
                    failure: (!succeeds).then(Default::default),
                });
            }
            if is_final && succeeds && !has_api {
                site.saved.extend(machine.data.values().flatten());
            }
            if is_listed && !succeeds {
                report.unsaved.insert(machine.node.clone(), Vec::new());
            }
            if is_final {
                self.machines
                    .entry(cluster.key_of(&machine.node))
                    .and_modify(|it| {
                        it.is_stopped |= is_readable;
                        it.has_missed_final_backup =
                            !is_readable && it.is_node && !it.databases.is_empty();
                    });
            }
        }
        report.bytes = (!report.volumes.is_empty()).then_some([1, 1]);
        report
    }

    /// Moves a machine's superseded copies into a restore point that stays, and returns their claims.
    pub(super) fn save_superseded(&mut self, key: &str) -> Vec<String> {
        let machine = self.machines.get_mut(key).expect("the caller has found it");
        let (claims, copies): (Vec<_>, Vec<_>) = machine.superseded.drain(..).unzip();
        machine.rolled_back = None;
        let cluster = machine.cluster.clone();
        self.site(&cluster)
            .saved
            .extend(copies.into_iter().flatten());
        if !claims.is_empty() {
            self.count("superseded data saved");
        }
        claims
    }

    /// Gives the databases that no machine has in service their newest restore points, on the first worker.
    pub(super) fn restore_databases(&mut self, cluster: &str) -> Result<(), Failure> {
        let mut points = self.sites[cluster].points.clone();
        points.retain(|claim, _| {
            self.machines_of(cluster)
                .all(|it| !it.databases.contains(claim))
        });
        let mut workers = self.machines.values_mut();
        let is_worker = |it: &&mut Machine| {
            it.cluster == cluster
                && it.role == Role::Worker
                && it.is_node
                && it.state != State::Broken
        };
        let Some(worker) = workers.find(is_worker) else {
            let needs_worker = !points.is_empty() && self.records[cluster].shape.workers > 0;
            return match needs_worker {
                true => Err(Failure::new(FailureKind::Invalid, "no worker has room")),
                false => Ok(()),
            };
        };
        for (claim, point) in points {
            worker.databases.push(claim.clone());
            worker.data.insert(claim, point.writes);
        }
        Ok(())
    }

    /// The rest of an undelete, during which the restored databases get writes.
    pub(super) fn finish_restore(&mut self, cluster: &str) -> Result<(), Failure> {
        let serving = self.machines_of(cluster).filter(|it| self.is_up(it));
        let databases = serving.filter_map(|it| Some((it.key(), it.databases.first()?.clone())));
        for (key, claim) in Vec::from_iter(databases) {
            self.acknowledge(&key, &claim);
        }
        // Another of the tenant's objects can make every attempt fail.
        match self.sites[cluster].has_budget {
            true => Err(Failure::new(FailureKind::Step, "a volume is not restored")),
            false => self.need_api(cluster),
        }
    }

    /// Objects from a restore point lack the claims that are newer, and only a worker that responds can tell of those.
    pub(super) fn forget_newer_claims(&mut self, cluster: &str) {
        let points = self.sites[cluster].points.clone();
        let absent = self
            .machines_of(cluster)
            .filter(|it| !self.is_reachable(it));
        for key in Vec::from_iter(absent.map(Machine::key)) {
            let machine = self.machines.get_mut(&key).expect("it was just found");
            for claim in machine
                .databases
                .extract_if(.., |it| !points.contains_key(it))
            {
                machine.superseded.extend(machine.data.remove_entry(&claim));
            }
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
        let rollbacks = self.rollbacks(&machine);
        for claim in &portable {
            let source = self.machines.get_mut(key).expect("it was just read");
            let mut writes = source.data.remove(claim).unwrap_or_default();
            if rollbacks.contains_key(claim) {
                let point = &site.points[claim];
                let lost = machine
                    .seen_down
                    .unwrap_or(self.time)
                    .saturating_sub(point.time);
                let is_accepted = machine.is_written_off
                    || machine.given_up.contains(claim)
                    || site
                        .loss_limit
                        .is_some_and(|limit| limit > 0 && lost <= limit);
                let newer = std::mem::replace(&mut writes, point.writes.clone());
                if !machine.is_listed_as_lost || machine.has_data_disk {
                    source.superseded.push((claim.clone(), newer));
                    (source.rolled_back, source.has_returned) = (Some(self.time), false);
                }
                source.given_up.extend(is_accepted.then(|| claim.clone()));
                self.count("rollback");
                self.require(
                    is_accepted || machine.has_lost_data(),
                    "rule 1: a volume goes back in time although its disk exists",
                );
            }
            let target = self.machines.get_mut(&target).expect("it was just found");
            target.data.insert(claim.clone(), writes);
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

    /// A disk with data that was rolled back stays for its time, or until its backup if it has returned, unless two newer ones do.
    pub(super) fn check_release_of_data(&mut self, machine: &Machine) {
        let Some(since) = machine.rolled_back.filter(|_| !machine.has_lost_data()) else {
            return;
        };
        let newer = self
            .machines_of(&machine.cluster)
            .filter(|it| it.rolled_back >= Some(since))
            .count();
        let record = &self.records[&machine.cluster];
        let has_no_undelete = self.policy.config.backups.undelete_within.is_zero()
            || record.purge_at.is_some_and(|it| it <= self.time);
        let is_given_up = (record.phase != Phase::Running && has_no_undelete)
            || record
                .kept_hosts
                .iter()
                .any(|it| it.node == machine.node && it.is_given_up);
        let expiry = after(since, self.policy.config.maintenance.keep_replaced_for);
        self.require(
            (expiry <= self.time && !machine.has_returned) || newer >= 2 || is_given_up,
            "rule 1: a disk with newer data is released early",
        );
        self.count("kept host released");
    }
}
