//! Reads and writes the records. Every write is a transaction that fails if a record that it
//! replaces has changed since it was read.

use std::time::Duration;

use super::records::{json, parse};
use super::{ALL_TENANTS, Budget, Change, Name, Order, Records};
use crate::keys::{self, ACME, ACME_ORDERS, STORE_FORMAT};
use crate::record::is_newer;
use crate::store::{
    Committed, Event, KeyValue, LeaseId, Listing, Put, Range, Store, StoreError, Transaction, Watch,
};

/// How long the lock of a router that died keeps the others from ordering.
const LOCK_TTL: Duration = Duration::from_secs(10);
/// Records per read when all are read: a certificate has some kilobytes, and etcd a deadline.
const PAGE: usize = 256;
/// How long a name is kept after its certificate expired and its last order failed, in seconds.
const RETENTION: u64 = 7 * 24 * 3600;

/// One CA's records in a store.
pub struct Ledger<'a> {
    store: &'a Store,
    empty: Records,
}

/// The right to order a certificate for one name.
#[derive(Debug)]
pub struct Lock {
    key: String,
    lease: LeaseId,
}

/// Why records were not read or written.
#[derive(Debug, thiserror::Error)]
pub enum LedgerError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// This version must not replace the record.
    #[error(
        "{0} in the store is unreadable or was written by a newer version; upgrade this router"
    )]
    Frozen(String),
}

impl<'a> Ledger<'a> {
    /// The records of the CA with this directory URL.
    #[must_use]
    pub fn new(store: &'a Store, directory: &str) -> Self {
        Self {
            store,
            empty: Records::new(directory),
        }
    }

    /// All records, and a watch for [`Records::apply`]. The watch may repeat the latest changes.
    ///
    /// # Errors
    /// The store fails.
    pub async fn follow(&self) -> Result<(Records, Watch), StoreError> {
        let listing = self.list().await?;
        let watch = self.store.watch(listing.revision).await?;
        Ok((self.records(listing), watch))
    }

    /// The current records that a decision on one name needs: the account, all orders, the name, the
    /// pauses, the budgets of `payers`, and that of all tenants.
    ///
    /// # Errors
    /// The store fails, or has a newer format.
    pub async fn read(&self, name: &str, payers: &[&str]) -> Result<Records, LedgerError> {
        let keys = &self.empty.keys;
        let mut ranges = vec![
            Range::key(STORE_FORMAT),
            Range::key(&keys.account),
            Range::key(&keys.pauses),
            Range::prefix(ACME_ORDERS),
            Range::key(&format!("{}{name}", keys.names)),
        ];
        let payers = payers.iter().chain(&[ALL_TENANTS]);
        ranges.extend(payers.map(|payer| Range::key(&format!("{}{payer}", keys.budgets))));
        let listing = self.store.read(&ranges).await?;
        let is_unknown = |it: &KeyValue| it.key == STORE_FORMAT && !keys::knows_format(&it.value);
        if listing.entries.iter().any(is_unknown) {
            return Err(LedgerError::Frozen(STORE_FORMAT.to_owned()));
        }
        Ok(self.records(listing))
    }

