//! Warns an operator who has changed `registry.store` that the previous store still has the data.
//! Without the warning, a registry that starts with no zones, tokens or routes seems to have lost them.

use std::path::Path;

use config::router::RegistryStore;

use super::copy::{Inventory, inventory};
use super::last_known::LastKnown;
use super::shared::RouteRegistry;
use super::store::embedded;

/// Waits until the configured store has been listed. Logs a warning if that store is empty while the
/// state directory has data from the other kind of store.
pub async fn look(registry: &RouteRegistry, store: &RegistryStore, state: &Path) {
    registry.wait_until_reachable().await;
    if holds_anything(registry) {
        return;
    }
    let there = match store {
        RegistryStore::Etcd(_) => in_file(state).await,
        RegistryStore::Embedded => known_of_etcd(state),
    };
    let Some(there) = there.filter(|there| !there.is_empty()) else {
        return;
    };
    let folder = state.display();
    match store {
        RegistryStore::Etcd(_) => tracing::warn!(
            %folder,
            %there,
            "etcd has no zones, tokens or routes, but the embedded store in this directory does: \
             migrate them with `router registry copy --from DIRECTORY --to router.yaml`"
        ),
        RegistryStore::Embedded => tracing::warn!(
            %folder,
            %there,
            "the embedded store has no zones, tokens or routes, but this router has cached some \
             from etcd: migrate them with `router registry copy --from OLD-router.yaml --to \
             DIRECTORY`"
        ),
    }
}

fn holds_anything(registry: &RouteRegistry) -> bool {
    let view = registry.view();
    !view.is_empty()
        || view.zones_after(None, None).next().is_some()
        || view.tokens_after(None).next().is_some()
}

async fn in_file(state: &Path) -> Option<Inventory> {
    match embedded::look(state).await {
        Ok(found) => found.map(|(listing, _)| inventory(listing.entries.iter().map(|it| &*it.key))),
        Err(error) => {
            tracing::debug!(%error, "etcd is configured, and a leftover embedded store cannot be read");
            None
        }
    }
}

fn known_of_etcd(state: &Path) -> Option<Inventory> {
    let known = LastKnown::new(state).load()?;
    Some(inventory(known.entries.iter().map(|it| &*it.key)))
}
