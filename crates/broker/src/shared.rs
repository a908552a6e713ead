//! What the API, the worker threads and the operator's endpoints share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use config::broker::{BrokerConfig, PlansFile};
use store::Store;

use crate::decisions::rollout;
use crate::driver::{self, Driver, Target};
use crate::model::record::{Cluster, Settings, Stage, Subject};
use crate::model::situation::Policy;
use crate::model::traffic::History;
use crate::storage::database::Transaction;
use crate::storage::key::Key;
use crate::storage::view::View;

/// One running broker.
pub(crate) struct Broker {
    pub(crate) config: Arc<BrokerConfig>,
    pub(crate) plans: PlansFile,
    pub(crate) key: Key,
    pub(crate) driver: Box<dyn Driver>,
    pub(crate) store: Store,
    /// The thread of the API and the store. Worker threads block on it for each transaction.
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) view: View,
    /// Finished attempts, by task and result.
    pub(crate) tasks: Counters<(&'static str, &'static str)>,
    /// API responses, by status code.
    pub(crate) responses: Counters<u16>,
    traffic: Mutex<History>,
}

impl Broker {
    /// Must be called on the thread of the API and the store.
    pub(crate) fn new(
        config: Arc<BrokerConfig>,
        plans: PlansFile,
        key: Key,
        driver: Box<dyn Driver>,
        store: Store,
    ) -> Self {
        let (keys, retired_keys) = key.fingerprints();
        let policy = Policy {
            config: Arc::clone(&config),
            releases: plans.releases.clone(),
            settings: Settings {
                build: driver.build(),
                shared: plans.cluster.clone(),
            },
            keys,
            retired_keys,
        };
        Self {
            view: View::new(policy),
            config,
            plans,
            key,
            driver,
            store,
            runtime: tokio::runtime::Handle::current(),
            tasks: Counters::default(),
            responses: Counters::default(),
            traffic: Mutex::default(),
        }
    }

    /// The cluster for work outside its own tasks. That must not touch an unused host, which is released without a reinstall.
    pub(crate) fn target(&self, cluster: &Cluster) -> Target {
        let mut used = cluster.clone();
        used.slots.retain(|it| it.stage != Stage::Unused);
        driver::target(
            &used,
            &cluster.shape,
            &cluster.release,
            self.view.policy.shared(cluster),
            &self.config,
        )
    }

    /// The settings of a cluster that is created or restored now.
    pub(crate) fn settings_for_new(&self) -> Settings {
        let (view, last) = (&self.view, self.view.rollout(Subject::Settings));
        view.with_clusters(|all| {
            rollout::settings_for_new(last.as_ref(), &view.policy.settings, all)
        })
    }

    pub(crate) fn traffic(&self) -> MutexGuard<'_, History> {
        self.traffic.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn transaction(&self) -> Transaction<'_> {
        Transaction::begin(&self.store)
    }
}

/// Counts by label.
#[derive(Default)]
pub(crate) struct Counters<L>(Mutex<BTreeMap<L, u64>>);

impl<L: Clone + Ord> Counters<L> {
    pub(crate) fn increment(&self, label: L) {
        *self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(label)
            .or_default() += 1;
    }

    pub(crate) fn values(&self) -> BTreeMap<L, u64> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}
