//! A simulated broker process and its threads.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Mutex;
use std::time::Instant;

use anyhow::{Context as _, Result};
use config::broker::Replication;
use deletion::{Asset, Deletion, Expiry, Reason};
use serde_json::json;
use store::{LeaseId, Listing, Range, Revision, StoreError};
use tokio::sync::oneshot;

use super::etcd::LEASE_TTL;
use super::faults::Fault;
use super::files::{REPOSITORY, parts_of, write_file};
use super::{BrokerGroup, CLUSTERS, DISK_WORKS, SECOND};
use crate::model::clock::Millis;
use crate::replication::environment::Environment as _;
use crate::replication::follower::Follower;
use crate::replication::roster::Member;
use crate::replication::{election, handover, leader, repair, scrub};
use crate::simulation::world::{MINUTE, START, policy};
use crate::state::replica;
use crate::storage::backups;
use crate::storage::database::{Transaction, keys};
use crate::storage::manifest::Depth;
use crate::storage::replicas::{self, ReplicaLocks};
use crate::storage::view::View;

/// The prefix of the keys that stand for recorded backups. The rest of such a key is the file's path, and also its content.
pub(super) const RECORDED: &str = "recorded/";
/// How many backups of a cluster are kept.
const KEEP: usize = 2;
const EXPIRED: Reason = Reason::Expired(Expiry::Unreferenced);

/// The memory of a broker process, and the faults that affect it.
pub(super) struct Process {
    pub(super) member: Member,
    pub(super) directory: PathBuf,
    /// It is given no cluster records, as if it lagged behind the store without limit.
    pub(super) view: View,
    pub(super) follower: Follower,
    pub(super) replicas: ReplicaLocks,
    pub(super) handovers: Mutex<Vec<Instant>>,
    /// The clusters with a prune that their manifests may lack.
    pub(super) pruned: RefCell<BTreeSet<String>>,
    pub(super) full_until: Cell<Millis>,
    /// How many times more often than usual its follower compares all directories.
    pub(super) pass_speedup: u64,
    pub(super) is_dead: Cell<bool>,
    pub(super) paused_until: Cell<Millis>,
    /// The time that its monotonic clock has missed, as that of a suspended machine does.
    pub(super) time_paused: Cell<Millis>,
    pub(super) without_store_until: Cell<Millis>,
    pub(super) without_peers_until: Cell<Millis>,
    /// The longest time that a message takes on a connection that it has opened to another broker.
    pub(super) latency: Cell<Millis>,
}

/// A thread's access to its process and to everything around it.
#[derive(Clone)]
pub(super) struct SimulatedBroker {
    pub(super) group: Rc<BrokerGroup>,
    pub(super) process: Rc<Process>,
    /// Whether the thread runs the operator's `promote` command.
    pub(super) is_promoting: bool,
}

impl BrokerGroup {
    pub(super) fn broker(self: &Rc<Self>, process: Rc<Process>) -> SimulatedBroker {
        SimulatedBroker {
            group: Rc::clone(self),
            process,
            is_promoting: false,
        }
    }

    /// Starts the broker of a host on which none is running.
    pub(super) fn start_after(self: &Rc<Self>, host: usize, delay: Millis) {
        let group = Rc::clone(self);
        self.scheduler.spawn(None, async move {
            group.sleep(delay).await;
            let broker = group.broker(group.new_process(host));
            group.hosts.borrow_mut()[host].process = Some(Rc::clone(&broker.process));
            group.report(&broker.process.member.id, "start");
            broker.start_threads();
        });
    }

    /// Leaves the store and the first host as `fleet store migrate` does: with a stamp, its marker, and a recorded backup.
    pub(super) fn migrate(self: &Rc<Self>) {
        let mut migration = self.broker(self.new_process(0)).spawn(async |broker| {
            let cluster = broker.group.clusters.borrow()[0].clone();
            let stamp = json!({"marker": {"id": "store", "counter": 1}, "is_incomplete": false});
            let mut transaction = broker.transaction();
            transaction.put("stamp".to_owned(), &stamp, None);
            transaction.put(broker.write_backup(&cluster), &(), None);
            transaction.commit().await?;
            let marker = replica::current_marker(&broker).await?;
            anyhow::Ok(replica::mark(broker.directory(), marker.as_ref())?)
        });
        self.run_for(SECOND);
        self.world().require(
            matches!(migration.try_recv(), Ok(Ok(()))),
            "the migration has failed",
        );
    }

