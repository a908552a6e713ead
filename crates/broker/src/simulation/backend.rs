//! The simulated store, provider and backup directory.

use std::net::Ipv4Addr;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use super::Simulation;
use super::world::{MINUTE, Machine, RACKS, State, World};
use crate::decisions::gate::Permit;
use crate::decisions::schedule::{Lane, Task};
use crate::decisions::volumes;
use crate::driver::{
    BackupReport, BackupRules, Context, DiskWork, NodeFacts, Report, SupersededBackup, VolumeChange,
};
use crate::hosts::provider::{
    Acquire, Attach, Destroy, Device, Host, Listed, ListedDisk, Offer, Release, ReleaseDisk,
    Resize, SilentHosts, Start,
};
use crate::model::clock::{Millis, after};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Chore, Cluster, Phase, Rollout, Subject};
use crate::model::situation::{Policy, Situation};
use crate::storage::view::Job;
use crate::tasks::{Backend, Desired};

/// Tasks that are under way at once.
const MAX_JOBS: usize = 3;

pub(super) struct Simulated<'a> {
    pub(super) simulation: &'a Simulation,
    pub(super) policy: &'a Policy,
    pub(super) job: &'a Job,
    /// The record and the broker's clock when the job began.
    pub(super) before: &'a Cluster,
    pub(super) started: Millis,
}

impl Simulated<'_> {
    /// The world, unless the broker has been killed.
    pub(super) fn world(&self) -> Result<MutexGuard<'_, World>, Failure> {
        let world = self.simulation.world();
        match world.is_killed || world.violation.is_some() {
            true => Err(Failure::new(FailureKind::Cancelled, "killed")),
            false => Ok(world),
        }
    }

    /// Takes up to `longest`, while anything may happen, and sometimes fails with `kind`.
    pub(super) fn wait(
        &self,
        longest: Millis,
        kind: FailureKind,
    ) -> Result<MutexGuard<'_, World>, Failure> {
        let mut world = self.world()?;
        let duration = 1 + world.below(longest);
        world.pass(duration);
        // Races are rare in time, so changes get more than their share of events.
        let is_change = self.job.task.lane() != Lane::Checks;
        if is_change && world.is_unlucky(10) {
            world.strike();
        }
        if is_change && self.job.task != Task::Order && world.is_unlucky(30) {
            world.recover_host();
        }
        let yields =
            is_change && !world.is_killed && world.jobs.len() < MAX_JOBS && world.below(2) == 0;
        drop(world);
        if yields {
            self.simulation.run_task();
        }
        let mut world = self.world()?;
        match world.is_unlucky(if is_change { 50 } else { 200 }) {
            true => Err(Failure::new(kind, "bad luck")),
            false => Ok(world),
        }
    }
}

