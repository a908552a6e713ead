//! The rules that the broker must keep: (1) no data is lost unless that is accepted, (2) automatic actions are bounded, (3) a bad
//! change stops at one cluster, and (4) healthy means usable.

use std::collections::{BTreeMap, BTreeSet};

use config::roles::Role;

use super::backend::Simulated;
use super::world::{HOUR, Machine, State, TENANTS_FAULT, World, revision};
use crate::decisions::control_plane;
use crate::decisions::schedule::{Lane, Task};
use crate::driver;
use crate::fleet::{Condition, Fleet, Reporter, Summary};
use crate::hosts::provider;
use crate::model::clock::{Millis, after};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{
    Chore, Cluster, Controls, Phase, RolloutState, SlotState, Stage, Subject, UpgradeState,
};
use crate::model::situation::Situation;
use crate::storage::view::{Job, Snapshot};
use crate::tasks::Desired;

impl World {
    pub(super) fn violate(&mut self, what: &str) {
        self.violation.get_or_insert_with(|| what.to_owned());
    }

    pub(super) fn require(&mut self, holds: bool, violation: &str) {
        if !holds {
            self.violate(violation);
        }
    }

    pub(super) fn check_start(&mut self, job: &Job, cluster: &Cluster) {
        let is_automatic = !matches!(
            job.task,
            Task::Order
                | Task::Volumes
                | Task::Chore(Chore::Check | Chore::Backup | Chore::VolumeBackup)
        );
        self.require(
            !is_automatic || !(self.controls.is_paused || cluster.is_paused),
            "rule 2: a paused cluster is changed",
        );
        if job.task.lane() != Lane::Backups {
            self.site(&job.key).applies = 0;
        }
        self.count("task");
    }

    pub(super) fn check_result(&mut self, job: &Job, result: &Result<(), Failure>) {
        if let Err(failure) = result {
            self.require(!failure.message.contains("panicked"), "a task panicked");
            match failure.kind {
                FailureKind::Outage => self.count("circuit breaker"),
                FailureKind::DataLoss => self.count("refused loss"),
                _ => {}
            }
        }
        if job.task != Task::Chore(Chore::Check) {
            self.check_ledger(&job.key);
        }
        if !matches!(
            job.task,
            Task::Chore(Chore::Check | Chore::Backup | Chore::VolumeBackup)
        ) {
            let result = result.as_ref().err().map_or("done", |it| &it.message);
            self.note(&format!("{}: {}: {result}", job.key, job.task.name()));
        }
    }

    /// A cluster's machines of one role, without those that have left and are kept for their data.
    fn peers<'a>(&'a self, cluster: &'a str, role: Role) -> impl Iterator<Item = &'a Machine> {
        let record = &self.records[cluster];
        let is_kept = |machine: &Machine| {
            let slot = record.slot(&machine.node);
            record.kept_hosts.iter().any(|it| it.node == machine.node)
                || slot.is_some_and(|it| it.state == SlotState::Releasing && it.has_unsaved_data())
        };
        self.machines_of(cluster)
            .filter(move |it| it.role == role && !is_kept(it) && !it.is_successor)
    }

    /// How many masters a cluster is replacing at once, because it has lost its quorum.
    fn lost_masters(&self, task: &Simulated<'_>, role: Role) -> Option<usize> {
        let record = &self.records[&task.job.key];
        let at = Situation {
            controls: Controls::default(),
            // The task may have decided before a pause, a jump of the clock, or an update that limits the loss.
            now: Millis::MAX,
            ..self.at()
        };
        let unpaused = Cluster {
            is_paused: false,
            shape: task.before.shape.clone(),
            ..(**record).clone()
        };
        let recovery = control_plane::recovery(&unpaused, &at).filter(|_| role.is_master());
        recovery.map(|it| it.lost.len())
    }

