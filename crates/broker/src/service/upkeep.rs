//! Keeps the broker connected to its store: its view current, its lease alive, and etcd's history short.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use config::router::RegistryStore;
use store::etcd::History;
use store::{LeaseId, Store, StoreError};
use tokio::time::{Instant, sleep, timeout_at};

use crate::shared::{Broker, off_api_thread};
use crate::state::auditor::Auditor;
use crate::storage::view::Records;

/// How long the tasks of a broker that has died wait for another one.
const TTL: Duration = Duration::from_secs(20);
const RETRY: Duration = Duration::from_secs(1);

/// The view starts from `records`, which have passed the audit.
pub(crate) async fn keep(
    broker: &Arc<Broker>,
    auditor: &Arc<Auditor>,
    records: Records,
) -> Infallible {
    let (own, auditor) = (Arc::clone(broker), Arc::clone(auditor));
    let following = off_api_thread(async move || follow(&own, &auditor, records).await);
    tokio::join!(following, hold_lease(broker), compact(broker)).0
}

async fn follow(broker: &Broker, auditor: &Auditor, first: Records) -> Infallible {
    let mut first = Some(first);
    loop {
        let watch = async {
            let records = match first.take() {
                Some(records) => records,
                None => auditor.list(&broker.store).await?,
            };
            let mut watch = broker.store.watch(records.revision()).await?;
            broker.view.reset(records);
            loop {
                let batch = watch.next().await?;
                auditor.observe(&batch);
                broker.view.apply(batch);
            }
        };
        let Err::<Infallible, anyhow::Error>(error) = watch.await;
        broker.view.mark_stale();
        tracing::warn!(error = format!("{error:#}"), "cannot watch the store");
        sleep(RETRY).await;
    }
}

async fn hold_lease(broker: &Broker) {
    loop {
        let asked = Instant::now();
        match broker.store.grant(TTL).await {
            Ok(lease) => {
                broker.view.set_lease(Some(lease));
                renew(&broker.store, lease, asked).await;
                broker.view.set_lease(None);
                tracing::warn!("the broker's lease has expired: cancelling its tasks");
            }
            Err(error) => {
                tracing::warn!(%error, "cannot get a lease from the store");
                sleep(RETRY).await;
            }
        }
    }
}

/// Returns when the lease may have expired.
async fn renew(store: &Store, lease: LeaseId, mut renewed: Instant) {
    loop {
        sleep(TTL / 10).await;
        let asked = Instant::now();
        match timeout_at(renewed + TTL, store.renew(lease)).await {
            Ok(Ok(())) => renewed = asked,
            Ok(Err(error)) if error != StoreError::LeaseGone && asked < renewed + TTL => {}
            _ => return,
        }
    }
}

async fn compact(broker: &Broker) {
    let (Store::Etcd(etcd), RegistryStore::Etcd(config)) = (&broker.store, &broker.config.store)
    else {
        return;
    };
    let mut history = History::default();
    while !config.compaction.is_zero() {
        if let Err(error) = etcd.compact(&mut history).await {
            tracing::warn!(%error, "cannot compact etcd");
        }
        sleep(config.compaction).await;
    }
}
