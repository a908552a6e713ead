//! The registry's parts in a running router: which thread does what, and what ends when.
//!
//! ```text
//! thread "registry"         the follower and its connections to the store, what is published, the
//!                           rotation of ticket secrets, etcd's upkeep
//! thread "registry-store"   the embedded store's writer (see `store::embedded`)
//! thread "registry-api"     the API's listener, handlers and connections to the store (see `server`)
//! ```
//!
//! The first is vital: without it the routes in force would never change again.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc;
use std::time::{Duration, SystemTime};

use config::limits::TenantLimits;
use config::router::{RegistryConfig, RegistryStore};
use daemon::drain::Drain;
use registry::api::{Api, app};
use registry::change::sweep::sweep;
use registry::change::{Queue, Quota, client_ca};
use registry::follow::{Follower, Publish};
use registry::last_known::LastKnown;
use registry::left_behind;
use registry::record::{Limits, TicketSecrets};
use registry::route::{ExclusiveZones, RegistryUpdate};
use registry::server::{self, ApiOptions, ApiServer, ApiStartError};
use registry::shared::RouteRegistry;
use registry::store::{Revision, Store, StoreError};
use registry::tickets::rotation;
use registry::upkeep;

use super::listeners::Listeners;
use super::tickets::TicketFeed;
use super::vital::{Part, Vital};
use crate::control::Control;
use crate::observe::metrics::Metrics;
use crate::system::state_files::create_directory;

/// How long a start waits for the first routes. With etcd out of reach and none known from before,
/// the router serves what files say and is not ready.
const PATIENCE: Duration = Duration::from_secs(3);

/// Why the registry cannot be followed.
#[derive(Debug, thiserror::Error)]
pub(super) enum FollowError {
    /// The folder for its state.
    #[error("registry.state: {folder}: {error}")]
    State {
        /// The folder.
        folder: String,
        /// What is wrong with it.
        error: io::Error,
    },
    /// The store.
    #[error("registry.store: {0}")]
    Store(StoreError),
    /// The system gave no thread or no runtime.
    #[error("registry: cannot start: {0}")]
    Thread(io::Error),
}

/// Why the API is not served.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServeError {
    /// An address cannot be listened on.
    #[error("registry.api: cannot listen on {address}: {error}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// What the kernel said.
        error: io::Error,
    },
    /// Something that it needs.
    #[error(transparent)]
    Start(#[from] ApiStartError),
}

/// Begins to follow the registry, and returns when routes are published: from the store, or those
/// known last; or after a while, if there are none to be had.
///
/// # Errors
/// If the store is of no use. An etcd that is out of reach is none of these.
pub(super) fn follow(
    config: &RegistryConfig,
    control: &Arc<Control>,
    metrics: &Arc<Metrics>,
    vital: &Vital,
) -> Result<Arc<RouteRegistry>, FollowError> {
    make_state(&config.state)?;
    metrics.registry.follow.begin(SystemTime::now());
    // Two messages: the registry, and that there are routes.
    let (ready, started) = mpsc::sync_channel(2);
    let (config, control) = (config.clone(), Arc::clone(control));
    let (metrics, vital) = (Arc::clone(metrics), vital.clone());
    std::thread::Builder::new()
        .name("registry".to_owned())
        .spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            match runtime {
                Err(error) => drop(ready.send(Err(FollowError::Thread(error)))),
                Ok(runtime) => runtime.block_on(run(&config, control, metrics, &vital, &ready)),
            }
        })
        .map_err(FollowError::Thread)?;
    let ended = || FollowError::Thread(io::Error::other("its thread exited"));
    let registry = started.recv().map_err(|_| ended())??;
    // The second message: there are routes, or it takes too long.
    let _ = started.recv_timeout(PATIENCE + Duration::from_secs(1));
    Ok(registry)
}