    fn new_process(&self, index: usize) -> Rc<Process> {
        let host = &self.hosts.borrow()[index];
        let member = Member {
            id: host.id.clone(),
            name: format!("host{index}"),
            address: (Ipv4Addr::LOCALHOST, 0).into(),
            ca: String::new(),
            token: self.unique_number().to_string(),
            has_manifests: index != 0 || !self.has_old_broker.get(),
        };
        let mut config = (*self.world().policy.config).clone();
        config.replication = Some(Replication {
            name: member.name.clone(),
            listen: member.address,
        });
        let view = View::new(policy(config.into(), &self.world().plans));
        view.reset(Listing {
            revision: Revision::default(),
            entries: Vec::new(),
        });
        Rc::new(Process {
            member,
            directory: host.directory.clone(),
            view,
            follower: Follower::new(host.id.clone()),
            replicas: ReplicaLocks::default(),
            handovers: Mutex::default(),
            pruned: RefCell::default(),
            full_until: Cell::default(),
            pass_speedup: if self.suffers(Fault::FrequentPasses, 1) {
                200
            } else {
                1
            },
            is_dead: Cell::default(),
            paused_until: Cell::default(),
            time_paused: Cell::default(),
            without_store_until: Cell::default(),
            without_peers_until: Cell::default(),
            latency: Cell::new(self.draw_latency()),
        })
    }
}