    /// Writes changes that were decided on `read`. False if one of the records has changed since.
    ///
    /// # Errors
    /// The store fails, or a record must not be replaced.
    pub async fn write(&self, read: &Records, changes: &[Change<'_>]) -> Result<bool, LedgerError> {
        Ok(self.commit(&transaction(read, changes)?).await?)
    }

    /// Like [`Ledger::write`], and takes the lock of a name with the same transaction. `None` if
    /// another router holds it, or a record has changed.
    ///
    /// # Errors
    /// As [`Ledger::write`].
    pub async fn lock(
        &self,
        read: &Records,
        name: &str,
        order: &Order,
        changes: &[Change<'_>],
    ) -> Result<Option<Lock>, LedgerError> {
        let key = format!("{ACME_ORDERS}{name}");
        if read.orders.contains_key(name) || read.frozen.contains(&key) {
            return Ok(None);
        }
        let mut transaction = transaction(read, changes)?;
        // Another router may have finished a whole order since `read`, and its lock is gone.
        let record = format!("{}{name}", read.keys.names);
        let conditions = [&key, &record, &read.keys.account];
        transaction
            .unchanged
            .extend(conditions.map(|it| Range::key(it)));
        let lease = self.store.grant(LOCK_TTL).await?;
        let lock = Lock { key, lease };
        transaction.puts.push(lock.put(order));
        if self.commit(&transaction).await? {
            return Ok(Some(lock));
        }
        self.unlock(lock).await;
        Ok(None)
    }

    /// Keeps a lock until `work` is done.
    pub async fn holding<T>(&self, lock: &Lock, work: impl Future<Output = T>) -> T {
        let renew = async {
            loop {
                tokio::time::sleep(LOCK_TTL / 4).await;
                // If the lease is lost, the worst result is a second order by another router.
                let _ = self.store.renew(lock.lease).await;
            }
        };
        tokio::select! {
            done = work => done,
            never = renew => never,
        }
    }

    /// Replaces the order that a lock holds.
    ///
    /// # Errors
    /// The store fails, or the lock's lease has expired.
    pub async fn update_order(&self, lock: &Lock, order: &Order) -> Result<(), StoreError> {
        let transaction = Transaction {
            puts: vec![lock.put(order)],
            ..Transaction::default()
        };
        self.commit(&transaction).await.map(drop)
    }

    /// Releases a lock.
    pub async fn unlock(&self, lock: Lock) {
        // The lease expires anyway.
        let _ = self.store.revoke(lock.lease).await;
    }

    /// Deletes the names and budgets, of any CA, that are no longer of use.
    ///
    /// # Errors
    /// The store fails.
    pub async fn prune(&self, now: u64) -> Result<(), StoreError> {
        let listing = self.list().await?;
        for entry in listing.entries.iter().filter(|it| is_obsolete(it, now)) {
            let transaction = Transaction {
                unchanged: vec![Range::key(&entry.key)],
                since: entry.modified,
                deletes: vec![entry.key.clone()],
                ..Transaction::default()
            };
            self.commit(&transaction).await?;
        }
        Ok(())
    }

    /// Every record, each at least as new as the listing's revision.
    async fn list(&self) -> Result<Listing, StoreError> {
        let keys = self.store.read_partly(&[], &[Range::prefix(ACME)]).await?;
        let mut entries = Vec::new();
        for page in keys.entries.chunks(PAGE) {
            let range = Range {
                start: page[0].key.clone(),
                end: Range::key(&page[page.len() - 1].key).end,
            };
            entries.extend(self.store.read(&[range]).await?.entries);
        }
        let revision = keys.revision;
        Ok(Listing { revision, entries })
    }

    fn records(&self, listing: Listing) -> Records {
        let mut records = self.empty.clone();
        records.revision = listing.revision;
        for entry in listing.entries {
            records.apply(&Event::Put(entry));
        }
        records
    }

    async fn commit(&self, transaction: &Transaction) -> Result<bool, StoreError> {
        Ok(self.store.commit(transaction).await? != Committed::Conflict)
    }
}

impl Lock {
    fn put(&self, order: &Order) -> Put {
        Put {
            key: self.key.clone(),
            value: json(order),
            lease: Some(self.lease),
        }
    }
}

fn transaction(read: &Records, changes: &[Change<'_>]) -> Result<Transaction, LedgerError> {
    let mut transaction = Transaction {
        since: read.revision,
        ..Transaction::default()
    };
    for change in changes {
        let (key, put) = change.encode(&read.keys);
        if read.frozen.contains(&key) {
            return Err(LedgerError::Frozen(key));
        }
        transaction.unchanged.push(Range::key(&key));
        match put {
            Some(put) => transaction.puts.push(put),
            None => transaction.deletes.push(key),
        }
    }
    Ok(transaction)
}

fn is_obsolete(entry: &KeyValue, now: u64) -> bool {
    match entry.key.split('/').nth(1) {
        _ if is_newer(&entry.value) => false,
        Some("name") => parse::<Name>(&entry.value).is_some_and(|name| {
            let expired = name.certificate.map_or(0, |it| it.not_after);
            let retried = name.failure.map_or(0, |it| it.retry_at);
            let ordered = name.pending.values().map(|it| it.created);
            let delayed = name.delays.values().map(|it| it.until);
            let last = ordered.chain(delayed).fold(expired.max(retried), u64::max);
            last.saturating_add(RETENTION) < now
        }),
        Some("budget") => parse::<Budget>(&entry.value).is_some_and(|it| it.is_unused(now)),
        _ => false,
    }
}
