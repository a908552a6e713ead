//! The store's records at one revision, decoded.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use store::{KeyValue, LeaseId, Listing, Revision};

use crate::decisions::schedule::{self, RunningTasks, Task};
use crate::model::clock::Millis;
use crate::model::infrastructure::OffsiteBackup;
use crate::model::record::{Binding, Cluster, Controls, Operation, Rollout, Subject};
use crate::model::situation::Situation;
use crate::storage::database::{DatabaseError, decode, keys};

/// The records that the view keeps. A clone shares the clusters and the bindings.
#[derive(Clone, Default)]
pub(crate) struct Records {
    pub(super) revision: Revision,
    /// These two by the record's key.
    pub(super) clusters: BTreeMap<String, Arc<Cluster>>,
    pub(super) bindings: HashMap<String, Arc<Binding>>,
    /// By their [subject](super::Job::subject).
    pub(super) claims: HashMap<String, (Option<LeaseId>, Task)>,
    /// One for each subject.
    pub(super) rollouts: [Option<Rollout>; Subject::ALL.len()],
    pub(super) controls: Controls,
    pub(super) offsite_backup: Option<OffsiteBackup>,
}

impl From<Listing> for Records {
    fn from(listing: Listing) -> Self {
        let mut records = Self {
            revision: listing.revision,
            ..Self::default()
        };
        listing.entries.iter().for_each(|it| records.put(it));
        records
    }
}

impl Records {
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    pub(crate) fn clusters(&self) -> impl Iterator<Item = &Arc<Cluster>> {
        self.clusters.values()
    }

    /// A record that cannot be decoded is logged, and left out.
    pub(super) fn put(&mut self, entry: &KeyValue) {
        if let Err(error) = self.try_put(entry) {
            tracing::error!(%error, "ignoring a record");
            self.delete(&entry.key);
        }
    }

    fn try_put(&mut self, entry: &KeyValue) -> Result<(), DatabaseError> {
        let key = entry.key.clone();
        if let Some(record) = key.strip_prefix(keys::CLAIMS) {
            self.claims
                .insert(record.to_owned(), (entry.lease, claimed_task(entry)));
        } else if key.starts_with(keys::CLUSTERS) {
            self.clusters.insert(key, Arc::new(decode(entry)?));
        } else if key.starts_with(keys::BINDINGS) {
            let binding = Binding {
                encrypted: None,
                ..decode(entry)?
            };
            self.bindings.insert(key, Arc::new(binding));
        } else if key == keys::CONTROLS {
            self.controls = decode(entry)?;
        } else if key == keys::OFFSITE_BACKUP {
            self.offsite_backup = Some(decode(entry)?);
        } else if let Some(rollout) = self.rollout_mut(&key) {
            *rollout = Some(decode(entry)?);
        }
        Ok(())
    }

    pub(super) fn delete(&mut self, key: &str) {
        if let Some(record) = key.strip_prefix(keys::CLAIMS) {
            self.claims.remove(record);
        } else if let Some(rollout) = self.rollout_mut(key) {
            *rollout = None;
        }
        self.clusters.remove(key);
        self.bindings.remove(key);
    }

    fn rollout_mut(&mut self, key: &str) -> Option<&mut Option<Rollout>> {
        let subject = Subject::ALL
            .into_iter()
            .find(|it| keys::rollout(*it) == key)?;
        Some(&mut self.rollouts[subject as usize])
    }

    /// A record's tenant and operation.
    pub(super) fn owner(&self, key: &str) -> Option<(&str, &Operation)> {
        match self.clusters.get(key) {
            Some(cluster) => Some((&cluster.tenant, &cluster.operation)),
            None => self
                .bindings
                .get(key)
                .map(|it| (&*it.tenant, &it.operation)),
        }
    }

    /// A subject's next task while the record's `running` tasks run, with its time and its group in the queue. A binding's group is
    /// its cluster, and a cluster's its tenant.
    pub(super) fn next(
        &self,
        subject: &str,
        running: RunningTasks,
        at: &Situation<'_>,
    ) -> Option<(Millis, Task, String)> {
        let key = record_of(subject);
        let (tenant, operation) = self.owner(key)?;
        let (due, task) = match self.clusters.get(key) {
            Some(_) if key != subject && running.backup.is_some() => None,
            Some(cluster) if key != subject => schedule::next_backup(cluster, running.main, at),
            _ if running.main.is_some() => None,
            Some(cluster) => schedule::next(cluster, running.backup, at),
            None => operation
                .is_in_progress()
                .then(|| (schedule::next_attempt(operation, at), Task::Binding)),
        }?;
        let group = keys::cluster_of_binding(key).unwrap_or(tenant);
        Some((due, task, group.to_owned()))
    }
}

/// The task that holds a claim. One that only a newer broker knows is taken to lock the hosts, as an order does.
pub(crate) fn claimed_task(claim: &KeyValue) -> Task {
    decode(claim).unwrap_or(Task::Order)
}

/// The key of a subject's record.
pub(super) fn record_of(subject: &str) -> &str {
    subject.strip_prefix(keys::BACKUPS).unwrap_or(subject)
}

/// The subjects of the record with this key: the record itself and, for a cluster, its backups.
pub(super) fn subjects_of(key: &str) -> impl Iterator<Item = String> + use<> {
    let backups = key
        .starts_with(keys::CLUSTERS)
        .then(|| format!("{}{key}", keys::BACKUPS));
    [key.to_owned()].into_iter().chain(backups)
}