impl SimulatedBroker {
    /// Starts a thread of this process. The receiver gets its result, or an error if the process dies.
    pub(super) fn spawn<T: 'static>(
        &self,
        run: impl AsyncFnOnce(Self) -> T + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        let broker = self.clone();
        if !self.process.is_dead.get() {
            self.group
                .scheduler
                .spawn(Some(Rc::clone(&self.process)), async move {
                    let _ = sender.send(run(broker).await);
                });
        }
        receiver
    }

    /// The time since the start of the simulation, by the clock of this process.
    pub(super) fn monotonic_time(&self) -> Millis {
        self.group.time() - START - self.process.time_paused.get()
    }

    fn start_threads(&self) {
        self.repeat(SECOND, async |broker| broker.hold_lease().await);
        self.repeat(4 * SECOND, async |broker| {
            let was_leader = broker.view().is_leader();
            let result = election::step(broker, &broker.process.member).await;
            if broker.view().is_leader() != was_leader {
                broker.group.needs_check.set(true);
            }
            result
        });
        for cluster in 0..CLUSTERS {
            self.repeat(10 * SECOND, async move |broker| {
                broker.run_task(cluster).await
            });
        }
        if !self.process.member.has_manifests {
            return;
        }
        self.repeat(8 * SECOND, async |broker| {
            broker.process.follower.step(broker).await
        });
        self.repeat(10 * SECOND, async |broker| {
            handover::step(broker, 0).await.map(drop)
        });
        self.repeat(2 * MINUTE, async |broker| {
            for cluster in replicas::clusters(broker.directory())? {
                scrub::scrub(broker, &broker.process.follower, &cluster).await?;
            }
            Ok(())
        });
    }

    /// Runs a task's access to a cluster's directory, as `replication::with_directory` does.
    async fn with_directory<T>(
        &self,
        cluster: &str,
        depth: Depth,
        access: impl Future<Output = T>,
    ) -> T {
        if !self.process.member.has_manifests {
            return access.await;
        }
        let task = repair::start_task(self, cluster, depth).await;
        let result = access.await;
        repair::finish_task(self, cluster, task).await;
        result
    }

    /// Starts a thread that repeats a step after random intervals. They are longer than a real broker's, above all once the faults
    /// have stopped, because steps that find nothing to do would take most of the simulation's time.
    fn repeat(&self, longest_interval: Millis, step: impl AsyncFn(&Self) -> Result<()> + 'static) {
        self.spawn::<()>(async move |broker| {
            let group = &broker.group;
            loop {
                // A step that keeps failing shows as a failure to converge.
                let _ = step(&broker).await;
                let longest = if group.has_faults() {
                    longest_interval
                } else {
                    2 * MINUTE
                };
                group.sleep(1 + group.below(longest)).await;
            }
        });
    }

    /// Gets a lease, and renews it until it has ended or the broker's own clock says that it may have, as `service::upkeep` does.
    async fn hold_lease(&self) -> Result<()> {
        let group = &self.group;
        let lease = LeaseId(group.unique_number() as i64);
        let mut renewed = self.monotonic_time();
        self.call_store(|| {
            group
                .store
                .borrow_mut()
                .leases
                .push((lease, group.time() + LEASE_TTL));
            Ok(())
        })
        .await?;
        group.world().note(&format!(
            "{} gets lease {}",
            self.process.member.id, lease.0
        ));
        self.view().set_lease(Some(lease));
        while self.monotonic_time() < renewed + LEASE_TTL {
            group.sleep(LEASE_TTL / 4).await;
            let asked = self.monotonic_time();
            let renew = || {
                group
                    .store
                    .borrow_mut()
                    .set_expiry(lease, group.time() + LEASE_TTL)
            };
            match self.call_store(renew).await {
                Ok(()) => renewed = asked,
                Err(StoreError::LeaseGone) => break,
                Err(_) => {}
            }
        }
        self.view().set_lease(None);
        Ok(())
    }

    /// Backs up or purges a cluster, if this broker believes that it leads.
    async fn run_task(&self, index: usize) -> Result<()> {
        let group = &self.group;
        let Some(lease) = self
            .view()
            .lease()
            .filter(|_| self.view().is_leader() && group.has_faults())
        else {
            return Ok(());
        };
        let cluster = group.clusters.borrow()[index].clone();
        if group.below(15) == 0 {
            group.clusters.borrow_mut()[index] = group.order_cluster();
            self.expire_backups(&cluster, lease, 0).await?;
            let mut transaction = self.claim(&cluster, lease).await?;
            transaction.put(keys::cluster(&cluster), &"purging", None);
            transaction
                .commit()
                .await?
                .context("the claim has changed")?;
            let lock = self.replicas().lock(self.directory(), &cluster).await;
            lock.purge(EXPIRED).expect(DISK_WORKS);
            let mut transaction = self.claim(&cluster, lease).await?;
            transaction.delete(keys::cluster(&cluster));
            transaction.commit().await?;
            group.report(&cluster, "purge");
            return Ok(());
        }
        let write = async {
            group.sleep(group.below(4 * SECOND)).await;
            self.disk().is_writable.then(|| self.write_backup(&cluster))
        };
        let key = self.with_directory(&cluster, Depth::Metadata, write).await;
        let key = key.context("the disk is full")?;
        leader::share(self, &cluster).await?;
        let mut transaction = self.claim(&cluster, lease).await?;
        transaction.put(key, &(), None);
        transaction
            .commit()
            .await?
            .context("the claim has changed")?;
        group.world().count("recorded backup");
        self.expire_backups(&cluster, lease, KEEP).await
    }

    /// Writes a new backup, replaces a record, and returns the key that would record the backup.
    fn write_backup(&self, cluster: &str) -> String {
        let file = format!("{:04}.backup", self.group.unique_number());
        let path = format!("{cluster}/{file}");
        let (directory, modified) = (self.directory(), self.group.file_time());
        let added = backups::add(&directory.join(cluster), &file, |partial| {
            write_file(partial, &path, modified)
        });
        added.expect(DISK_WORKS).expect(DISK_WORKS);
        for part in parts_of(&path) {
            let file = directory.join(&part.path);
            if !file.exists() {
                write_file(&file, &part.content, modified).expect(DISK_WORKS);
            }
        }
        let condition = directory.join(cluster).join("restic.condition");
        write_file(&condition, &format!("{file:?}"), modified).expect(DISK_WORKS);
        format!("{RECORDED}{path}")
    }

    /// Deletes the records and the files of all but the newest `keep` backups of a cluster.
    async fn expire_backups(&self, cluster: &str, lease: LeaseId, keep: usize) -> Result<()> {
        let mut transaction = self.claim(cluster, lease).await?;
        let mut expired = transaction
            .read(Range::prefix(&format!("{RECORDED}{cluster}/")))
            .await?;
        expired.truncate(expired.len().saturating_sub(keep));
        for entry in &expired {
            transaction.delete(entry.key.clone());
        }
        transaction
            .commit()
            .await?
            .context("the claim has changed")?;
        if expired.is_empty() {
            return Ok(());
        }
        let delete = async {
            self.process.pruned.borrow_mut().insert(cluster.to_owned());
            for entry in &expired {
                let [backup, record, pack, _] = parts_of(&entry.key[RECORDED.len()..])
                    .map(|part| self.directory().join(part.path));
                for file in [backup, record] {
                    Deletion::decide(Asset::BackupFile, file, EXPIRED)?.remove_file()?;
                }
                let prune = Deletion::decide(Asset::RepositorySnapshots, &pack, EXPIRED)?;
                prune
                    .within(self.directory().join(cluster).join(REPOSITORY))
                    .consume(&pack)?;
                backups::remove_file(&pack).expect(DISK_WORKS);
            }
            anyhow::Ok(())
        };
        self.with_directory(cluster, Depth::None, delete).await?;
        let lock = self.replicas().lock(self.directory(), cluster).await;
        if lock.unsealed_tasks().is_none() {
            self.process.pruned.borrow_mut().remove(cluster);
        }
        Ok(())
    }

    /// Begins a transaction that commits only while the task's lease lasts, like those of `tasks::claim`.
    async fn claim(&self, cluster: &str, lease: LeaseId) -> Result<Transaction<'_, Self>> {
        let mut transaction = self.transaction();
        transaction.entry(&keys::claim(cluster)).await?;
        transaction.put(keys::claim(cluster), &(), Some(lease));
        Ok(transaction)
    }
}