impl Backend for Simulated<'_> {
    fn situation(&self) -> Situation<'_> {
        let world = self.simulation.world();
        self.policy.at(world.controls, world.now())
    }

    fn sleep(&self, duration: Duration) {
        self.simulation.world().pass(after(0, duration));
    }

    fn each(
        &self,
        count: usize,
        call: &(dyn Fn(usize) -> Result<(), Failure> + Sync),
    ) -> Result<(), Failure> {
        Vec::from_iter((0..count).map(call)).into_iter().collect()
    }

    fn backup_rules(&self, cluster: &Cluster) -> BackupRules {
        volumes::rules(
            cluster,
            self.fleet().iter().map(|it| &**it),
            &self.situation(),
        )
    }

    fn fleet(&self) -> Vec<Arc<Cluster>> {
        self.simulation.world().records.values().cloned().collect()
    }

    fn rollout(&self, subject: Subject) -> Result<Option<Rollout>, Failure> {
        Ok(self.world()?.rollouts[subject as usize].clone())
    }

    fn update(
        &self,
        change: &dyn Fn(&mut Cluster) -> Result<(), Failure>,
    ) -> Result<Cluster, Failure> {
        let mut world = self.world()?;
        let mut cluster = (*world.records[&self.job.key]).clone();
        change(&mut cluster)?;
        // An upgrade replaces the workers with volumes that have no data disk.
        let is_upgrade = matches!(self.job.task, Task::Order | Task::Chore(Chore::Upgrade));
        if is_upgrade && world.offers_disks() {
            for slot in cluster
                .slots
                .iter()
                .filter(|it| it.request.is_some() && it.disk.is_none())
            {
                let machine = world.machines.entry(cluster.key_of(&slot.name));
                machine.and_modify(|it| it.is_unwanted = true);
            }
        }
        world.put(cluster.clone());
        Ok(cluster)
    }

    fn acquire(&self, request: &Acquire) -> Result<Host, Failure> {
        let mut world = self.wait(1, FailureKind::Provider)?;
        if !world.machines.contains_key(&request.key) {
            if world.faults.is_pool_empty {
                return Err(Failure::new(FailureKind::NoCapacity, "the pool is empty"));
            }
            let state = match world.is_unlucky(25) {
                true => State::Unfit,
                false if world.faults.are_new_hosts_dead => State::Off,
                false => State::On,
            };
            let node = &request.key[request.cluster.len() + 1..];
            let mut machine = Machine::new(
                &request.cluster,
                node,
                request.role,
                world.below(RACKS),
                state,
            );
            world.note(&format!(
                "{} is acquired: rack {}, {:?}",
                request.key, machine.rack, machine.state
            ));
            machine.is_successor = request.disk.is_some();
            if !machine.is_successor {
                world.check_acquire(self, request.role);
            }
            world.machines.insert(request.key.clone(), machine);
        }
        drop(world);
        let longest = if self.job.task == Task::Order {
            MINUTE / 3
        } else {
            5 * MINUTE
        };
        self.wait(longest, FailureKind::Provider)?
            .check_daily_limit(self, request);
        Ok(Host {
            id: request.key.clone(),
            ..Host::at(Ipv4Addr::UNSPECIFIED.into())
        })
    }

    fn await_first_boot(&self, _: &[(&str, &Host)]) -> Result<(), Failure> {
        unreachable!("the simulated provider returns hosts that have booted")
    }

    fn offer(&self, _: &Cluster) -> Result<Offer, Failure> {
        Ok(Offer {
            zones: Vec::new(),
            has_disks: self.simulation.world().offers_disks(),
        })
    }

    fn list(&self, cluster: &str) -> Result<(Vec<Listed>, Vec<ListedDisk>), Failure> {
        let world = self.wait(1000, FailureKind::Provider)?;
        let machines = world.machines.iter().map(|(key, it)| (key, &it.cluster));
        let own = machines.chain(&world.reserved).filter(|it| it.1 == cluster);
        let hosts = own.map(|(key, _)| Listed {
            key: key.clone(),
            id: key.clone(),
        });
        Ok((hosts.collect(), world.list_disks(cluster)))
    }

    fn attach(&self, request: &Attach) -> Result<Device, Failure> {
        let device = self.wait(1000, FailureKind::Provider)?.attach(request)?;
        self.wait(20_000, FailureKind::Provider).map(|_| device)
    }

    /// It takes effect at once, as the removal of a Node does after its confirmation.
    fn destroy_machine(&self, request: &Destroy, _: &Permit) -> Result<(), Failure> {
        let mut world = self.world()?;
        if world.is_unlucky(20) {
            return Err(Failure::new(FailureKind::Provider, "bad luck"));
        }
        world.destroy_machine(&request.key);
        drop(world);
        self.wait(20_000, FailureKind::Provider).map(drop)
    }

    fn release_disk(&self, request: &ReleaseDisk, _: &Permit) -> Result<(), Failure> {
        self.wait(1000, FailureKind::Provider)?
            .release_disk(&request.disk);
        self.wait(1000, FailureKind::Provider).map(drop)
    }

    fn data_disk(
        &self,
        desired: &Desired<'_>,
        work: &DiskWork,
        _: &dyn Context,
    ) -> Result<u64, Failure> {
        self.work_on_disk(desired.cluster, work)
    }

    fn start_stopped(&self, _: &Start) -> Result<SilentHosts, Failure> {
        let world = self.wait(1000, FailureKind::Provider)?;
        let lost = world.machines.iter().filter(|it| it.1.is_listed_as_lost);
        Ok(SilentHosts {
            started: Vec::new(),
            lost: lost.map(|it| it.0.clone()).collect(),
        })
    }

    fn resize(&self, _: &Resize) -> Result<(), Failure> {
        Err(Failure::new(
            FailureKind::NoCapacity,
            "all hosts have one size",
        ))
    }

    fn release(&self, request: &Release, _: &Permit) -> Result<(), Failure> {
        let mut world = self.wait(1000, FailureKind::Provider)?;
        let is_admitted = world.sites[&request.cluster]
            .admitted
            .contains(&request.key);
        world.require(
            !is_admitted,
            "a released address is still admitted to its cluster",
        );
        world.reserved.remove(&request.key);
        world.detach_from(&request.key);
        if let Some(machine) = world.machines.get(&request.key).cloned() {
            world.erase_released(&request.key);
            world.note(&format!(
                "{} is released: {:?}",
                request.key, request.condition
            ));
            world.check_release_of_data(&machine);
            world.check_release(&machine, request.condition);
        }
        drop(world);
        self.wait(1000, FailureKind::Provider).map(drop)
    }

    fn apply(&self, desired: &Desired<'_>, context: &dyn Context) -> Result<(), Failure> {
        self.install(desired, context)
    }

    fn maintain(
        &self,
        _: &Desired<'_>,
        _: Option<config::broker::Window>,
        context: &dyn Context,
    ) -> Result<(), Failure> {
        context.approve(true);
        self.wait(60_000, FailureKind::Step).map(drop)
    }

    fn check(&self, desired: &Desired<'_>, _: &dyn Context) -> Result<Report, Failure> {
        Ok(self.wait(2000, FailureKind::Step)?.report(desired))
    }

    fn restore(
        &self,
        desired: &Desired<'_>,
        file: &str,
        context: &dyn Context,
    ) -> Result<(), Failure> {
        let exists = self.world()?.site(&self.job.key).backups.contains(file);
        self.world()?
            .require(exists, "rule 1: the backup to restore was deleted");
        if desired.cluster.phase == Phase::Running {
            self.restore_etcd(desired, context)?;
            return self.install(desired, context);
        }
        let result = self.install(desired, context);
        if result
            .as_ref()
            .err()
            .is_none_or(|it| it.kind == FailureKind::Incomplete)
        {
            self.world()?.restore_databases(&self.job.key)?;
            // The pods of the first volumes run while the others are restored.
            self.wait(5 * MINUTE, FailureKind::Step)?
                .finish_restore(&self.job.key)?;
        }
        result
    }

    fn destroy(&self, desired: &Desired<'_>, _: &dyn Context, _: &Permit) -> Result<(), Failure> {
        let (cluster, mut world) = (desired.cluster, self.wait(MINUTE, FailureKind::Step)?);
        world.check_destroy(&self.job.key);
        world.site(&self.job.key).admitted.clear();
        for slot in &cluster.slots {
            let key = cluster.key_of(&slot.name);
            let Some(machine) = world.machines.get_mut(&key) else {
                continue;
            };
            (machine.is_node, machine.volumes) = (false, Vec::new());
            for claim in machine.databases.drain(..) {
                machine.superseded.extend(machine.data.remove_entry(&claim));
            }
            if slot.awaits_consent {
                world.count(match cluster.phase {
                    Phase::Failed => "host kept by a failed undelete",
                    _ => "host kept by a delete",
                });
            } else if slot.is_member() && world.is_reachable(&world.machines[&key]) {
                world.erase(&key);
            }
        }
        Ok(())
    }

    fn back_up(
        &self,
        desired: &Desired<'_>,
        file: &str,
        rules: &BackupRules,
        context: &dyn Context,
    ) -> Result<(u64, BackupReport), Failure> {
        self.wait(1, FailureKind::Step)?.need_api(&self.job.key)?;
        let report = self.back_up_volumes(desired, rules, context)?;
        self.world()?
            .site(&self.job.key)
            .backups
            .insert(file.to_owned());
        Ok((1, report))
    }

    fn back_up_volumes(
        &self,
        desired: &Desired<'_>,
        _: &BackupRules,
        _: &dyn Context,
    ) -> Result<BackupReport, Failure> {
        let mut world = self.wait(5000, FailureKind::Step)?;
        if self.job.is_cancelled() {
            return Err(Failure::new(FailureKind::Cancelled, "cancelled"));
        }
        let cluster = desired.cluster;
        let is_own = cluster
            .slots
            .iter()
            .map(|it| cluster.key_of(&it.name))
            .all(|key| world.machines.contains_key(&key) || world.reserved.contains_key(&key));
        world.require(is_own, "a backup contacts a released host");
        Ok(world.back_up_databases(cluster))
    }

    fn back_up_superseded(
        &self,
        desired: &Desired<'_>,
        request: &SupersededBackup<'_>,
        _: &dyn Context,
    ) -> Result<Vec<String>, Failure> {
        let (key, mut world) = (
            desired.cluster.key_of(request.node),
            self.wait(5000, FailureKind::Step)?,
        );
        world.need_api(&self.job.key)?;
        if !world
            .machines
            .get(&key)
            .is_some_and(|it| world.is_reachable(it))
        {
            return Err(Failure::new(
                FailureKind::Unreachable,
                "the host is unreachable",
            ));
        }
        world
            .machines
            .entry(key.clone())
            .and_modify(|it| it.has_returned = true);
        let site = &world.sites[&self.job.key];
        match site.is_over_quota || site.backups.is_empty() {
            true => Err(Failure::new(FailureKind::Rejected, "the quota is full")),
            false => Ok(world.save_superseded(&key)),
        }
    }

    fn change_volumes(
        &self,
        _: &Desired<'_>,
        _: &VolumeChange<'_>,
        _: &dyn Context,
    ) -> Result<Vec<String>, Failure> {
        self.wait(MINUTE, FailureKind::Step)?
            .need_api(&self.job.key)
            .map(|()| Vec::new())
    }

    fn rescue_volumes(
        &self,
        desired: &Desired<'_>,
        node: &str,
        claims: &[String],
        context: &dyn Context,
    ) -> Result<(), Failure> {
        let key = desired.cluster.key_of(node);
        let world = self.wait(MINUTE, FailureKind::Step)?;
        world.need_api(&self.job.key)?;
        let machine = world.machines[&key].clone();
        let mut facts = NodeFacts {
            is_up: Some(world.is_up(&machine)),
            claims: Some(machine.volumes.clone()),
            rollbacks: world.rollbacks(&machine),
        };
        facts.rollbacks.retain(|claim, _| claims.contains(claim));
        drop(world);
        context.confirm_removal(node, &facts)?;
        let mut world = self.world()?;
        world.note(&format!("{key} gives up {claims:?}"));
        world.count("rescue from a held worker");
        world.relocate(&key, claims);
        Ok(())
    }

    fn delete_backup(&self, cluster: &str, file: &str, _: &Permit) -> Result<(), Failure> {
        let mut world = self.wait(1, FailureKind::Step)?;
        world.site(cluster).backups.remove(file);
        let left = world.site(cluster).backups.len();
        world.require(
            left >= self.policy.config.backups.keep,
            "rule 1: too few backups are left",
        );
        Ok(())
    }

    fn purge(&self, cluster: &Cluster, _: &Permit) -> Result<(), Failure> {
        let mut world = self.wait(1, FailureKind::Step)?;
        world.check_purge(&cluster.name);
        world.records.remove(&cluster.name);
        Ok(())
    }
}
