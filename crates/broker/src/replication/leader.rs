//! What the leader does between taking a backup and recording it.

use anyhow::{Context as _, Result, ensure};

use super::connection::Call;
use super::environment::Environment;
use super::roster::{Replica, Roster, is_current_term, replica_key};

const DEPOSED: &str = "this broker is no longer the leader";

/// Returns when each other broker has a cluster's backups, or is marked as out of sync.
///
/// # Errors
/// If the store is unavailable, or this broker no longer leads. The backup must not be recorded then.
pub(crate) async fn share(broker: &impl Environment, cluster: &str) -> Result<()> {
    let roster = Roster::read(&mut broker.transaction()).await?;
    // The roster must be of the term in which the result is committed. In another term's roster, this broker may be absent
    // or a follower, and it would mark its own copy as out of sync.
    let term = roster
        .term()
        .filter(|term| Some(*term) == broker.view().lease())
        .context(DEPOSED)?;
    let own = roster.leader.as_ref().map(|(id, _)| id);
    let followers = roster.members.iter().filter(|(id, _)| Some(*id) != own);
    let calls = Vec::from_iter(followers.map(|(id, (member, _))| {
        let call = Call::Changed {
            cluster: cluster.to_owned(),
            waits: roster.is_in_sync(id),
        };
        (member, call)
    }));
    let mut behind = Vec::new();
    for ((member, _), result) in calls.iter().zip(broker.call_all(&calls).await) {
        if let Err(error) = result {
            tracing::warn!(
                broker = member.name,
                cluster,
                error = format!("{error:#}"),
                "a broker has not copied a backup"
            );
            behind.push(member);
        }
    }
    loop {
        let mut transaction = broker.transaction();
        ensure!(is_current_term(&mut transaction, term).await?, DEPOSED);
        for id in roster.replicas.keys() {
            if !roster.members.contains_key(id) {
                transaction.delete(replica_key(id));
            }
        }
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
}
