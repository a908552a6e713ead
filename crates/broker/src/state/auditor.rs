//! Audits the store at the start and while the broker runs, and keeps the marker current.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result};
use config::broker::BrokerConfig;
use config::platform::secrets_serial;
use store::{Batch, Event, KeyValue, Listing, Range, Store};
use tokio::time::{sleep, timeout};

use super::audit::{Facts, Marker, Mismatch, RESTORING, STAMP, Stamp, audit};
use super::directory;
use crate::model::record::Phase;
use crate::shared::Broker;
use crate::storage::backups;
use crate::storage::database::{DatabaseError, Transaction, decode, keys};
use crate::storage::view::Records;

const INTERVAL: Duration = Duration::from_secs(1);
/// How long a response waits for the marker: the backup directory may be a network file system.
const MARKER_TIMEOUT: Duration = Duration::from_secs(2);
const INCOMPLETE: &str = "an old store was accepted, so clusters and bindings may exist that it has no record of: \
                          remove them, then run `provisioner fleet store resolve`";

pub(crate) struct Auditor {
    config: Arc<BrokerConfig>,
    /// A marker that the store has had. It spares requests a look at the backup directory.
    seen: Mutex<Option<Marker>>,
    /// Whether a record has changed since the counter was raised.
    is_due: AtomicBool,
    /// A follower writes no backup, and may have yet to copy them.
    is_leader: AtomicBool,
    /// Keeps this broker's own writes of the stamp from conflicting.
    writing: tokio::sync::Mutex<()>,
    /// Final: the broker stops.
    mismatch: OnceLock<Mismatch>,
}

impl Auditor {
    /// Writes nothing unless the audit passes. Also returns the records that it has read.
    pub(crate) async fn start(
        config: &Arc<BrokerConfig>,
        store: &Store,
    ) -> Result<(Self, Records)> {
        let auditor = Self {
            config: Arc::clone(config),
            seen: Mutex::default(),
            is_due: AtomicBool::new(true),
            is_leader: AtomicBool::new(config.replication.is_none()),
            writing: tokio::sync::Mutex::default(),
            mismatch: OnceLock::new(),
        };
        let records = auditor.list(store).await?;
        auditor.in_directory(backups::create_directory).await?;
        auditor.record_change(store).await;
        Ok((auditor, records))
    }

    pub(crate) fn set_leader(&self, is_leader: bool) {
        self.is_leader.store(is_leader, Ordering::Relaxed);
    }

    fn is_leader(&self) -> bool {
        self.is_leader.load(Ordering::Relaxed)
    }

    fn audit(&self, facts: &Facts) -> Result<(), Mismatch> {
        // A replica is elected under its ID, and may have caught up before the store had a marker to copy.
        let is_replica = self.config.replication.is_some() && facts.is_replica;
        match audit(facts, &self.config.accounts) {
            Err(Mismatch::NoBackups) if is_replica || !self.is_leader() => Ok(()),
            result => result,
        }
    }

    /// All records, if they pass the audit. It decodes the whole fleet, so it is not for the thread of a running API.
    pub(crate) async fn list(&self, store: &Store) -> Result<Records> {
        let mut is_retry = false;
        loop {
            let mut facts = self.in_directory(directory::read).await?;
            let listing = store.list().await.context("cannot read the store")?;
            self.add_records(&mut facts, &listing)?;
            let records = Records::from(listing);
            facts.clusters.extend(records.clusters().cloned());
            // Another broker may have written the first marker between the two reads.
            if is_retry || self.audit(&facts).is_ok() {
                return self.judge(&facts).map(|()| records);
            }
            is_retry = true;
        }
    }

    /// Checks that the store has not gone back in time, and has no newer secrets than the broker. Returns whether an ID that it lacks certainly does not exist.
    pub(crate) async fn confirm(&self, store: &Store) -> Result<bool> {
        let stamp = self.stamp(&mut Transaction::begin(store)).await?;
        Ok(stamp.is_none_or(|it| !it.is_incomplete))
    }

    /// Notes changes of clusters and bindings for the next marker.
    pub(crate) fn observe(&self, batch: &Batch) {
        let is_record = |event: &Event| {
            let key = match event {
                Event::Put(entry) => &entry.key,
                Event::Delete(key) => key,
            };
            let is_revocation =
                matches!(event, Event::Delete(_)) && key.starts_with(keys::API_TOKENS);
            is_revocation || key.starts_with(keys::CLUSTERS) || key.starts_with(keys::BINDINGS)
        };
        self.is_due
            .fetch_or(batch.events.iter().any(is_record), Ordering::Relaxed);
    }

    /// Makes every earlier copy of the store an old one. If that fails, [`Self::watch`] retries and reports it.
    pub(crate) async fn record_change(&self, store: &Store) {
        self.is_due.store(true, Ordering::Relaxed);
        if timeout(MARKER_TIMEOUT, self.advance(store)).await.is_err() {
            self.is_due.store(true, Ordering::Relaxed);
        }
    }

    /// Returns when an audit has failed.
    pub(crate) async fn watch(&self, broker: &Broker) {
        loop {
            let problem = self.inspect(broker).await.err().map(|it| format!("{it:#}"));
            broker.view.set_problem("audit", problem);
            if let Some(error) = self.mismatch.get() {
                return tracing::error!(%error, "the store has failed its audit");
            }
            sleep(INTERVAL).await;
        }
    }

    /// Fails if any audit has.
    pub(crate) fn verdict(&self) -> Result<()> {
        self.mismatch
            .get()
            .map_or(Ok(()), |it| Err(it.clone().into()))
    }

