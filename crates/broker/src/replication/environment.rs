//! Everything outside the protocol that it uses: the store, the backup directory, the clock and the other brokers.
//!
//! The protocol is written as futures so that the simulation can interleave and suspend its steps on one thread. In a real broker,
//! calls to other brokers block, so a future that makes them must run with `block_on` on a thread of its own.

use std::io;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use anyhow::Result;
use serde::de::DeserializeOwned;
use store::{LeaseId, Store};

use super::connection::{Call, Peer};
use super::roster::Member;
use crate::model::record::{Cluster, Phase};
use crate::shared::Broker;
use crate::storage::database::{Transaction, TransactionalStore, keys};
use crate::storage::disk::BackupDisk;
use crate::storage::manifest::RecordedBackups;
use crate::storage::replicas::ReplicaLocks;
use crate::storage::view::View;

/// One broker process, real or simulated.
pub(crate) trait Environment {
    type Store: TransactionalStore;
    type Connection: PeerConnection;

    fn store(&self) -> &Self::Store;
    fn view(&self) -> &View;
    /// The broker's backup directory.
    fn directory(&self) -> &Path;
    fn disk(&self) -> BackupDisk;
    fn replicas(&self) -> &ReplicaLocks;
    /// When this broker has handed the leadership over.
    fn handovers(&self) -> &Mutex<Vec<Instant>>;
    /// The backup files that a cluster's record lists now. `None` if it has no record, or is being purged.
    async fn recorded_backups(&self, cluster: &str) -> Result<Option<RecordedBackups>>;
    fn can_decrypt(&self, backup: &Path) -> bool;
    /// Whether the keys of a cluster's repository authenticate a file as its `config`.
    async fn is_repository_config(&self, cluster: &str, repository: &Path, file: &Path) -> bool;
    /// Revokes one of this broker's leases. The broker then cancels its tasks, and gets another.
    async fn end_lease(&self, lease: LeaseId) -> Result<()>;
    fn now(&self) -> Instant;
    fn connect(&self, member: &Member) -> Result<Self::Connection>;
    /// Makes the calls concurrently, and returns their results in the same order.
    async fn call_all(&self, calls: &[(&Member, Call)]) -> Vec<Result<()>>;

    fn transaction(&self) -> Transaction<'_, Self::Store> {
        Transaction::begin(self.store())
    }
}

/// A connection to another broker.
pub(crate) trait PeerConnection {
    async fn request<T: DeserializeOwned>(&mut self, call: &Call) -> io::Result<T>;
    /// Creates `to` as a copy of a file in a cluster's directory. Does nothing if that file is gone.
    async fn download(&mut self, cluster: &str, path: &Path, to: &Path) -> io::Result<()>;
}

impl Environment for Broker {
    type Store = Store;
    type Connection = Peer;

    fn store(&self) -> &Store {
        &self.store
    }

    fn view(&self) -> &View {
        &self.view
    }

    fn directory(&self) -> &Path {
        &self.config.backups.directory
    }

    fn disk(&self) -> BackupDisk {
        BackupDisk::inspect(self.directory())
    }

    fn replicas(&self) -> &ReplicaLocks {
        &self.replicas
    }

    fn handovers(&self) -> &Mutex<Vec<Instant>> {
        &self.handovers
    }

    async fn recorded_backups(&self, cluster: &str) -> Result<Option<RecordedBackups>> {
        let record: Option<Cluster> = self.transaction().get(&keys::cluster(cluster)).await?;
        let record = record.filter(|it| it.phase != Phase::Deleted || !it.backups.is_empty());
        Ok(record.map(|record| {
            let backups = record.backups.into_iter();
            backups.map(|it| (it.file.into(), it.bytes)).collect()
        }))
    }

    fn can_decrypt(&self, backup: &Path) -> bool {
        self.key.can_decrypt(backup)
    }

    async fn is_repository_config(&self, cluster: &str, repository: &Path, file: &Path) -> bool {
        let key = keys::cluster(cluster);
        let Ok(Some(record)) = self.transaction().get::<Cluster>(&key).await else {
            return false;
        };
        self.driver
            .is_repository_config(&self.target(&record), &record.release, repository, file)
    }

    async fn end_lease(&self, lease: LeaseId) -> Result<()> {
        Ok(self.store.revoke(lease).await?)
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn connect(&self, member: &Member) -> Result<Peer> {
        Peer::connect(member)
    }

    async fn call_all(&self, calls: &[(&Member, Call)]) -> Vec<Result<()>> {
        thread::scope(|scope| {
            let threads =
                Vec::from_iter(calls.iter().map(|(member, call)| {
                    scope.spawn(move || Ok(Peer::connect(member)?.call(call)?))
                }));
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
                .collect()
        })
    }
}

impl PeerConnection for Peer {
    async fn request<T: DeserializeOwned>(&mut self, call: &Call) -> io::Result<T> {
        self.call(call)
    }

    async fn download(&mut self, cluster: &str, path: &Path, to: &Path) -> io::Result<()> {
        self.fetch(cluster, path, to)
    }
}