    pub(super) fn check_acquire(&mut self, task: &Simulated<'_>, role: Role) {
        let (name, count) = (&task.job.key, task.before.shape.count(role));
        let peers = Vec::from_iter(self.peers(name, role).cloned());
        if let Some(lost) = self.lost_masters(task, role) {
            return self.require(
                peers.len() < count + lost,
                "rule 2: a restore takes too many masters",
            );
        }
        self.require(
            peers.len() <= count,
            "rule 2: a cluster exceeds its allowance",
        );
        if peers.len() < count || peers.iter().any(|it| it.is_unwanted) {
            return;
        }
        self.count("spare");
        let record = self.records[name].clone();
        let down = || {
            peers
                .iter()
                .filter(|it| record.down_since(&it.node).is_some())
        };
        let is_repairable =
            down().all(|it| it.state == State::KubeletStopped) && self.faults.kinds == 0;
        self.require(
            !is_repairable || self.sites[name].applies > 0,
            "rule 2: a host is replaced before it is repaired",
        );
        // The failures that were known, and not acknowledged, when the task began.
        let known = self.controls.resumed.max(self.at().controls.steady_since) + 1..task.started;
        let limit = after(0, self.policy.config.maintenance.replace_after);
        let failed = |it: &Machine| {
            let record = self
                .records
                .get(&it.cluster)
                .filter(|it| it.phase == Phase::Running)?;
            let time = record
                .health
                .as_ref()?
                .failed
                .get(&it.node)
                .filter(|it| known.contains(it))?;
            it.seen_down
                .is_some_and(|it| it < task.started.saturating_add_signed(-self.skew))
                .then_some((&record.tenant, *time))
        };
        let is_outage = |(tenant, own): (&String, u64)| {
            let others = self
                .machines
                .values()
                .filter_map(failed)
                .filter(|it| it.0 != tenant && it.1.abs_diff(own) <= limit);
            BTreeSet::from_iter(others.map(|it| it.0)).len() >= 2
        };
        let is_allowed = down().any(|it| !failed(it).is_some_and(is_outage));
        self.require(is_allowed, "rule 2: a host is replaced during an outage");
    }

    /// A simulation lasts less than a day.
    pub(super) fn check_daily_limit(&mut self, task: &Simulated<'_>, request: &provider::Acquire) {
        let (name, role) = (&task.job.key, request.role);
        let peers = || self.peers(name, role);
        if peers().count() + usize::from(request.disk.is_some()) > task.before.shape.count(role)
            && self.lost_masters(task, role).is_none()
            && peers().all(|it| !it.is_unwanted)
            && !task.job.is_cancelled()
        {
            self.site(name).spares.insert(request.key.clone());
            self.require(
                self.sites[name].spares.len() <= 3,
                "rule 2: replacements do not end",
            );
        }
    }

    /// A cluster file must be valid, and account for every node.
    pub(super) fn check_file(&mut self, desired: &Desired<'_>) {
        let (cluster, shape) = (desired.cluster, desired.shape);
        let listed = Vec::from_iter(driver::in_file(cluster, shape));
        let masters = listed.iter().filter(|it| it.role.is_master()).count();
        let is_valid = shape.topology.masters().contains(&masters)
            && shape.topology.workers().contains(&(listed.len() - masters));
        let is_known = |it: &Machine| {
            listed.iter().any(|slot| slot.name == it.node)
                || cluster.slot(&it.node).is_some_and(|it| it.is_departing())
        };
        let is_whole = self
            .machines_of(&cluster.name)
            .filter(|it| it.is_node)
            .all(is_known);
        self.require(
            is_valid && is_whole,
            "the provisioner would refuse the cluster file",
        );
        self.site(&cluster.name).applies += 1;
    }

    pub(super) fn check_change(&mut self, job: &Job, desired: &Desired<'_>) {
        let (cluster, new) = (desired.cluster, revision(desired.shared));
        let has_bad_settings = new % 2 == 1 && new != self.sites[&job.key].first_revision;
        let is_bad_upgrade = job.task == Task::Chore(Chore::Upgrade)
            && cluster
                .upgrade
                .iter()
                .any(|it| it.release.version.patch % 2 == 1);
        for (subject, is_bad) in [
            (Subject::Settings, has_bad_settings),
            (Subject::Release, is_bad_upgrade),
        ] {
            match cluster
                .part(subject)
                .filter(|it| it.state == UpgradeState::Started)
            {
                None => self.require(!is_bad, "rule 3: settings change outside a rollout"),
                Some(part)
                    if is_bad
                        && part.known_problems.is_empty()
                        && self.sites[&job.key].deleted.is_none() =>
                {
                    let is_breaking =
                        subject == Subject::Settings || desired.release == &part.release;
                    let is_first = !is_breaking
                        || *self
                            .victims
                            .entry(part.rollout.clone())
                            .or_insert_with(|| job.key.clone())
                            == job.key;
                    self.require(is_first, "rule 3: a rollout breaks a second cluster");
                }
                Some(_) => {}
            }
        }
    }

