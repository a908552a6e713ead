//! Opens the state directory and the store.

use std::fs::File;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use config::broker::BrokerConfig;
use config::router::RegistryStore;
use store::etcd::Etcd;
use store::{Embedded, Store};

use crate::storage::backups;
use crate::storage::database::keys;

/// The embedded store, in the state directory.
pub(super) const STORE_FILE: &str = "broker.redb";

/// Two brokers must not share a state directory, whatever their store.
pub(crate) fn lock(state: &Path) -> Result<File> {
    backups::create_directory(state)
        .with_context(|| format!("cannot create {}", state.display()))?;
    let path = state.join("broker.lock");
    let file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    file.try_lock().with_context(|| {
        format!(
            "{} is in use by another broker: stop it, or choose another `state`",
            state.display()
        )
    })?;
    Ok(file)
}

/// A broker must not change records in etcd before all of them are there.
pub(crate) fn ensure_migrated(config: &BrokerConfig) -> Result<()> {
    let file = config.state.join(STORE_FILE);
    if config.replication.is_some() && file.exists() {
        bail!(
            "the records are still in {}: run `provisioner fleet store migrate`",
            file.display()
        );
    }
    Ok(())
}

/// For the embedded store, the caller must hold the [`lock`].
pub(crate) async fn open(config: &BrokerConfig) -> Result<Store> {
    let store = match &config.store {
        RegistryStore::Embedded => {
            Store::Embedded(Embedded::open_named(&config.state, STORE_FILE).await?)
        }
        RegistryStore::Etcd(etcd) => Store::Etcd(Etcd::open(etcd)?),
    };
    let ranges = [
        store::Range::key(store::STORE_ID),
        store::Range::prefix(keys::CLAIMS),
    ];
    for entry in store
        .read(&ranges)
        .await
        .context("cannot read the store")?
        .entries
    {
        match (&store, entry.lease) {
            _ if entry.key == store::STORE_ID => {
                bail!("the store belongs to a route registry: choose another `store.etcd.prefix`")
            }
            // No other broker can have this file open, so the claim's holder has died.
            (Store::Embedded(_), Some(lease)) => store.revoke(lease).await?,
            _ => {}
        }
    }
    Ok(store)
}
