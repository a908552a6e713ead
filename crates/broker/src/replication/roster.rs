//! What the store says about the brokers, and who may lead.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use store::{KeyValue, LeaseId, Range};

use crate::model::infrastructure::BrokerState;
use crate::storage::database::{DatabaseError, Transaction, TransactionalStore, decode, keys};

/// A running broker. It has no `Debug`, so that its token cannot reach a log.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Member {
    /// That of its backup directory.
    pub id: String,
    pub name: String,
    pub address: SocketAddr,
    /// The CA of its certificate, in PEM.
    pub ca: String,
    /// What its callers must send. Both are generated at each start, so the store is all that brokers need to trust.
    pub token: String,
    /// False for a broker of 0.3.0, which knows neither manifests nor handovers.
    #[serde(default)]
    pub has_manifests: bool,
}

/// A backup directory. Its record outlasts its broker.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Replica {
    pub name: String,
    pub in_sync: bool,
}

/// All by the ID of the backup directory.
#[derive(Default)]
pub(crate) struct Roster {
    pub leader: Option<(String, Option<LeaseId>)>,
    /// The broker to which a leader has handed over. The entry ends with that broker's lease, or with its election.
    pub successor: Option<String>,
    pub members: BTreeMap<String, (Member, Option<LeaseId>)>,
    pub replicas: BTreeMap<String, Replica>,
}

pub(crate) fn leader_key() -> String {
    format!("{}leader", keys::REPLICATION)
}

pub(super) fn successor_key() -> String {
    format!("{}successor", keys::REPLICATION)
}

pub(super) fn member_key(id: &str) -> String {
    format!("{}member/{id}", keys::REPLICATION)
}

pub(super) fn replica_key(id: &str) -> String {
    format!("{}replica/{id}", keys::REPLICATION)
}

/// Whether the term of the leader that was elected with this lease still lasts.
pub(super) async fn is_current_term(
    transaction: &mut Transaction<'_, impl TransactionalStore>,
    term: LeaseId,
) -> Result<bool, DatabaseError> {
    let leader = transaction.entry(&leader_key()).await?;
    Ok(leader.is_some_and(|entry| entry.lease == Some(term)))
}

impl Roster {
    pub(super) async fn read(
        transaction: &mut Transaction<'_, impl TransactionalStore>,
    ) -> Result<Self, DatabaseError> {
        let mut roster = Self::default();
        for entry in transaction.read(Range::prefix(keys::REPLICATION)).await? {
            roster.add(&entry)?;
        }
        Ok(roster)
    }

    pub(crate) fn add(&mut self, entry: &KeyValue) -> Result<(), DatabaseError> {
        if entry.key == leader_key() {
            self.leader = Some((decode(entry)?, entry.lease));
        } else if entry.key == successor_key() {
            self.successor = Some(decode(entry)?);
        } else if let Some(id) = entry.key.strip_prefix(&member_key("")) {
            self.members
                .insert(id.to_owned(), (decode(entry)?, entry.lease));
        } else if let Some(id) = entry.key.strip_prefix(&replica_key("")) {
            self.replicas.insert(id.to_owned(), decode(entry)?);
        }
        Ok(())
    }

    pub(super) fn is_in_sync(&self, id: &str) -> bool {
        self.replicas.get(id).is_some_and(|it| it.in_sync)
    }

    /// The leader's lease. It identifies the leader's term, because the leader's key is deleted only when that lease ends.
    pub(crate) fn term(&self) -> Option<LeaseId> {
        self.leader.as_ref()?.1
    }

    pub(super) fn leading_member(&self) -> Option<&Member> {
        Some(&self.members.get(&self.leader.as_ref()?.0)?.0)
    }

    /// `has_backups`: whether its directory has been used with this store, which decides before the first election.
    pub(super) fn may_lead(&self, id: &str, has_backups: bool) -> bool {
        let is_first = self.replicas.is_empty();
        let successor = self.successor.as_deref().filter(|it| self.is_in_sync(it));
        self.leader.is_none()
            && successor.is_none_or(|it| it == id)
            && (self.is_in_sync(id) || is_first && has_backups)
    }

    /// Why no broker leads, if none of the running ones can.
    pub(super) fn deadlock(&self) -> Option<String> {
        if self.leader.is_some() || self.members.keys().any(|it| self.is_in_sync(it)) {
            return None;
        }
        let complete = self.replicas.values().filter(|it| it.in_sync);
        let names = Vec::from_iter(complete.map(|it| it.name.as_str()));
        let holder = if names.is_empty() {
            "the one that has them".to_owned()
        } else {
            names.join(" or ")
        };
        Some(format!(
            "no running broker has all backups, so none runs tasks: start {holder}, or run `provisioner fleet store promote`"
        ))
    }

    pub(super) fn states(&self) -> Vec<BrokerState> {
        let state = |(id, (member, _)): (&String, &(Member, _))| BrokerState {
            name: member.name.clone(),
            leader: self.leader.as_ref().is_some_and(|it| it.0 == *id),
            in_sync: self.is_in_sync(id),
        };
        let mut states = Vec::from_iter(self.members.iter().map(state));
        states.sort_by(|a, b| a.name.cmp(&b.name));
        states
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_that_may_lack_a_backup_never_leads() {
        let mut roster = Roster::default();
        assert!(roster.may_lead("old", true) && !roster.may_lead("new", false));
        for (id, in_sync) in [("old", true), ("behind", false)] {
            let name = id.to_owned();
            roster
                .replicas
                .insert(id.to_owned(), Replica { name, in_sync });
        }
        assert!(roster.may_lead("old", true));
        assert!(!roster.may_lead("behind", true) && !roster.may_lead("returned", true));
        assert!(roster.deadlock().unwrap().contains("start old,"));
        roster.leader = Some(("other".to_owned(), None));
        assert!(!roster.may_lead("old", true) && roster.deadlock().is_none());
    }
}
