//! What the leader does between taking a backup and recording it.

use std::collections::BTreeSet;
use std::thread;

use anyhow::{Result, ensure};

use super::connection::{Call, Peer};
use super::roster::{Member, Replica, Roster, leader_key, replica_key};
use crate::shared::Broker;

/// Returns when each other broker has a cluster's backups, or is marked as out of sync.
///
/// # Errors
/// If the store is unavailable, or this broker no longer leads. The backup must not be recorded then.
pub(crate) fn share(broker: &Broker, cluster: &str) -> Result<()> {
    if broker.config.replication.is_none() {
        return Ok(());
    }
    let roster = broker
        .runtime
        .block_on(Roster::read(&mut broker.transaction()))?;
    let own = roster.leader.as_ref().map(|it| &it.0);
    let others = roster
        .members
        .values()
        .map(|it| &it.0)
        .filter(|it| Some(&it.id) != own);
    let notify = |member: &Member| -> Result<()> {
        let (cluster, waits) = (cluster.to_owned(), roster.is_in_sync(&member.id));
        Ok(Peer::connect(member)?.call(&Call::Changed { cluster, waits })?)
    };
    let behind = thread::scope(|scope| {
        let calls = Vec::from_iter(others.map(|it| (it, scope.spawn(|| notify(it)))));
        let failed = calls.into_iter().filter_map(|(member, call)| {
            let result = call
                .join()
                .unwrap_or_else(|it| std::panic::resume_unwind(it));
            let error = format!("{:#}", result.err()?);
            tracing::warn!(
                broker = member.name,
                cluster,
                error,
                "a broker has not copied a backup"
            );
            Some(member)
        });
        Vec::from_iter(failed)
    });
    let absent = BTreeSet::from_iter(
        roster
            .replicas
            .keys()
            .filter(|it| !roster.members.contains_key(*it)),
    );
    broker.runtime.block_on(async {
        loop {
            let mut transaction = broker.transaction();
            let lease = transaction
                .entry(&leader_key())
                .await?
                .and_then(|it| it.lease);
            ensure!(
                lease.is_some() && lease == broker.view.lease(),
                "this broker is no longer the leader"
            );
            absent
                .iter()
                .for_each(|id| transaction.delete(replica_key(id)));
            for member in &behind {
                let replica = Replica {
                    name: member.name.clone(),
                    in_sync: false,
                };
                transaction.put(replica_key(&member.id), &replica, None);
            }
            if transaction.commit().await?.is_some() {
                return Ok(());
            }
        }
    })
}
