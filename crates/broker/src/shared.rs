//! What the API, the worker threads and the operator's endpoints share.

mod shares;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Instant;

use config::broker::{BrokerConfig, PlansFile, Release};
use store::Store;
use tokio::sync::{Semaphore, oneshot};

use self::shares::Readers;
pub(crate) use self::shares::Shares;
use crate::decisions::rollout;
use crate::driver::{self, Driver, ReleaseFeatures, Target};
use crate::model::clock;
use crate::model::record::{Cluster, Settings, Stage, Subject, TokenKeys};
use crate::model::situation::Policy;
use crate::model::traffic::History;
use crate::storage::database::Transaction;
use crate::storage::disk::BackupDisk;
use crate::storage::key::Key;
use crate::storage::replicas::ReplicaLocks;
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
    /// As the last survey found it.
    pub(crate) backup_disk: Mutex<Option<BackupDisk>>,
    pub(crate) replicas: ReplicaLocks,
    /// When this broker has handed the leadership over.
    pub(crate) handovers: Mutex<Vec<Instant>>,
    /// This broker, once it replicates its backups. It is for callbacks that cannot borrow it.
    pub(crate) replicating: OnceLock<Weak<Self>>,
    traffic: Mutex<History>,
    /// By cluster.
    binding_waiters: Shares,
    /// For the lists of restore points.
    pub(crate) point_readers: Readers,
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
        let is_unsupported = |it: &&Release| driver.features(it).is_ok_and(|it| !it.is_installable);
        let policy = Policy {
            unsupported: plans
                .releases
                .iter()
                .filter(is_unsupported)
                .cloned()
                .collect(),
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
            backup_disk: Mutex::default(),
            replicas: ReplicaLocks::default(),
            handovers: Mutex::default(),
            replicating: OnceLock::new(),
            traffic: Mutex::default(),
            binding_waiters: Shares::new(MAX_BINDING_WAITERS),
            point_readers: Readers::default(),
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
        self.binding_waiters.of(cluster)
    }

    pub(crate) fn traffic(&self) -> MutexGuard<'_, History> {
        self.traffic.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn transaction(&self) -> Transaction<'_> {
        Transaction::begin(&self.store)
    }
}

/// Runs `work` on a blocking thread, so that what it computes for the whole fleet delays no request. The API's thread still drives
/// its timers and sockets. Dropping the result cancels it at its next `await`.
pub(crate) async fn off_api_thread<T: Send + 'static>(
    work: impl AsyncFnOnce() -> T + Send + 'static,
) -> T {
    let runtime = tokio::runtime::Handle::current();
    let (_caller, dropped) = oneshot::channel::<()>();
    let thread = tokio::task::spawn_blocking(move || {
        runtime.block_on(async {
            tokio::select! {
                biased;
                _ = dropped => None,
                result = work() => Some(result),
            }
        })
    });
    match thread.await {
        Ok(Some(result)) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        _ => std::future::pending().await,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_off_the_api_thread_does_not_block_it_and_ends_with_its_caller() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let (release, released) = std::sync::mpsc::channel();
        let (start, started) = oneshot::channel();
        let (is_running, ended) = oneshot::channel::<()>();
        let work = off_api_thread(async move || {
            let _is_running = is_running;
            start.send(std::thread::current().id()).unwrap();
            released.recv().unwrap();
            std::future::pending::<()>().await;
        });
        runtime.block_on(async {
            tokio::select! {
                () = work => unreachable!("the work never finishes"),
                thread = started => assert_ne!(thread.unwrap(), std::thread::current().id()),
            }
            release.send(()).unwrap();
            ended.await.unwrap_err();
        });
    }
}
