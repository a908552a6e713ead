//! A model of the provisioner's `status` and `apply`, with the limits and failures of the real ones.

use config::roles::Role;

use super::backend::Simulated;
use super::world::{Machine, State, TENANTS_FAULT, World, revision};
use crate::driver::{self, Context, NodeFacts, Report};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Drift, Slot, SlotState};
use crate::tasks::Desired;

/// The longest step.
const STEP_MILLIS: u64 = 15_000;

impl World {
    pub(super) fn need_api(&self, cluster: &str) -> Result<(), Failure> {
        self.has_api(cluster)
            .then_some(())
            .ok_or_else(|| Failure::new(FailureKind::Unreachable, "no API server responds"))
    }

    pub(super) fn report(&mut self, desired: &Desired<'_>) -> Report {
        let (cluster, time) = (desired.cluster, self.time);
        let (site, has_api) = (&self.sites[&cluster.name], self.has_api(&cluster.name));
        let mut report = Report {
            problems: Vec::from_iter(
                (site.revision % 2 == 1).then(|| "the router is cut off".to_owned()),
            ),
            tenant_problems: Vec::from_iter(
                site.has_mistake
                    .then(|| format!("{TENANTS_FAULT} Ingress is rejected")),
            ),
            workers_down: has_api.then(Vec::new),
            claims: has_api.then(Default::default),
            drift: self.drift(desired),
            ..Report::default()
        };
        for slot in driver::in_file(cluster, desired.shape)
            .chain(cluster.slots.iter().filter(|it| it.is_departing()))
        {
            let (machine, node) = (self.machine(slot), &slot.name);
            let is_up = self.is_up(machine);
            if self.is_reachable(machine)
                && machine.data.is_empty()
                && machine.superseded.is_empty()
            {
                report.without_volumes.push(node.clone());
            }
            let shortfall = machine.shortfall.filter(|_| is_up && has_api);
            report
                .disk_shortfalls
                .extend(shortfall.map(|it| (node.clone(), vec![it])));
            if slot.is_member() {
                report
                    .unreachable
                    .extend((!self.is_reachable(machine)).then(|| node.clone()));
                report
                    .problems
                    .extend((!is_up || !has_api).then(|| format!("{node} is down")));
                report.problems.extend(
                    machine
                        .release
                        .filter(|it| it.patch % 2 == 1)
                        .map(|it| format!("{it} fails")),
                );
            }
            let Some((workers, claims)) = report.workers_down.as_mut().zip(report.claims.as_mut())
            else {
                continue;
            };
            claims.extend(
                (!machine.volumes.is_empty()).then(|| (node.clone(), machine.volumes.clone())),
            );
            if !is_up {
                if slot.role == Role::Worker {
                    workers
                } else {
                    &mut report.masters_down
                }
                .push(node.clone());
                self.machine_mut(slot).seen_down.get_or_insert(time);
            } else if machine.seen_down.is_some() && cluster.down_since(node).is_none() {
                self.machine_mut(slot).seen_down = None;
            }
            self.report_databases(self.machine(slot), &mut report);
        }
        if report.problems.is_empty() {
            self.site(&cluster.name).served = time;
        }
        report
    }

    fn drift(&self, desired: &Desired<'_>) -> Drift {
        let (old, new) = (
            self.sites[&desired.cluster.name].revision,
            revision(desired.shared),
        );
        // Every third revision needs disruptive steps.
        let (mut is_harmless, mut is_destructive) =
            (old != new && new % 3 != 1, old != new && new % 3 == 1);
        for slot in driver::in_file(desired.cluster, desired.shape) {
            let machine = self.machine(slot);
            if self.is_reachable(machine) {
                is_harmless |= !self.is_up(machine) && machine.state != State::RuntimeBroken;
                is_destructive |=
                    machine.is_node && machine.release != Some(desired.release.version);
            }
        }
        match (
            is_harmless,
            is_destructive || desired.cluster.slots.iter().any(Slot::is_departing),
        ) {
            (false, false) => Drift::None,
            (true, false) => Drift::Harmless,
            (false, true) => Drift::Destructive,
            (true, true) => Drift::Mixed,
        }
    }

    fn preflight(&self, desired: &Desired<'_>) -> Result<(), Failure> {
        self.check_hosts(driver::in_file(desired.cluster, desired.shape))
    }

