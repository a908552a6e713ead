//! A model of the provider's data disks, and the rules for them.
//!
//! A disk's content is modelled on its *holder*, the last machine that has used it, until the record gives its node another.

use config::roles::Role;

use super::backend::Simulated;
use super::world::{MINUTE, Machine, State, World};
use crate::driver::{DiskStep, DiskWork};
use crate::hosts::provider::{Attach, Device, ListedDisk};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::Cluster;

#[derive(Clone)]
pub(super) struct SimulatedDisk {
    pub(super) cluster: String,
    bytes: u64,
    /// The key of the machine that it is attached to.
    attached: Option<String>,
    is_formatted: bool,
    /// The key of the machine that has its content.
    holder: Option<String>,
}

impl Machine {
    /// Whether a fault has destroyed its databases and its etcd data.
    pub(super) fn has_lost_data(&self) -> bool {
        self.state == State::Broken && !self.has_data_disk
    }
}

impl World {
    pub(super) fn offers_disks(&self) -> bool {
        self.disks_from.is_some_and(|it| it <= self.time)
    }

    pub(super) fn list_disks(&self, cluster: &str) -> Vec<ListedDisk> {
        let own = self.disks.iter().filter(|it| it.1.cluster == cluster);
        let listed = |(key, disk): (&String, &SimulatedDisk)| ListedDisk {
            key: key.clone(),
            id: key.clone(),
            bytes: disk.bytes,
            host: disk.attached.clone(),
        };
        own.map(listed).collect()
    }

    /// Whether a node's disk has its data.
    pub(super) fn is_disk_in_use(&self, key: &str) -> bool {
        self.disks.get(key).is_some_and(|it| it.holder.is_some())
    }

    pub(super) fn attach(&mut self, request: &Attach) -> Result<Device, Failure> {
        if self
            .machines
            .get(&request.key)
            .is_none_or(|it| it.state == State::Broken)
        {
            return Err(Failure::new(FailureKind::Provider, "the machine is gone"));
        }
        let exists = self.disks.contains_key(&request.disk);
        self.require(
            exists || request.disk_id.is_none(),
            "rule 1: a disk in use was deleted",
        );
        let disk = self
            .disks
            .entry(request.disk.clone())
            .or_insert(SimulatedDisk {
                cluster: request.cluster.clone(),
                bytes: 0,
                attached: None,
                is_formatted: false,
                holder: None,
            });
        // The release of a successor that was given up may still be due.
        if disk
            .attached
            .as_ref()
            .is_some_and(|it| *it != request.key && disk.holder.as_ref() != Some(it))
        {
            return Err(Failure::new(FailureKind::Provider, "the disk is in use"));
        }
        disk.bytes = disk.bytes.max(request.bytes);
        let other = disk.attached.replace(request.key.clone());
        self.require(
            other.is_none_or(|it| it == request.key),
            "rule 1: a disk is attached twice",
        );
        let tenant = &self.records[&request.cluster].tenant;
        let is_own = |it: &&SimulatedDisk| self.records[&it.cluster].tenant == *tenant;
        let total: u64 = self.disks.values().filter(is_own).map(|it| it.bytes).sum();
        // New disks are bounded by the hosts.
        let limit = 2 * self.policy.config.quota.disks;
        self.require(total <= limit, "rule 2: a tenant's disks exceed its quota");
        Ok(Device {
            id: request.disk.clone(),
            serial: request.disk.clone(),
        })
    }

    /// Ends a machine, with everything that is not on its data disk.
    pub(super) fn destroy_machine(&mut self, key: &str) {
        let machine = self.machines[key].clone();
        self.note(&format!("{key} is destroyed"));
        self.require(
            !self.is_up(&machine) || machine.is_stopped || machine.role.is_master(),
            "rule 1: a working node is destroyed without a drain",
        );
        let is_excused = machine.state == State::Broken || machine.is_host_written_off;
        self.require(
            machine.has_data_disk || is_excused,
            "rule 1: a host is destroyed whose data is on no disk",
        );
        let has_data_disk = machine.has_data_disk;
        self.discard(
            key,
            |claim| !has_data_disk || machine.volumes.contains(claim),
            |_| is_excused,
        );
        let machine = self.machines.get_mut(key).expect("it was just read");
        (machine.state, machine.volumes) = (State::Broken, Vec::new());
        self.detach_from(key);
    }

