//! What an operator can change: fleet upgrades, undelete, and a delete without a final backup.

use config::error::quoted;

use crate::clock;
use crate::database::{DatabaseError, keys};
use crate::orders;
use crate::random;
use crate::record::{Cluster, Phase, Rollout, RolloutState, Upgrade, UpgradeState};
use crate::rejection::Rejection;
use crate::rollout::{self, Step};
use crate::shared::Broker;

/// Starts to upgrade all clusters to the latest release, in place of any earlier rollout.
pub(crate) async fn start_rollout(
    broker: &Broker,
    parallel: usize,
    skip: Vec<String>,
) -> Result<Rollout, Rejection> {
    if parallel == 0 {
        return Err(Rejection::Invalid(
            "at least one cluster must be upgraded at a time".to_owned(),
        ));
    }
    for name in &skip {
        broker
            .transaction()
            .entry(&keys::cluster(name))
            .await?
            .ok_or_else(|| unknown(name))?;
    }
    let rollout = Rollout {
        id: random::name("", 16),
        release: broker.plans.latest().clone(),
        parallel,
        skip,
        started: clock::now(),
        state: RolloutState::Running,
    };
    let mut transaction = broker.transaction();
    transaction.put(keys::ROLLOUT.to_owned(), &rollout, None);
    transaction.commit().await?;
    Ok(rollout)
}

/// Starts no further upgrade. Those that have started continue.
pub(crate) async fn cancel_rollout(broker: &Broker) -> Result<Rollout, Rejection> {
    loop {
        let mut transaction = broker.transaction();
        let rollout = transaction.get::<Rollout>(keys::ROLLOUT).await?;
        let rollout = rollout.filter(|it| it.state == RolloutState::Running);
        let mut rollout =
            rollout.ok_or_else(|| Rejection::NotFound("no fleet upgrade is running".to_owned()))?;
        rollout.state = RolloutState::Cancelled;
        transaction.put(keys::ROLLOUT.to_owned(), &rollout, None);
        if transaction.commit().await?.is_some() {
            return Ok(rollout);
        }
    }
}

/// Takes one step of a running rollout. Every step rewrites the rollout's record, so several brokers cannot exceed its limit.
pub(crate) async fn advance_rollout(broker: &Broker) -> Result<(), DatabaseError> {
    if broker
        .view
        .rollout()
        .is_none_or(|it| it.state != RolloutState::Running)
    {
        return Ok(());
    }
    let (mut transaction, snapshot) = (broker.transaction(), broker.view.snapshot());
    let entry = transaction.entry(keys::ROLLOUT).await?;
    let Some(entry) = entry.filter(|it| it.modified <= snapshot.revision) else {
        return Ok(());
    };
    let mut rollout: Rollout = crate::database::decode(&entry)?;
    let clusters = snapshot.clusters.iter().map(|it| &*it.0);
    match rollout::next(&rollout, clusters, &broker.config.maintenance, clock::now()) {
        _ if rollout.state != RolloutState::Running => return Ok(()),
        Step::Wait => return Ok(()),
        Step::Finish(state) => {
            tracing::info!(?state, "the fleet upgrade has finished");
            rollout.state = state;
        }
        Step::Admit(name) => {
            let Some(before) = transaction.get::<Cluster>(&keys::cluster(&name)).await? else {
                return Ok(());
            };
            let mut cluster = before.clone();
            cluster.upgrade = Some(Upgrade {
                rollout: rollout.id.clone(),
                release: rollout.release.clone(),
                state: UpgradeState::Queued,
            });
            transaction.put_cluster(Some(&before), &cluster);
        }
    }
    transaction.put(keys::ROLLOUT.to_owned(), &rollout, None);
    transaction.commit().await.map(drop)
}

/// Restores a deleted cluster under its instance ID, whatever its tenant's quota.
pub(crate) async fn undelete(broker: &Broker, name: &str) -> Result<Cluster, Rejection> {
    change(broker, name, |it| orders::undelete(it, clock::now())).await
}

/// Deletes a cluster without a final backup. Its earlier backups can still be restored.
pub(crate) async fn delete_without_backup(
    broker: &Broker,
    name: &str,
) -> Result<Cluster, Rejection> {
    let delete = |cluster: &mut Cluster| {
        if cluster.phase != Phase::Deleted {
            orders::delete(cluster, clock::now());
            cluster.phase = Phase::Deleting;
            cluster.operation.not_before = 0;
        }
        Ok(())
    };
    change(broker, name, delete).await
}

async fn change(
    broker: &Broker,
    name: &str,
    change: impl Fn(&mut Cluster) -> Result<(), Rejection>,
) -> Result<Cluster, Rejection> {
    loop {
        let mut transaction = broker.transaction();
        let before: Cluster = transaction
            .get(&keys::cluster(name))
            .await?
            .ok_or_else(|| unknown(name))?;
        let mut cluster = before.clone();
        change(&mut cluster)?;
        transaction.put_cluster(Some(&before), &cluster);
        if transaction.commit().await?.is_some() {
            tracing::info!(cluster = name, operation = ?cluster.operation.kind, "accepted an operator's request");
            return Ok(cluster);
        }
    }
}

pub(crate) fn unknown(name: &str) -> Rejection {
    Rejection::NotFound(format!(
        "there is no cluster named {}: see `provisioner fleet list`",
        quoted(name)
    ))
}
