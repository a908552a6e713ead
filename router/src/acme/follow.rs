//! Follows the store's ACME records, and hands them to the [`Server`] and the manager.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use registry::acme::Records;
use registry::store::StoreError;
use tokio::sync::watch;

use super::context::Context;
use super::serve::{Server, Unusable};

/// Between attempts to reach the store.
const PAUSE: Duration = Duration::from_secs(1);

/// The records that this router serves from.
#[derive(Clone, Default)]
pub(super) struct Known {
    pub(super) records: Arc<Records>,
    pub(super) unusable: Arc<Unusable>,
    pub(super) connection: Connection,
}

/// Whether the records are current.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) enum Connection {
    #[default]
    Starting,
    Following,
    Lost(String),
}

struct Follower<'a> {
    context: &'a Context,
    known: &'a watch::Sender<Known>,
    /// `None` while a blocking thread has it.
    server: Option<Server>,
}

pub(super) async fn follow(
    context: &Context,
    server: Server,
    known: &watch::Sender<Known>,
) -> Infallible {
    let mut follower = Follower {
        context,
        known,
        server: Some(server),
    };
    loop {
        let Err(error) = follower.watch().await;
        if error != StoreError::Compacted && !context.is_retired() {
            let lost = Connection::Lost(error.to_string());
            if known.borrow().connection != lost {
                tracing::warn!(%error, "cannot read the ACME records; serving cached certificates");
                known.send_modify(|known| known.connection = lost);
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

impl Follower<'_> {
    async fn watch(&mut self) -> Result<Infallible, StoreError> {
        self.context.open_store().await?;
        let registry = self.context.registry.as_ref();
        if let Some(registry) = registry {
            let _ = tokio::time::timeout(PAUSE, registry.wait_until_reachable()).await;
        }
        let (mut records, mut watch) = self.context.ledger()?.follow().await?;
        let store_id = registry.and_then(|it| it.view().store_id().map(str::to_owned));
        if !watch.is_of(store_id.as_deref()) {
            return Err(StoreError::Compacted);
        }
        loop {
            self.publish(&records).await;
            let mut changed = false;
            while !changed {
                for event in &watch.next().await?.events {
                    changed |= records.apply(event);
                }
            }
        }
    }

    async fn publish(&mut self, records: &Records) {
        let records = Arc::new(records.clone());
        let mut server = self.server.take().expect("each update returns it");
        let update = tokio::task::spawn_blocking(move || {
            let known = Known {
                unusable: Arc::new(server.update(&records).clone()),
                records,
                connection: Connection::Following,
            };
            (server, known)
        });
        let (server, known) = update.await.expect("an update does not panic");
        self.server = Some(server);
        self.known.send_replace(known);
    }
}