    pub(super) fn check_end_of_rollout(&mut self, state: &RolloutState) {
        self.note(&format!("a rollout ends: {state:?}"));
        if let RolloutState::Stopped { error, .. } = state {
            self.count("stopped rollout");
            self.require(
                !error.contains(TENANTS_FAULT),
                "rule 3: a tenant stops a rollout",
            );
        }
    }

    pub(super) fn check_removal(
        &mut self,
        task: &Simulated<'_>,
        machine: &Machine,
        is_drained: bool,
    ) {
        let (record, role) = (self.records[&machine.cluster].clone(), machine.role);
        self.require(
            is_drained || !self.is_up(machine),
            "rule 1: a working node is removed without a drain",
        );
        self.require(
            !is_drained || machine.superseded.is_empty() || machine.is_written_off,
            "rule 1: a reset deletes superseded data that is not backed up",
        );
        for claim in machine.volumes.iter().take(20) {
            self.count("accepted loss");
            self.require(
                machine.is_written_off
                    || machine.given_up.contains(claim)
                    || machine.state == State::Broken,
                "rule 1: a volume is lost",
            );
            let notices = self.reporter().summary(&record, true).notices;
            self.require(
                notices.iter().any(|it| {
                    it.contains(claim) && (it.contains("were given up") || it.contains("were lost"))
                }),
                "rule 1: a loss is not reported",
            );
        }
        let (shape, previous) = (&task.before.shape, &task.before.previous_shape);
        let older = record
            .slots
            .iter()
            .take_while(|it| it.name != machine.node)
            .filter(|it| it.role == role && it.is_member());
        let is_new = older.count() >= shape.count(role)
            || task
                .before
                .slot(&machine.node)
                .is_none_or(|it| it.stage != Stage::Joined);
        let is_ordered =
            machine.is_unwanted || previous.iter().any(|it| it.count(role) > shape.count(role));
        let is_dead = machine
            .seen_down
            .is_some_and(|it| after(it, self.policy.config.maintenance.replace_after) <= self.time);
        self.require(
            is_new || is_ordered || is_dead,
            "rule 1: an old host is removed without a reason",
        );
        self.count(match (is_drained, role) {
            (true, _) => "drain",
            (false, Role::Worker) => "dead worker removed",
            (false, _) => "dead master removed",
        });
    }

    /// Takes a machine away. A deleted cluster's data expires with its backups.
    pub(super) fn erase_released(&mut self, key: &str) {
        let cluster = self.machines[key].cluster.clone();
        match self.has_expired(&cluster) && self.records[&cluster].phase == Phase::Deleted {
            true => self.discard(key, |_| true, |_| true),
            false => self.erase(key),
        }
        self.machines.remove(key);
    }

    fn has_expired(&self, cluster: &str) -> bool {
        let retention = self.policy.config.backups.undelete_within;
        self.sites[cluster]
            .deleted
            .is_some_and(|it| after(it, retention) <= self.time)
    }

    pub(super) fn check_release(&mut self, machine: &Machine, condition: provider::Condition) {
        self.require(
            !machine.is_node && machine.volumes.is_empty() && machine.databases.is_empty(),
            "rule 1: a node is wiped",
        );
        self.require(
            condition == provider::Condition::Used || machine.release.is_none(),
            "a used host is released as unused",
        );
        if condition == provider::Condition::Unfit {
            self.count("unfit host");
            self.require(
                machine.state == State::Unfit,
                "rule 2: a good host is quarantined",
            );
        }
    }

    pub(super) fn check_destroy(&mut self, cluster: &str) {
        let (site, is_empty) = (
            &self.sites[cluster],
            self.machines_of(cluster).all(|it| it.volumes.is_empty()),
        );
        self.require(
            is_empty || (site.deleted.is_some() && (!site.is_given_up || !site.backups.is_empty())),
            "rule 1: a cluster in use is destroyed",
        );
    }

    pub(super) fn check_purge(&mut self, cluster: &str) {
        self.require(
            self.has_expired(cluster),
            "rule 1: backups are purged early",
        );
        let is_empty = self.machines_of(cluster).next().is_none();
        self.require(is_empty, "rule 2: a host is leaked");
        self.require(
            self.list_disks(cluster).is_empty(),
            "rule 2: a disk is leaked",
        );
        self.count("purge");
    }

