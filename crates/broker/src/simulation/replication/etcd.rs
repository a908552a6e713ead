//! The simulated store, which follows the rules of [`store::Transaction`], and a broker's unreliable connection to it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use store::{Committed, KeyValue, LeaseId, Listing, Range, Revision, StoreError, Transaction};

use super::faults::Fault;
use super::files::{BackupPart, parts_of};
use super::process::{RECORDED, SimulatedBroker};
use super::{BrokerGroup, SECOND};
use crate::model::clock::Millis;
use crate::replication::roster::{Roster, leader_key};
use crate::storage::database::{TransactionalStore, keys};

pub(super) const LEASE_TTL: Millis = 20 * SECOND;

#[derive(Default)]
pub(super) struct MemoryStore {
    revision: Revision,
    pub(super) entries: BTreeMap<String, KeyValue>,
    /// The leases that have not ended, each with the time at which it expires.
    pub(super) leases: Vec<(LeaseId, Millis)>,
    /// The decoded entries of the replication protocol.
    pub(super) roster: Roster,
}

impl MemoryStore {
    /// The recorded backups, as paths relative to a backup directory.
    pub(super) fn recorded_backups(&self) -> impl Iterator<Item = &str> {
        self.range(&Range::prefix(RECORDED))
            .map(|entry| &entry.key[RECORDED.len()..])
    }

    pub(super) fn recorded_parts(&self) -> BTreeSet<BackupPart> {
        self.recorded_backups().flat_map(parts_of).collect()
    }

    pub(super) fn has_lease(&self, lease: LeaseId) -> bool {
        self.leases.iter().any(|(id, _)| *id == lease)
    }

    /// Sets the time at which a lease expires, unless it has ended.
    pub(super) fn set_expiry(&mut self, lease: LeaseId, time: Millis) -> Result<(), StoreError> {
        let found = self.leases.iter_mut().find(|(id, _)| *id == lease);
        found
            .map(|(_, expiry)| *expiry = time)
            .ok_or(StoreError::LeaseGone)
    }

    fn range<'a>(&'a self, range: &Range) -> impl Iterator<Item = &'a KeyValue> + use<'a> {
        self.entries
            .range::<String, _>(&range.start..&range.end)
            .map(|(_, entry)| entry)
    }

    fn has_conflict(&self, changes: &Transaction) -> bool {
        let mut read = changes.unchanged.iter().flat_map(|range| self.range(range));
        read.any(|entry| entry.modified > changes.since)
            || changes
                .present
                .iter()
                .any(|key| !self.entries.contains_key(key))
    }

    pub(super) fn apply(&mut self, changes: &Transaction) -> Revision {
        self.revision.0 += 1;
        for put in &changes.puts {
            let entry = KeyValue {
                key: put.key.clone(),
                value: put.value.clone(),
                created: self
                    .entries
                    .get(&put.key)
                    .map_or(self.revision, |old| old.created),
                modified: self.revision,
                lease: put.lease,
            };
            self.entries.insert(put.key.clone(), entry);
        }
        for key in &changes.deletes {
            self.entries.remove(key);
        }
        let mut changed = changes
            .puts
            .iter()
            .map(|put| &put.key)
            .chain(&changes.deletes);
        if changed.any(|key| key.starts_with(keys::REPLICATION)) {
            self.decode_roster();
        }
        self.revision
    }

    fn decode_roster(&mut self) {
        let mut roster = Roster::default();
        for entry in self.range(&Range::prefix(keys::REPLICATION)) {
            roster.add(entry).expect("brokers write valid records");
        }
        self.roster = roster;
    }
}

impl BrokerGroup {
    pub(super) fn expire_leases(&self) {
        let now = self.time();
        let mut store = self.store.borrow_mut();
        while let Some(index) = store.leases.iter().position(|(_, expiry)| *expiry <= now) {
            let (lease, _) = store.leases.remove(index);
            store.entries.retain(|_, entry| entry.lease != Some(lease));
            store.decode_roster();
            self.world().note(&format!("lease {} ends", lease.0));
        }
    }
}

impl SimulatedBroker {
    /// Runs `request` at the store. The request and its response may each be delayed or lost.
    pub(super) async fn call_store<T>(
        &self,
        request: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.transmit_to_store().await?;
        let response = request();
        self.transmit_to_store().await?;
        response
    }

    async fn transmit_to_store(&self) -> Result<(), StoreError> {
        self.stall().await;
        if self.process.without_store_until.get() > self.group.time()
            || self.group.suffers(Fault::LostMessage, 100)
        {
            return Err(timeout());
        }
        Ok(())
    }

    fn commit_now(&self, changes: &Transaction) -> Result<Committed, StoreError> {
        let mut store = self.group.store.borrow_mut();
        if store.has_conflict(changes) {
            return Ok(Committed::Conflict);
        }
        if changes
            .puts
            .iter()
            .filter_map(|put| put.lease)
            .any(|lease| !store.has_lease(lease))
        {
            return Err(StoreError::LeaseGone);
        }
        let id = &self.process.member.id;
        // Before the first election, a promotion takes effect through its marker, even if its own commit has failed.
        let is_promoted_by_marker = store.roster.replicas.is_empty()
            && changes.puts.iter().any(|put| put.key == leader_key())
            && self.group.promotion_requests.borrow().contains(id);
        if self.is_promoting || is_promoted_by_marker {
            self.accept_promotion(&mut store);
        }
        let term = store.roster.term();
        let revision = store.apply(changes);
        for put in changes.puts.iter().filter(|put| put.lease.is_none()) {
            let value = String::from_utf8_lossy(&put.value);
            self.group
                .world()
                .note(&format!("{id} writes {}: {value}", put.key));
        }
        for key in &changes.deletes {
            self.group.world().note(&format!("{id} deletes {key}"));
        }
        if store.roster.term() != term {
            self.group.report(id, "election");
        }
        self.group.needs_check.set(true);
        Ok(Committed::Done(revision))
    }
}

impl TransactionalStore for SimulatedBroker {
    async fn read_range(&self, range: &Range) -> Result<Listing, StoreError> {
        self.call_store(|| {
            let store = self.group.store.borrow();
            Ok(Listing {
                revision: store.revision,
                entries: store.range(range).cloned().collect(),
            })
        })
        .await
    }

    async fn commit_changes(&self, changes: &Transaction) -> Result<Committed, StoreError> {
        // Followers commit far less often than the leader, so a larger share of their commits is late.
        let rarity = if self.process.view.is_leader() { 30 } else { 3 };
        if !self.group.suffers(Fault::LateCommit, rarity) {
            return self.call_store(|| self.commit_now(changes)).await;
        }
        let group = Rc::clone(&self.group);
        let broker = self.clone();
        let changes = changes.clone();
        self.group.scheduler.spawn(None, async move {
            group.sleep(group.below(15 * SECOND)).await;
            if let Ok(Committed::Done(_)) = broker.commit_now(&changes) {
                group.report(&broker.process.member.id, "late commit");
            }
        });
        Err(timeout())
    }
}

fn timeout() -> StoreError {
    StoreError::Unavailable("the request timed out".to_owned())
}