    async fn inspect(&self, broker: &Broker) -> Result<()> {
        let mut facts = self.in_directory(directory::read).await?;
        let ranges = [Range::key(STAMP), Range::key(secrets_serial::KEY)];
        self.add_records(&mut facts, &broker.store.read(&ranges).await?)?;
        match self.audit(&facts) {
            Ok(()) => self.judge(&facts)?,
            // Only all records can tell.
            Err(_) => drop(self.list(&broker.store).await?),
        }
        let incomplete = facts.stamp.filter(|it| it.is_incomplete);
        broker
            .view
            .set_problem("records", incomplete.map(|_| INCOMPLETE.to_owned()));
        if !self.is_leader() {
            broker.view.set_problem("backups", None);
            return Ok(());
        }
        self.advance(&broker.store).await?;
        self.check_directories(broker, &facts.directories).await
    }

    /// Gives each new cluster a directory, by which it is found if its record is lost, and reports those that are gone.
    async fn check_directories(&self, broker: &Broker, present: &BTreeSet<String>) -> Result<()> {
        let mut clusters = broker.view.snapshot().clusters;
        clusters.retain(|(it, _)| {
            matches!(it.phase, Phase::Creating | Phase::Running) && !present.contains(&it.name)
        });
        let lost = self.in_directory(|directory| {
            let mut lost = Vec::new();
            for (cluster, _) in clusters {
                let path = directory.join(&cluster.name);
                if cluster.backups.is_empty() {
                    backups::create_directory(&path)?;
                } else if !path.try_exists()? {
                    lost.push(cluster.name.clone());
                }
            }
            Ok(lost)
        });
        let problem = Some(lost.await?).filter(|it| !it.is_empty()).map(|it| {
            format!("the backups of {} are missing from `backups.directory`: put them back, or take new ones", it.join(", "))
        });
        broker.view.set_problem("backups", problem);
        Ok(())
    }

    async fn advance(&self, store: &Store) -> Result<()> {
        let _writing = self.writing.lock().await;
        if !self.is_leader() || !self.is_due.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let raised = self.raise_counter(store).await;
        raised.inspect_err(|_| self.is_due.store(true, Ordering::Relaxed))
    }

    async fn raise_counter(&self, store: &Store) -> Result<()> {
        loop {
            let mut transaction = Transaction::begin(store);
            let Some(mut stamp) = self.stamp(&mut transaction).await? else {
                let first = Stamp {
                    marker: Marker::generate(),
                    is_incomplete: false,
                };
                transaction.put(STAMP.to_owned(), &first, None);
                transaction.commit().await?;
                continue;
            };
            if stamp.marker.counter == 0 {
                self.mark(stamp.marker.clone()).await?;
            }
            stamp.marker.counter += 1;
            transaction.put(STAMP.to_owned(), &stamp, None);
            if transaction.commit().await?.is_some() {
                return self.mark(stamp.marker).await;
            }
        }
    }

    async fn mark(&self, marker: Marker) -> Result<()> {
        self.remember(&marker);
        self.in_directory(move |it| directory::mark(it, &marker, |other| marker.covers(other)))
            .await
    }

    /// Reads the stamp, and audits it against the last one seen.
    async fn stamp(&self, transaction: &mut Transaction<'_>) -> Result<Option<Stamp>> {
        let seen = self.seen().clone();
        let stamp: Option<Stamp> = transaction.get(STAMP).await?;
        let serial = transaction.entry(secrets_serial::KEY).await?;
        let marker = seen.or_else(|| stamp.clone().map(|it| it.marker));
        let facts = Facts {
            markers: Vec::from_iter(marker),
            stamp,
            has_newer_secrets: serial.is_some_and(|entry| self.is_newer_serial(&entry)),
            ..Facts::default()
        };
        self.judge(&facts).map(|()| facts.stamp)
    }

    fn judge(&self, facts: &Facts) -> Result<()> {
        match self.audit(facts) {
            Ok(()) => facts.stamp.iter().for_each(|it| self.remember(&it.marker)),
            Err(mismatch) => drop(self.mismatch.set(mismatch)),
        }
        self.verdict()
    }

    fn remember(&self, marker: &Marker) {
        let mut seen = self.seen();
        if seen.as_ref().is_none_or(|it| marker.covers(it)) {
            *seen = Some(marker.clone());
        }
    }

    fn seen(&self) -> MutexGuard<'_, Option<Marker>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn in_directory<T: Send + 'static>(
        &self,
        action: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let directory = self.config.backups.directory.clone();
        let run = move || {
            action(&directory).with_context(|| format!("cannot use {}", directory.display()))
        };
        tokio::task::spawn_blocking(run).await?
    }

    fn is_newer_serial(&self, entry: &KeyValue) -> bool {
        secrets_serial::is_outdated(self.config.secrets_serial, Some(&entry.value))
    }

    fn add_records(&self, facts: &mut Facts, listing: &Listing) -> Result<(), DatabaseError> {
        for entry in &listing.entries {
            facts.is_restoring |= entry.key == RESTORING;
            if entry.key == STAMP {
                facts.stamp = Some(decode(entry)?);
            } else if entry.key == secrets_serial::KEY {
                facts.has_newer_secrets = self.is_newer_serial(entry);
            } else if let Some(name) = entry.key.strip_prefix(keys::CLUSTERS) {
                facts.names.insert(name.to_owned());
            }
        }
        Ok(())
    }
}