    /// Only a worker that is already a node may be unreachable.
    fn check_hosts<'a>(&self, slots: impl Iterator<Item = &'a Slot>) -> Result<(), Failure> {
        let machines = Vec::from_iter(slots.map(|it| self.machine(it)));
        let machines = || machines.iter();
        let unreachable = || machines().filter(|it| !self.is_reachable(it));
        if unreachable().any(|it| it.role.is_master() || !it.is_node) {
            return Err(
                Failure::new(FailureKind::Unreachable, "a host is unreachable")
                    .on(unreachable().map(|it| it.node.clone())),
            );
        }
        match machines().find(|it| it.state == State::Unfit) {
            Some(unfit) => {
                Err(Failure::new(FailureKind::Invalid, "a host is unfit").on([unfit.node.clone()]))
            }
            None => Ok(()),
        }
    }

    pub(super) fn drain(&self, machine: &Machine) -> Result<(), Failure> {
        match machine.role == Role::Worker && self.sites[&machine.cluster].has_budget {
            true => Err(Failure::new(
                FailureKind::Blocked,
                format!("{TENANTS_FAULT} budget allows no eviction"),
            )),
            false => Ok(()),
        }
    }

    fn machine(&self, slot: &Slot) -> &Machine {
        self.machines
            .get(key(slot))
            .expect("no released host is contacted")
    }

    fn machine_mut(&mut self, slot: &Slot) -> &mut Machine {
        self.machines
            .get_mut(key(slot))
            .expect("no released host is contacted")
    }
}

fn key(slot: &Slot) -> &str {
    slot.host.as_ref().map_or("", |it| &it.id)
}