    pub(super) fn detach_from(&mut self, key: &str) {
        for disk in self.disks.values_mut() {
            disk.attached.take_if(|it| it == key);
        }
    }

    pub(super) fn release_disk(&mut self, key: &str) {
        if let Some(disk) = self.disks.remove(key) {
            // The release of its holder has been checked against the ledger.
            let has_data = disk
                .holder
                .is_some_and(|it| self.machines.contains_key(&it));
            self.require(!has_data, "rule 1: the disk of a node is deleted");
            self.count("disk deleted");
        }
    }

    /// Gives the successors that a record has made nodes the content of their disks.
    pub(super) fn follow_handovers(&mut self, cluster: &Cluster) {
        for slot in &cluster.slots {
            let key = cluster.key_of(&slot.name);
            let Some(new) = self
                .machines
                .get(&key)
                .filter(|it| it.is_successor)
                .cloned()
            else {
                continue;
            };
            let disk = self.disks.get_mut(&cluster.key_named(&slot.name));
            let holder = disk.and_then(|it| it.holder.replace(key.clone()));
            let Some((holder, old)) = holder.and_then(|it| self.machines.remove_entry(&it)) else {
                return self.violate("rule 1: a node gets a host without its data");
            };
            self.require(old.state == State::Broken, "rule 1: a node has two hosts");
            self.note(&format!("{key} takes over from {holder}"));
            self.count(match old.role {
                Role::Worker => "worker's disk moved",
                _ => "master's disk moved",
            });
            self.site(&cluster.name).admitted.insert(holder.clone());
            self.reserved.insert(holder, cluster.name.clone());
            let state = match new.state {
                State::On => State::KubeletStopped,
                other => other,
            };
            let machine = Machine {
                name: new.name,
                rack: new.rack,
                state,
                is_listed_as_lost: new.is_listed_as_lost,
                is_host_written_off: false,
                ..old
            };
            self.machines.insert(key, machine);
        }
    }
}

impl Simulated<'_> {
    pub(super) fn work_on_disk(&self, cluster: &Cluster, work: &DiskWork) -> Result<u64, Failure> {
        let (key, mut world) = (
            cluster.key_of(&work.node),
            self.wait(MINUTE, FailureKind::Step)?,
        );
        let machine = world.machines.get(&key).cloned();
        let Some(machine) = machine.filter(|it| world.is_reachable(it)) else {
            return Err(Failure::new(
                FailureKind::Unreachable,
                "the host is unreachable",
            ));
        };
        let disk = world
            .disks
            .get(&work.key)
            .filter(|it| it.attached.as_ref() == Some(&key));
        let (mut disk, mut machine) = match (work.step, disk.cloned()) {
            (DiskStep::Reach, _) => return Ok(0),
            (_, Some(disk)) => (disk, machine),
            (_, None) => return Err(Failure::new(FailureKind::Step, "the disk is not attached")),
        };
        match work.step {
            DiskStep::Format => {
                world.require(disk.holder.is_none(), "rule 1: a used disk is formatted");
                disk.is_formatted = true;
            }
            DiskStep::Adopt => {
                let is_own = disk.holder.replace(key.clone()).is_none_or(|it| it == key);
                world.require(
                    is_own && disk.is_formatted,
                    "rule 1: a host overwrites a disk",
                );
                if machine.is_node && !machine.has_data_disk {
                    world.count("disk added to a running node");
                }
                machine.has_data_disk = true;
            }
            DiskStep::Mount if disk.holder.is_none() => {
                return Err(Failure::new(
                    FailureKind::Step,
                    "the disk has never been in use",
                ));
            }
            DiskStep::Mount if machine.shortfall.take().is_some() => world.count("disk enlarged"),
            DiskStep::Vacate => {
                world.drain(&machine)?;
                machine.is_stopped = true;
            }
            DiskStep::Mount | DiskStep::Reach => {}
        }
        world.disks.insert(work.key.clone(), disk);
        world.machines.insert(key, machine);
        drop(world);
        self.wait(1000, FailureKind::Step).map(|_| 0)
    }
}
