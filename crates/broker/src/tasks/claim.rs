//! A job's exclusive right to work on a record. It expires with the broker's lease, and every write checks it.

use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;
use std::time::Duration;

use serde::de::DeserializeOwned;
use store::{KeyValue, Revision, StoreError};

use super::cancelled;
use crate::decisions::schedule::Task;
use crate::model::failure::Failure;
use crate::shared::Broker;
use crate::storage::database::{DatabaseError, Transaction, keys};
use crate::storage::view::{Job, claimed_task};

const RETRY: Duration = Duration::from_secs(1);

pub(super) struct Claim<'a> {
    pub(super) broker: &'a Broker,
    pub(super) job: &'a Job,
    seen: AtomicI64,
}

impl<'a> Claim<'a> {
    pub(super) fn new(broker: &'a Broker, job: &'a Job) -> Self {
        Self {
            broker,
            job,
            seen: AtomicI64::new(0),
        }
    }

    /// Claims the record, if no other broker has it and `due` returns it. That also gets the task that another broker runs under the
    /// cluster's other claim. The view keeps this broker's own tasks apart.
    pub(super) fn take<T>(
        &self,
        due: impl Fn(&KeyValue, Option<Task>) -> Result<Option<T>, DatabaseError>,
    ) -> Option<T> {
        let key = keys::claim(&self.job.subject());
        let taken = self.transact(async |transaction| {
            let other = match self.job.other_subject() {
                Some(subject) => transaction.entry(&keys::claim(&subject)).await?,
                None => None,
            };
            let other = other.filter(|it| it.lease != Some(self.job.lease));
            let claim = transaction.entry(&key).await?;
            let record = transaction.entry(&self.job.key).await?;
            let is_free = claim.is_none_or(|it| it.lease == Some(self.job.lease));
            let record = record
                .filter(|_| is_free)
                .as_ref()
                .map(|it| due(it, other.as_ref().map(claimed_task)))
                .transpose()?
                .flatten();
            if record.is_some() {
                transaction.put(key.clone(), &self.job.task, Some(self.job.lease));
            }
            Ok(record)
        });
        taken.ok().flatten()
    }

    /// Runs a transaction that commits only while the claim holds.
    pub(super) fn write<T>(
        &self,
        write: impl AsyncFn(&mut Transaction<'_>) -> Result<Option<T>, DatabaseError>,
    ) -> Result<T, Failure> {
        let written = self.transact(async |transaction| {
            match transaction.entry(&keys::claim(&self.job.subject())).await? {
                Some(claim) if claim.lease == Some(self.job.lease) => write(transaction).await,
                _ => Ok(None),
            }
        });
        written?.ok_or_else(cancelled)
    }

    pub(super) fn read<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Failure> {
        self.transact(async |transaction| transaction.get(key).await)
    }

    pub(super) fn release(&self) {
        let delete = async |transaction: &mut Transaction<'_>| {
            transaction.delete(keys::claim(&self.job.subject()));
            Ok(Some(()))
        };
        // If this fails, the claim is gone already or expires with the lease.
        let _ = self.write(delete);
    }

    pub(super) fn seen(&self) -> Revision {
        Revision(self.seen.load(Ordering::Relaxed))
    }

    /// Repeats a transaction after conflicts, and through an outage of the store for as long as the lease lasts.
    fn transact<T>(
        &self,
        body: impl AsyncFn(&mut Transaction<'_>) -> Result<T, DatabaseError>,
    ) -> Result<T, Failure> {
        loop {
            let result = self.broker.runtime.block_on(async {
                let mut transaction = self.broker.transaction();
                let value = body(&mut transaction).await?;
                Ok(transaction
                    .commit()
                    .await?
                    .map(|revision| (revision, value)))
            });
            match result {
                Ok(Some((revision, value))) => {
                    self.seen.fetch_max(revision.0, Ordering::Relaxed);
                    return Ok(value);
                }
                Ok(None) => {}
                Err::<_, DatabaseError>(error) => {
                    tracing::warn!(record = self.job.key, %error, "a task cannot use the store");
                    thread::sleep(RETRY);
                    let is_outage =
                        matches!(error, DatabaseError::Store(StoreError::Unavailable(_)));
                    if !is_outage || self.broker.view.lease() != Some(self.job.lease) {
                        return Err(cancelled());
                    }
                }
            }
        }
    }
}