    pub(super) fn check_reports(&mut self) {
        let (reporter, validity) = (
            self.reporter(),
            3 * self.policy.config.maintenance.check_every,
        );
        let summaries = Vec::from_iter(self.records.values().map(|it| reporter.summary(it, false)));
        for it in summaries {
            let was_served = self.time <= after(self.sites[&it.name].served, validity);
            self.require(
                it.health != Some(Condition::Healthy) || was_served,
                "rule 4: a cluster is healthy without a recent proof",
            );
            let points = &self.sites[&it.name].points;
            let is_fresh = |claim: &String| {
                points
                    .get(claim)
                    .is_none_or(|it| self.time <= it.time + 2 * HOUR)
            };
            let is_protected = self.skew != 0
                || self
                    .machines_of(&it.name)
                    .flat_map(|it| &it.databases)
                    .all(is_fresh);
            self.require(
                it.health != Some(Condition::Healthy) || is_protected,
                "rule 4: a cluster is healthy although a volume's backups have stopped",
            );
            self.require(
                !it.problems
                    .iter()
                    .any(|it| it.message.contains(TENANTS_FAULT)),
                "rule 4: a tenant's mistake alerts the operator",
            );
        }
    }

    /// What is not yet as it should be.
    pub(super) fn divergence(&self) -> Option<String> {
        let summary = self
            .fleet()
            .clusters
            .into_iter()
            .find(|it| !self.has_converged(it))?;
        let slots = self.records[&summary.name]
            .slots
            .iter()
            .map(|it| (&it.name, it.state, it.stage, it.request));
        Some(format!("{summary:?} on {:?}", Vec::from_iter(slots)))
    }

    fn has_converged(&self, summary: &Summary) -> bool {
        let record = &self.records[&summary.name];
        // A kept host stays for a deleted cluster's undelete, or for a volume that only the operator can copy.
        let stays = |machine: &Machine| {
            let mut kept = record.kept_hosts.iter();
            let is_left_over = match machine.state {
                // Only the operator can read a data disk whose machine is gone.
                State::Broken => machine.has_data_disk,
                _ => self.is_saved_elsewhere(machine),
            };
            (is_left_over || record.phase == Phase::Deleted)
                && kept.any(|it| it.node == machine.node && (it.awaits_consent || it.has_returned))
        };
        let machines = || self.machines_of(&summary.name).filter(|it| !stays(it));
        let is_owned = |key: &String| {
            self.machines_of(&summary.name)
                .any(|it| record.key_named(&it.node) == *key)
        };
        if !self
            .list_disks(&summary.name)
            .iter()
            .all(|it| is_owned(&it.key))
            || self.reserved.values().any(|it| *it == summary.name)
        {
            return false;
        }
        if record.phase != Phase::Running {
            let awaits_undelete = self.sites[&summary.name].awaits_undelete;
            return machines().next().is_none() && summary.activity.is_none() && !awaits_undelete;
        }
        // A host above the shape stays only for the sake of volumes.
        let has_shape = |role: &Role| {
            let peers = || machines().filter(|it| it.role == *role);
            let extras = peers().count().checked_sub(record.shape.count(*role));
            extras.is_some_and(|it| {
                it <= peers()
                    .filter(|it| !it.volumes.is_empty() || !it.databases.is_empty())
                    .count()
            })
        };
        summary.health == Some(Condition::Healthy)
            && summary.activity.is_none()
            && summary.last_backup.is_some()
            && summary.problems.iter().all(|it| {
                ["update", "delete"].contains(&&*it.source)
                    || it.message.contains("is kept for data")
            })
            && Role::ALL.iter().all(has_shape)
            && machines()
                .all(|it| self.is_up(it) && it.release == Some(self.plans.latest().version))
            && self.sites[&summary.name].revision == revision(&self.plans.cluster)
    }

    pub(super) fn fleet(&self) -> Fleet {
        let clusters = self
            .records
            .values()
            .map(|it| (it.clone(), false))
            .collect();
        self.reporter().fleet(&Snapshot {
            revision: store::Revision(1),
            clusters,
        })
    }

    fn reporter(&self) -> Reporter<'_> {
        Reporter {
            at: self.at(),
            plans: &self.plans,
            upgrade: None,
            reconfiguration: None,
            maintenance: None,
            store_connected: true,
            infrastructure: crate::model::infrastructure::Infrastructure::default(),
            problems: BTreeMap::new(),
        }
    }
}