impl Simulated<'_> {
    pub(super) fn install(
        &self,
        desired: &Desired<'_>,
        context: &dyn Context,
    ) -> Result<(), Failure> {
        let name = &desired.cluster.name;
        self.world()?.check_file(desired);
        let lacks_etcd = self.world()?.sites[name].lacks_etcd;
        self.world()?.require(
            !lacks_etcd,
            "rule 1: an apply replaces a cluster with an empty one",
        );
        drop(self.wait(1, FailureKind::Locked)?);
        self.step(desired)?;
        let drift = self.world()?.drift(desired);
        let is_approved = drift == Drift::None || context.approve(drift != Drift::Harmless);
        for machine in self.world()?.machines.values_mut() {
            if machine.cluster == *name && machine.state == State::KubeletStopped {
                machine.state = State::On;
            }
            machine.is_stopped &= machine.cluster != *name;
        }
        if !is_approved {
            return Err(Failure::new(FailureKind::Declined, "declined"));
        }
        self.world()?.check_change(self.job, desired);
        self.world()?.site(name).revision = revision(desired.shared);
        let mut skipped = Vec::new();
        for slot in driver::in_file(desired.cluster, desired.shape) {
            if !self.join(desired, slot)? {
                skipped.push(slot.name.clone());
            }
        }
        // A failed etcd member goes before any other.
        for state in [SlotState::Dead, SlotState::Leaving] {
            for slot in desired.cluster.slots.iter().filter(|it| it.state == state) {
                self.remove(desired, slot, context)?;
            }
        }
        self.step(desired)?;
        self.world()?.site(name).admitted.clear();
        match skipped.is_empty() {
            true => Ok(()),
            false => Err(Failure::new(FailureKind::Incomplete, "workers are skipped").on(skipped)),
        }
    }

    /// The part of a restore that gives a running cluster's masters their data. It needs all of them, and no worker.
    pub(super) fn restore_etcd(
        &self,
        desired: &Desired<'_>,
        context: &dyn Context,
    ) -> Result<(), Failure> {
        let name = &desired.cluster.name;
        let masters =
            driver::in_file(desired.cluster, desired.shape).filter(|it| it.role.is_master());
        let masters = Vec::from_iter(masters);
        let reach = || {
            let world = self.wait(STEP_MILLIS, FailureKind::Step)?;
            world.check_hosts(masters.iter().copied())
        };
        reach()?;
        let before = self.world()?.records[name].clone();
        if !context.approve(true) {
            return Err(Failure::new(FailureKind::Declined, "declined"));
        }
        let mut world = self.world()?;
        let is_lost = |it: &&Machine| {
            it.is_node && it.role.is_master() && masters.iter().all(|slot| slot.name != it.node)
        };
        for lost in Vec::from_iter(world.machines_of(name).filter(is_lost).cloned()) {
            let was_leaving = before.slot(&lost.node).is_some_and(Slot::is_departing);
            world.require(
                lost.has_lost_data()
                    || lost.is_written_off
                    || was_leaving
                    || (lost.state == State::Broken && before.members(lost.role).count() > 2),
                "rule 1: the objects go back in time although a master's disk exists",
            );
            let lost = world
                .machines
                .get_mut(&before.key_of(&lost.node))
                .expect("it was just found");
            (lost.is_node, lost.volumes) = (false, Vec::new());
        }
        world.site(name).lacks_etcd = true;
        drop(world);
        reach()?;
        let mut world = self.world()?;
        for slot in &masters {
            let machine = world.machine_mut(slot);
            (machine.is_node, machine.release) = (true, Some(desired.release.version));
        }
        world.site(name).lacks_etcd = false;
        world.forget_newer_claims(name);
        world.count("control plane restored");
        Ok(())
    }

    fn step(&self, desired: &Desired<'_>) -> Result<(), Failure> {
        self.wait(STEP_MILLIS, FailureKind::Step)?
            .preflight(desired)?;
        match self.job.is_cancelled() {
            true => Err(Failure::new(FailureKind::Cancelled, "cancelled")),
            false => Ok(()),
        }
    }

    /// Returns whether the host is reachable.
    fn join(&self, desired: &Desired<'_>, slot: &Slot) -> Result<bool, Failure> {
        let (machine, version) = (self.world()?.machine(slot).clone(), desired.release.version);
        let is_reachable = self.world()?.is_reachable(&machine);
        if is_reachable && (!machine.is_node || machine.release != Some(version)) {
            self.step(desired)?;
            let mut world = self.world()?;
            if let Some(old) = machine.release.filter(|_| machine.is_node) {
                world.require(
                    old <= version && version.minor <= old.minor + 1,
                    "rule 3: a node skips a minor version or is downgraded",
                );
                world.drain(&machine)?;
            }
            let machine = world.machine_mut(slot);
            (machine.is_node, machine.release) = (true, Some(version));
        }
        Ok(is_reachable)
    }

    fn remove(
        &self,
        desired: &Desired<'_>,
        slot: &Slot,
        context: &dyn Context,
    ) -> Result<(), Failure> {
        self.step(desired)?;
        let (world, drains) = (self.world()?, slot.state == SlotState::Leaving);
        let machine = world.machine(slot).clone();
        if !machine.is_node {
            return Ok(());
        }
        world.need_api(&machine.cluster)?;
        if drains {
            // etcd refuses to remove a healthy member while another has failed.
            let mut needed = world
                .machines_of(&machine.cluster)
                .filter(|it| it.node == slot.name || (it.role.is_master() && it.is_node));
            if !needed.all(|it| world.is_reachable(it)) {
                return Err(Failure::new(
                    FailureKind::Unreachable,
                    "a leaving host is unreachable",
                ));
            }
            world.drain(&machine)?;
        }
        let portable = world
            .target(&machine)
            .map(|_| world.portable(&machine))
            .unwrap_or_default();
        let claims = machine.volumes.iter().chain(&machine.databases);
        let mut rollbacks = world.rollbacks(&machine);
        rollbacks.retain(|claim, _| portable.contains(claim));
        let facts = NodeFacts {
            is_up: Some(world.is_up(&machine)),
            claims: Some(
                claims
                    .filter(|it| !portable.contains(it))
                    .cloned()
                    .collect(),
            ),
            rollbacks,
        };
        drop(world);
        context.confirm_removal(&slot.name, &facts)?;
        let mut world = self.world()?;
        world.note(&format!("{} is removed: {:?}", key(slot), slot.state));
        world.evacuate(key(slot));
        let machine = world.machine(slot).clone();
        world.check_removal(self, &machine, drains);
        let machine = world.machine_mut(slot);
        (machine.is_node, machine.volumes) = (false, Vec::new());
        if drains {
            machine.rolled_back = None;
            world.erase(key(slot));
        }
        Ok(())
    }
}