/// Serves the API, if the configuration has one.
///
/// # Errors
/// If an address is taken or a file is of no use.
pub(super) fn serve(
    config: &RegistryConfig,
    registry: &Arc<RouteRegistry>,
    control: &Arc<Control>,
    metrics: &Arc<Metrics>,
    drain: &Drain,
    sockets: &Listeners,
) -> Result<Option<ApiServer>, ServeError> {
    let Some(api) = &config.api else {
        return Ok(None);
    };
    let app = app(Arc::new(Api {
        registry: Arc::clone(registry),
        files: Arc::clone(control) as _,
        endpoints: Arc::clone(control) as _,
        quota: Quota {
            routes: api.routes_per_tenant as usize,
            instances: api.instances_per_tenant as usize,
            bytes: usize::try_from(api.bytes_per_tenant).unwrap_or(usize::MAX),
        },
        tcp: control.started().tcp.clone(),
        postgres: control.started().postgres.first().map(|it| it.port()),
        queue: Queue::default(),
    }));
    let mut listeners = Vec::new();
    for &address in &api.addresses {
        let bound = sockets.shared(address, 1);
        listeners.extend(bound.map_err(|error| ServeError::Listen { address, error })?);
    }
    let tokens = Arc::clone(registry) as _;
    let (metrics, options) = (&metrics.registry, ApiOptions::default());
    let server = server::start(api, listeners, app, tokens, metrics, drain, options)?;
    Ok(Some(server))
}

type Started = Result<Arc<RouteRegistry>, FollowError>;

/// The thread's life. What ends with the process needs no end of its own: the store keeps its file
/// whole, and leases end by themselves.
async fn run(
    config: &RegistryConfig,
    control: Arc<Control>,
    metrics: Arc<Metrics>,
    vital: &Vital,
    ready: &mpsc::SyncSender<Started>,
) {
    let store = match Store::open(config).await {
        Ok(store) => store,
        Err(error) => return drop(ready.send(Err(FollowError::Store(error)))),
    };
    let mut registry = RouteRegistry::new(store);
    registry.client_cas = control.client_cas();
    registry.client_cas.load(&config.state);
    let registry = Arc::new(registry);
    let _following = Following {
        registry: Arc::clone(&registry),
        metrics: Arc::clone(&metrics),
        _part: vital.part("route registry watcher"),
    };
    let (due, rotation) = rotation(config.ticket_rotation);
    let tickets = control.shared_tickets();
    let feed = tickets.map(|tickets| TicketFeed::new(tickets, due, Arc::clone(&metrics)));
    let rotation = feed.is_some().then_some(rotation);
    let last_known = match config.store {
        RegistryStore::Embedded => None,
        RegistryStore::Etcd(_) => Some(LastKnown::new(&config.state)),
    };
    let upkept = Arc::clone(&metrics.registry);
    control.load_withdrawn(&config.state);
    let publish = IntoControl {
        control: Arc::clone(&control),
        feed,
        metrics,
    };
    let mut follower = Follower::new(Arc::clone(&registry), publish, config.batch, last_known);
    follower.recall();
    let _ = ready.send(Ok(Arc::clone(&registry)));
    let told = async {
        registry.has_published(PATIENCE).await;
        let _ = ready.try_send(Ok(Arc::clone(&registry)));
    };
    let rotating = async {
        if let Some(rotation) = rotation {
            rotation.run(&registry).await;
        }
    };
    let upkeep = async {
        if let (Store::Etcd(etcd), RegistryStore::Etcd(etcd_config)) =
            (&registry.store, &config.store)
        {
            upkeep::keep(etcd, etcd_config.compaction, &registry, &upkept).await;
        }
    };
    let beside = left_behind::look(&registry, &config.store, &config.state);
    tokio::join!(
        told,
        rotating,
        upkeep,
        beside,
        sweep(&registry),
        registry.until_replaced(registry.client_cas.keep_saved(&config.state)),
        registry.until_replaced(control.keep_withdrawn_saved(&config.state)),
        client_ca::keep_stored(&registry),
        follower.run()
    );
}

/// Held while the registry is followed: however that ends, nobody is to believe that it goes on.
struct Following {
    registry: Arc<RouteRegistry>,
    metrics: Arc<Metrics>,
    _part: Part,
}

impl Drop for Following {
    fn drop(&mut self) {
        self.registry.set_reachable(false);
        self.metrics
            .registry
            .follow
            .reachable(false, SystemTime::now());
    }
}

