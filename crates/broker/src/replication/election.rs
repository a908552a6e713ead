//! Registers this broker, and makes it the leader when there is none.

use std::fs;

use anyhow::{Context as _, Result, anyhow, ensure};

use super::environment::Environment;
use super::roster::{Member, Replica, Roster, leader_key, member_key, replica_key, successor_key};
use crate::model::random;
use crate::state::replica;
use crate::storage::replicas;

pub(crate) async fn step(broker: &impl Environment, own: &Member) -> Result<()> {
    // The broker reports an unavailable store by itself.
    let Some(lease) = broker.view().lease() else {
        broker.view().with_infrastructure(|it| it.brokers.clear());
        return Ok(());
    };
    let directory = broker.directory();
    let mut transaction = broker.transaction();
    let roster = Roster::read(&mut transaction).await?;
    broker
        .view()
        .with_infrastructure(|it| it.brokers = roster.states());
    if roster.term() == Some(lease) {
        if !broker.view().is_leader() {
            tracing::info!("this broker is the leader");
            broker.view().lead(lease);
        }
        return Ok(());
    }
    if roster
        .members
        .get(&own.id)
        .is_none_or(|it| it.1 != Some(lease))
    {
        transaction.put(member_key(&own.id), own, Some(lease));
    }
    let has_backups =
        roster.replicas.is_empty() && replica::has_backups(directory, broker.store()).await?;
    if roster.may_lead(&own.id, has_backups) {
        let replica = Replica {
            name: own.name.clone(),
            in_sync: true,
        };
        if roster.successor.is_some() {
            transaction.delete(successor_key());
        }
        transaction.put(leader_key(), &own.id, Some(lease));
        transaction.put(replica_key(&own.id), &replica, None);
        return Ok(transaction.commit().await.map(drop)?);
    }
    transaction.commit().await?;
    roster.deadlock().map_or(Ok(()), |it| Err(anyhow!(it)))
}

/// Declares this broker's backups complete, and all others outdated.
pub(crate) async fn promote(broker: &impl Environment) -> Result<()> {
    let mut transaction = broker.transaction();
    let roster = Roster::read(&mut transaction).await?;
    let mut members = roster.members.values();
    let own = members.find(|it| it.1 == broker.view().lease());
    let (own, _) = own.context("this broker has no `replication`, or no store")?;
    ensure!(
        roster.deadlock().is_some(),
        "a running broker has all backups, so none needs to be promoted"
    );
    // The marker comes first, because a leader without one fails its audit and stops. Before the first election, the marker alone
    // lets this broker lead, even if the commit below fails.
    let marker = replica::current_marker(broker.store()).await?;
    replica::mark(broker.directory(), marker.as_ref())?;
    // The backups that this broker lacks must not look deleted to a broker that returns with them.
    let promotion = replicas::with_parent(replicas::promotion_file(broker.directory()))?;
    fs::write(promotion, random::name("", 12))?;
    for id in roster.replicas.keys().filter(|it| **it != own.id) {
        transaction.delete(replica_key(id));
    }
    let replica = Replica {
        name: own.name.clone(),
        in_sync: true,
    };
    transaction.put(replica_key(&own.id), &replica, None);
    let committed = transaction.commit().await?;
    committed
        .map(drop)
        .context("the brokers have changed meanwhile: try again")
}
