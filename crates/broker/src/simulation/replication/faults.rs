//! What goes wrong with the brokers, and what the operator does about it.

use std::rc::Rc;

use super::etcd::LEASE_TTL;
use super::process::{Process, SimulatedBroker};
use super::{BrokerGroup, SECOND};
use crate::model::clock::Millis;
use crate::replication::election;

const USUAL_LATENCY: Millis = 100;

/// A kind of fault. Each seed has some of the kinds, as the bits of `Faults::kinds`.
#[derive(Clone, Copy)]
pub(super) enum Fault {
    /// A broker dies, and restarts later.
    Kill,
    /// A broker dies, and restarts with an empty backup directory.
    EmptyDisk,
    /// All threads of a broker stop for a while, and so does its clock.
    Pause,
    /// A broker cannot reach the store.
    StorePartition,
    /// A broker cannot reach the other brokers.
    PeerPartition,
    /// A broker's lease ends sooner than its own clock predicts. A leader also cannot reach the store to find out.
    EarlyExpiry,
    /// The operator promotes a broker, whether or not that is needed.
    Promotion,
    /// A broker's connections to the others are slow.
    Lag,
    /// One thread stops for a while.
    Stall,
    /// A request or a response is lost.
    LostMessage,
    /// A commit times out, and the store applies it afterwards.
    LateCommit,
    /// The followers' clocks run fast, so that their periodic passes coincide with other faults.
    FrequentPasses,
    /// A recorded file is truncated, changed or missing.
    DamagedFile,
    /// A cluster's whole directory is missing, and sometimes its manifest too.
    LostDirectory,
    /// A broker's disk is full for a while.
    FullDisk,
}

impl BrokerGroup {
    pub(super) fn select_faults(&self) {
        let kinds = self.below(u64::MAX) | (self.below(u64::MAX) & self.below(u64::MAX));
        self.world().faults.kinds = kinds;
    }

    pub(super) fn has_faults(&self) -> bool {
        self.world().faults.kinds != 0
    }

    /// Starts no more faults. Those that are under way end by themselves.
    pub(super) fn stop_faults(&self) {
        self.world().faults.kinds = 0;
        self.world().note("the faults stop");
    }

    /// True once in `times`, if the seed has this kind of fault.
    pub(super) fn suffers(&self, fault: Fault, times: u64) -> bool {
        let mut world = self.world();
        world.faults.kinds & (1 << fault as u64) != 0 && world.is_unlucky(times)
    }

    pub(super) fn draw_latency(&self) -> Millis {
        if self.suffers(Fault::Lag, 2) {
            SECOND + self.below(6 * SECOND)
        } else {
            USUAL_LATENCY
        }
    }

    /// Lets one fault strike a running broker, and the leader more often than the others.
    pub(super) fn strike(self: &Rc<Self>) -> Option<()> {
        let now = self.time();
        let mut victims = self.processes();
        victims.extend(
            self.processes()
                .into_iter()
                .filter(|process| process.view.is_leader()),
        );
        victims.retain(|process| process.paused_until.get() <= now);
        let process = self.world().pick(victims)?;
        let duration = self.below(2 * LEASE_TTL);
        if self.suffers(Fault::DamagedFile, 3)
            && let Some(event) = self.damage_disk(&process)
        {
            self.report(&process.member.id, event);
        }
        if self.suffers(Fault::FullDisk, 10) {
            process.full_until.set(now + 2 * duration);
            self.report(&process.member.id, "full disk");
        }
        let event = if self.suffers(Fault::EarlyExpiry, 3) {
            self.store
                .borrow_mut()
                .set_expiry(process.view.lease()?, now)
                .ok()?;
            if process.view.is_leader() {
                process.without_store_until.set(now + duration);
            }
            if self.suffers(Fault::Promotion, 3) {
                // An impatient operator does not wait for the election.
                let candidate = self.world().pick(self.processes())?;
                self.promote(candidate);
            }
            "early expiry"
        } else if self.suffers(Fault::EmptyDisk, 15) {
            let host = self.restart(&process, duration)?;
            self.hosts.borrow_mut()[host] = self.new_host(host);
            "empty disk"
        } else if self.suffers(Fault::Kill, 6) {
            self.restart(&process, duration)?;
            "kill"
        } else if self.suffers(Fault::Pause, 5) {
            process.paused_until.set(now + duration);
            process
                .time_paused
                .set(process.time_paused.get() + duration);
            "pause"
        } else if self.suffers(Fault::StorePartition, 6) {
            process.without_store_until.set(now + duration);
            "partition from the store"
        } else if self.suffers(Fault::PeerPartition, 3) {
            process.without_peers_until.set(now + duration / 4);
            "partition from the other brokers"
        } else if self.suffers(Fault::Promotion, 2) {
            self.promote(Rc::clone(&process));
            "request for a promotion"
        } else {
            process.latency.set(self.draw_latency());
            "change of latency"
        };
        self.report(&process.member.id, event);
        Some(())
    }

    /// Restarts the broker of 0.3.0 with this version, unless a fault has done so.
    pub(super) fn upgrade(self: &Rc<Self>) -> Option<usize> {
        let mut processes = self.processes().into_iter();
        self.restart(&processes.find(|it| !it.member.has_manifests)?, SECOND)
    }

    /// Promotes a broker only in the case that the manual names: the disks of all brokers that were in sync are lost.
    pub(super) fn promote_if_copies_are_lost(self: &Rc<Self>) {
        let store = self.store.borrow();
        let has_lost_disk = self.world().counts.contains_key("empty disk");
        if has_lost_disk
            && !self
                .hosts
                .borrow()
                .iter()
                .any(|host| store.is_marked_in_sync(&host.id))
            && let Some(process) = self.processes().pop()
        {
            self.promote(process);
        }
    }

    fn promote(self: &Rc<Self>, process: Rc<Process>) {
        self.promotion_requests
            .borrow_mut()
            .insert(process.member.id.clone());
        let broker = SimulatedBroker {
            is_promoting: true,
            ..self.broker(process)
        };
        broker.spawn(async |broker| {
            if election::promote(&broker).await.is_err() {
                broker
                    .group
                    .report(&broker.process.member.id, "refused promotion");
            }
        });
    }

    /// Kills a process, starts another after `downtime`, and returns the index of their host.
    fn restart(self: &Rc<Self>, process: &Rc<Process>, downtime: Millis) -> Option<usize> {
        let host = self
            .hosts
            .borrow()
            .iter()
            .position(|host| host.id == process.member.id)?;
        if !process.member.has_manifests {
            self.has_old_broker.set(false);
            self.report(&process.member.id, "upgrade");
        }
        process.is_dead.set(true);
        self.scheduler.kill(process);
        self.hosts.borrow_mut()[host].process = None;
        self.start_after(host, downtime);
        Some(host)
    }
}

impl SimulatedBroker {
    /// Sometimes suspends the calling thread: mostly for a moment, and rarely for longer than a lease lasts.
    pub(super) async fn stall(&self) {
        let group = &self.group;
        if group.suffers(Fault::Stall, 12) {
            let longest = if group.below(8) == 0 {
                LEASE_TTL * 3 / 2
            } else {
                3 * SECOND
            };
            group.sleep(group.below(longest)).await;
        }
    }
}