/// Hands what the follower finds to whoever serves it.
struct IntoControl {
    control: Arc<Control>,
    feed: Option<TicketFeed>,
    metrics: Arc<Metrics>,
}

impl Publish for IntoControl {
    fn routes(&mut self, update: RegistryUpdate) {
        self.control.apply_registry(update);
    }

    fn zones(&mut self, zones: ExclusiveZones) {
        self.control.apply_zones(zones);
    }

    fn tickets(&mut self, secrets: Option<&TicketSecrets>, fresh: bool) {
        if let Some(feed) = &self.feed {
            feed.tickets(secrets, fresh);
        }
    }

    fn limits(&mut self, limits: &BTreeMap<Arc<str>, Limits>) {
        let limits = limits.iter().map(|(tenant, it)| {
            let limits = TenantLimits {
                per_tenant: it.per_tenant.into(),
                per_upstream: it.per_upstream.into(),
            };
            (Arc::clone(tenant), limits)
        });
        self.control.apply_registry_limits(limits.collect());
    }

    fn owners(&mut self, owners: BTreeMap<Arc<str>, Arc<str>>) {
        self.control.apply_owners(owners);
    }

    fn reachable(&mut self, reachable: bool) {
        self.metrics
            .registry
            .follow
            .reachable(reachable, SystemTime::now());
    }

    fn followed(&mut self, revision: Revision) {
        self.metrics.registry.follow.followed(revision.0);
    }

    fn foreign(&mut self, foreign: bool) {
        self.metrics.registry.follow.foreign(foreign);
    }
}

/// For nobody else's eyes: it holds the secrets of session tickets.
fn make_state(folder: &Path) -> Result<(), FollowError> {
    create_directory(folder).map_err(|error| FollowError::State {
        folder: folder.display().to_string(),
        error,
    })
}

#[cfg(test)]
mod tests {
    use registry::store::Embedded;

    use super::super::vital::vital;
    use super::*;
    use crate::control::tests::Files;

    #[tokio::test]
    async fn an_address_that_is_not_this_hosts_is_named() {
        let files = Files::new();
        files.router(
            "registry:\n  state: state\n  api:\n    addresses: [\"192.0.2.1:1\"]\n    \
             certificate: api.crt\n    key: api.key\n    operators: operators.tokens\n",
        );
        let metrics = Arc::new(Metrics::new(SystemTime::now()));
        let control = Arc::new(Control::start(&files.config(), Arc::clone(&metrics)).unwrap());
        let config = control.started().registry.as_ref().unwrap();
        let store = Embedded::open(files.path("").as_path()).await.unwrap();
        let registry = Arc::new(RouteRegistry::new(Store::Embedded(store)));
        let (drain, _) = Drain::new();
        let listeners = Listeners::new(crate::listen::Neighbours::None, Vec::new()).unwrap();
        let served = serve(config, &registry, &control, &metrics, &drain, &listeners);
        let error = served.err().unwrap().to_string();
        let expected = "registry.api: cannot listen on 192.0.2.1:1: ";
        assert!(error.starts_with(expected), "{error}");
    }

    #[tokio::test]
    async fn a_panic_of_what_follows_is_told_and_ends_the_process() {
        let folder = tempfile::tempdir().unwrap();
        let store = Embedded::open(folder.path()).await.unwrap();
        let registry = Arc::new(RouteRegistry::new(Store::Embedded(store)));
        let metrics = Arc::new(Metrics::new(SystemTime::now()));
        metrics.registry.follow.begin(SystemTime::now());
        registry.set_reachable(true);
        metrics.registry.follow.reachable(true, SystemTime::now());
        let (vital, mut ends) = vital();
        let following = Following {
            registry: Arc::clone(&registry),
            metrics: Arc::clone(&metrics),
            _part: vital.part("following"),
        };
        let thread = std::thread::spawn(move || {
            let _following = following;
            panic!("of a test");
        });
        thread.join().unwrap_err();
        assert_eq!(ends.next().await, "following");
        assert!(!registry.is_reachable());
        assert!(
            metrics
                .registry
                .follow
                .stale_for(SystemTime::now())
                .is_some()
        );
    }
}
