//! Puts the secrets of session tickets in force that the registry's follower finds.

use std::sync::Arc;

use registry::record::TicketSecrets;
use registry::tickets::Due;

use crate::observe::metrics::Metrics;
use crate::tls::SharedTickets;

/// Takes what the follower finds.
pub(super) struct TicketFeed {
    tickets: SharedTickets,
    metrics: Arc<Metrics>,
    due: Due,
}

impl TicketFeed {
    /// `due` is told when the secrets are no longer young.
    pub(super) fn new(tickets: SharedTickets, due: Due, metrics: Arc<Metrics>) -> Self {
        Self {
            tickets,
            metrics,
            due,
        }
    }

    /// What stands in the store now. Without secrets, those in force stay.
    pub(super) fn tickets(&self, secrets: Option<&TicketSecrets>, fresh: bool) {
        if !fresh {
            self.due.tell();
        }
        let Some(secrets) = secrets else {
            return;
        };
        let before = self.tickets.epoch();
        if let Err(error) = self.tickets.install(secrets) {
            tracing::error!(%error, "session ticket secrets rejected; the previous secrets stay active");
            return;
        }
        let Some(epoch) = self.tickets.epoch().filter(|epoch| before != Some(*epoch)) else {
            return;
        };
        self.metrics.control.ticket_epoch(epoch);
        tracing::info!(
            epoch,
            "encrypting session tickets with the key of this epoch"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use registry::follow::{Follower, Publish};
    use registry::keys::TICKET_FRESH;
    use registry::route::RegistryUpdate;
    use registry::shared::RouteRegistry;
    use registry::store::{Embedded, Revision, Store, Transaction};
    use registry::tickets::rotation;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    struct Feed(Vec<TicketFeed>);

    impl Publish for Feed {
        fn routes(&mut self, _: RegistryUpdate) {}

        fn tickets(&mut self, secrets: Option<&TicketSecrets>, fresh: bool) {
            for feed in &self.0 {
                feed.tickets(secrets, fresh);
            }
        }

        fn reachable(&mut self, _: bool) {}

        fn followed(&mut self, _: Revision) {}
    }

    /// From an empty store to a second rotation, by the follower's watch alone.
    #[tokio::test]
    async fn secrets_come_into_force_where_the_store_is_followed() {
        let folder = tempfile::tempdir().unwrap();
        let store = Embedded::open(folder.path()).await.unwrap();
        let registry = Arc::new(RouteRegistry::new(Store::Embedded(store)));
        let metrics = Arc::new(Metrics::new(SystemTime::UNIX_EPOCH));
        let mut feeds = Vec::new();
        let routers = [(); 2].map(|()| {
            let tickets = SharedTickets::new(HOUR);
            let (due, rotation) = rotation(HOUR);
            let feed = TicketFeed::new(tickets.clone(), due, Arc::clone(&metrics));
            feeds.push(feed);
            let registry = Arc::clone(&registry);
            tokio::spawn(async move { rotation.run(&registry).await });
            tickets
        });
        // They share one view, in which a second follower could find nothing new.
        tokio::spawn(Follower::new(Arc::clone(&registry), Feed(feeds), HOUR, None).run());
        for epoch in 1..=3 {
            let both = async {
                while routers.iter().any(|it| it.epoch() != Some(epoch)) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(20), both)
                .await
                .expect("in force at both routers");
            let line = format!("\nrouter_ticket_epoch {epoch}\n");
            assert!(metrics.render().contains(&line));
            // As if the lease had ended.
            let aged = Transaction {
                deletes: vec![TICKET_FRESH.to_owned()],
                ..Transaction::default()
            };
            registry.store.commit(&aged).await.unwrap();
        }
    }
}
