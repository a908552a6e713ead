//! The transactions behind the operator's commands.

pub(crate) mod rollouts;

use config::error::quoted;

use crate::model::clock;
use crate::model::record::{Cluster, Controls};
use crate::model::rejection::Rejection;
use crate::shared::Broker;
use crate::storage::database::{DatabaseError, keys};

/// Changes the fleet's controls. Every write is a heartbeat.
pub(crate) async fn change_controls(
    broker: &Broker,
    change: impl Fn(&mut Controls),
) -> Result<(), DatabaseError> {
    loop {
        let mut transaction = broker.transaction();
        let before: Controls = transaction.get(keys::CONTROLS).await?.unwrap_or_default();
        let mut controls = before.at(clock::now());
        change(&mut controls);
        transaction.put(keys::CONTROLS.to_owned(), &controls, None);
        if transaction.commit().await?.is_some() {
            if controls.before_gap != before.before_gap {
                let from = clock::rfc3339(before.heartbeat);
                tracing::warn!(
                    from,
                    "the clock has jumped, or no broker was running: postponing purges and replacements"
                );
            }
            return Ok(());
        }
    }
}

pub(crate) async fn change(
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
