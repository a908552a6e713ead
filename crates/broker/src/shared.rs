//! What the API, the worker threads and the operator's endpoints share.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use config::broker::{BrokerConfig, PlansFile, Release};
use store::Store;
use tokio::sync::Semaphore;

use crate::decisions::rollout;
use crate::driver::{self, Driver, ReleaseFeatures, Target};
use crate::model::clock;
use crate::model::record::{Cluster, Settings, Stage, Subject, TokenKeys};
use crate::model::situation::Policy;
use crate::model::traffic::History;
use crate::storage::database::Transaction;
use crate::storage::key::Key;
use crate::storage::view::View;

/// The requests that may wait for the bindings of one cluster.
const MAX_BINDING_WAITERS: usize = 8;

/// One running broker.
pub(crate) struct Broker {
    pub(crate) config: Arc<BrokerConfig>,
    pub(crate) plans: PlansFile,
    pub(crate) key: Key,
    pub(crate) driver: Arc<dyn Driver>,
    pub(crate) store: Store,
    /// The thread of the API and the store. Worker threads block on it for each transaction.
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) view: View,
    /// Finished attempts, by task and result.
    pub(crate) tasks: Counters<(&'static str, &'static str)>,
    /// API responses, by status code.
    pub(crate) responses: Counters<u16>,
    traffic: Mutex<History>,
    /// By cluster.
    binding_waiters: Mutex<BTreeMap<String, Arc<Semaphore>>>,
    /// By bundle, which must not change while a cluster uses it.
    features: Mutex<BTreeMap<PathBuf, ReleaseFeatures>>,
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
            driver: driver.into(),
            store,
            runtime: tokio::runtime::Handle::current(),
            tasks: Counters::default(),
            responses: Counters::default(),
            traffic: Mutex::default(),
            binding_waiters: Mutex::default(),
            features: Mutex::default(),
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
            &self.token_keys(cluster, &cluster.release),
            &self.config,
        )
    }

    /// What a release supports, unless its bundle cannot be opened now.
    pub(crate) fn features(&self, release: &Release) -> Option<ReleaseFeatures> {
        let known = || self.features.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(features) = known().get(&release.bundle) {
            return Some(*features);
        }
        let features = self.driver.features(release).ok()?;
        known().insert(release.bundle.clone(), features);
        Some(features)
    }

    /// What a new cluster supports.
    pub(crate) fn latest_features(&self) -> ReleaseFeatures {
        self.features(self.plans.latest()).unwrap_or_default()
    }

    /// The public keys that a cluster's API servers should trust at this release; none if they cannot verify tokens.
    pub(crate) fn token_keys(&self, cluster: &Cluster, release: &Release) -> Vec<String> {
        let recorded = cluster.token_keys.as_ref();
        // A bundle that cannot be read for a moment must not switch the login off.
        let verifies = self
            .features(release)
            .map_or(recorded.is_some(), |it| it.verifies_tokens);
        match self.key.token_keys(&cluster.name).next() {
            Some(newest) if verifies && cluster.wants_broker_login(release) => {
                TokenKeys::wanted(recorded, newest.public(), clock::now())
            }
            _ => Vec::new(),
        }
    }

    /// The settings of a cluster that is created or restored now.
    pub(crate) fn settings_for_new(&self) -> Settings {
        let (view, last) = (&self.view, self.view.rollout(Subject::Settings));
        view.with_clusters(|all| {
            rollout::settings_for_new(last.as_ref(), &view.policy.settings, all)
        })
    }

    /// The places of the requests that wait for a cluster's bindings.
    pub(crate) fn binding_waiters(&self, cluster: &str) -> Arc<Semaphore> {
        let mut all = self
            .binding_waiters
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, places| Arc::strong_count(places) > 1);
        let places = all.entry(cluster.to_owned());
        Arc::clone(places.or_insert_with(|| Arc::new(Semaphore::new(MAX_BINDING_WAITERS))))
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
