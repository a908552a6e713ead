//! What the tasks of the ACME thread share.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use config::router::{AcmeConfig, ChallengeKind};
use daemon::timestamp::unix_seconds;
use registry::acme::{Ca, Change, EncryptionKeys, Ledger, LedgerError, Name, Records};
use registry::shared::RouteRegistry;
use registry::store::{Embedded, Store, StoreError};

use super::files::CaConfig;
use super::wanted::Wanted;
use crate::control::{Control, Resolver};
use crate::observe::metrics::Metrics;

/// How long a change is kept in memory while the store is unreachable.
const SAVING: Duration = Duration::from_secs(3600);

pub(super) struct Context {
    pub(super) config: AcmeConfig,
    pub(super) control: Arc<Control>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) registry: Option<Arc<RouteRegistry>>,
    pub(super) keys: Arc<EncryptionKeys>,
    /// The store of a router without a registry.
    own_store: OnceLock<Store>,
    retired: AtomicBool,
}

impl Context {
    pub(super) fn new(
        config: &AcmeConfig,
        control: &Arc<Control>,
        metrics: &Arc<Metrics>,
        registry: Option<&Arc<RouteRegistry>>,
        keys: Arc<EncryptionKeys>,
    ) -> Self {
        let mut config = config.clone();
        if control.started().http.addresses.is_empty() {
            // The parser has made sure that another one is left.
            config.challenges.retain(|it| *it != ChallengeKind::Http01);
        }
        Self {
            config,
            control: Arc::clone(control),
            metrics: Arc::clone(metrics),
            registry: registry.cloned(),
            keys,
            own_store: OnceLock::new(),
            retired: AtomicBool::new(false),
        }
    }

    /// Opens the store of a router without a registry. This fails for as long as the process that
    /// this one replaces has it open.
    pub(super) async fn open_store(&self) -> Result<(), StoreError> {
        if self.registry.is_none() && self.own_store.get().is_none() && !self.is_retired() {
            let store = Embedded::open(&self.control.started().acme_state()).await?;
            self.own_store.get_or_init(|| Store::Embedded(store));
        }
        Ok(())
    }

    /// Lets another process open the store of a router without a registry.
    pub(super) async fn release_store(&self) {
        if let Some(Store::Embedded(store)) = self.own_store.get()
            && let Err(error) = store.release().await
        {
            tracing::warn!(%error, "cannot close the ACME store");
        }
    }

    pub(super) fn retire(&self) {
        self.retired.store(true, Relaxed);
    }

    /// Whether this process is stopping or has been replaced.
    pub(super) fn is_retired(&self) -> bool {
        self.retired.load(Relaxed) || self.control.is_draining()
    }

    /// The records in the store. A store that the registry does not follow may be the wrong one,
    /// and counts as unreachable.
    pub(super) fn ledger(&self) -> Result<Ledger<'_>, StoreError> {
        self.ledger_of(Ca::Primary)
    }

    /// The records with a CA's account.
    pub(super) fn ledger_of(&self, ca: Ca) -> Result<Ledger<'_>, StoreError> {
        let store = match &self.registry {
            Some(registry) => registry.is_reachable().then_some(&registry.store),
            None => self.own_store.get(),
        };
        let store = store.ok_or_else(|| StoreError::Unavailable("not connected".to_owned()))?;
        Ok(Ledger::new(store, self.ca(ca).directory))
    }

    pub(super) fn ca(&self, ca: Ca) -> CaConfig<'_> {
        CaConfig::of(&self.config, ca)
    }

    /// Writes what `decide` makes of a name's current records. It waits for a store that is
    /// unreachable: a lost order would count against the CA's limits all the same.
    pub(super) async fn update<'a>(
        &self,
        wanted: &Wanted,
        decide: impl Fn(&Records) -> Vec<Change<'a>>,
    ) -> Result<(), LedgerError> {
        let begun = Instant::now();
        loop {
            let written = async {
                let ledger = self.ledger()?;
                let read = ledger.read(&wanted.name, &wanted.payers()).await?;
                let changes = decide(&read);
                Ok(changes.is_empty() || ledger.write(&read, &changes).await?)
            };
            match written.await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(LedgerError::Store(StoreError::Unavailable(_) | StoreError::Full))
                    if begun.elapsed() < SAVING =>
                {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// The same for the name's own record.
    pub(super) async fn edit(
        &self,
        wanted: &Wanted,
        edit: impl Fn(&mut Name),
    ) -> Result<(), LedgerError> {
        let decide = |read: &Records| {
            let mut record = read.name(&wanted.name);
            edit(&mut record);
            vec![Change::Name(&wanted.name, record)]
        };
        self.update(wanted, decide).await
    }

    /// A resolver with an empty cache.
    pub(super) fn resolver(&self) -> Resolver {
        Resolver::new(&self.control.published().load().settings.name_servers)
    }

    /// Whether other routers may share the store.
    pub(super) fn is_shared(&self) -> bool {
        let store = self.registry.as_ref().map(|it| &it.store);
        matches!(store, Some(Store::Etcd(_)))
    }
}

/// Unix seconds.
pub(super) fn now() -> u64 {
    unix_seconds(SystemTime::now())
}
