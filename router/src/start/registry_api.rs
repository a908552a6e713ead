//! The registry's API in a running router. An upgrade can stop it, and start it again if the upgrade fails.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use config::router::RegistryConfig;
use daemon::drain::Drain;
use registry::server::ApiServer;
use registry::shared::RouteRegistry;
use registry::store::Store;
use tokio::runtime::Handle;

use super::listeners::Listeners;
use super::registry::{ServeError, serve};
use crate::control::Control;
use crate::observe::metrics::Metrics;

/// How long API requests in flight may delay the release of the embedded store.
const RELEASE_DRAIN: Duration = Duration::from_secs(3);

/// The API, and everything that is needed to start it.
pub(super) struct RegistryApi {
    config: RegistryConfig,
    registry: Arc<RouteRegistry>,
    control: Arc<Control>,
    metrics: Arc<Metrics>,
    listeners: Arc<Listeners>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    drain: Option<Drain>,
    server: Option<ApiServer>,
    released: bool,
}

impl RegistryApi {
    /// Serves the API, if the configuration has one.
    pub(super) fn start(
        config: &RegistryConfig,
        registry: &Arc<RouteRegistry>,
        control: &Arc<Control>,
        metrics: &Arc<Metrics>,
        listeners: &Arc<Listeners>,
    ) -> Result<Self, ServeError> {
        let api = Self {
            config: config.clone(),
            registry: Arc::clone(registry),
            control: Arc::clone(control),
            metrics: Arc::clone(metrics),
            listeners: Arc::clone(listeners),
            state: Mutex::default(),
        };
        api.serve()?;
        Ok(api)
    }

    fn serve(&self) -> Result<(), ServeError> {
        let (drain, _) = Drain::new();
        let server = serve(
            &self.config,
            &self.registry,
            &self.control,
            &self.metrics,
            &drain,
            &self.listeners,
        )?;
        let mut state = self.state();
        (state.drain, state.server) = (Some(drain), server);
        Ok(())
    }

    /// Stops accepting, and closes the remaining connections after `deadline`.
    pub(super) fn drain(&self, deadline: Duration) {
        if let Some(drain) = &self.state().drain {
            drain.begin(deadline);
        }
    }

    /// Waits until a drain has finished.
    pub(super) fn join(&self) -> io::Result<()> {
        let server = self.state().server.take();
        server.map_or(Ok(()), ApiServer::join)
    }

    /// Lets another process open the embedded store. New API connections wait in the accept queue, and the routes stay
    /// active. Two processes can share etcd, so with etcd this does nothing. Like [`Self::resume`], it runs on a blocking
    /// thread of a runtime.
    pub(super) fn release(&self) -> anyhow::Result<()> {
        let Store::Embedded(store) = &self.registry.store else {
            return Ok(());
        };
        self.state().released = true;
        self.drain(RELEASE_DRAIN);
        self.join()?;
        Handle::current()
            .block_on(store.release())
            .context("cannot close the registry's store")
    }

    /// Undoes [`Self::release`], if it was called.
    pub(super) fn resume(&self) {
        let released = std::mem::take(&mut self.state().released);
        let (true, Store::Embedded(store)) = (released, &self.registry.store) else {
            return;
        };
        // The store logs a failure and retries.
        let _ = Handle::current().block_on(store.reclaim());
        if let Err(error) = self.serve() {
            tracing::error!(%error, "cannot serve the registry API again: fix the error, then upgrade or restart");
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Each field is replaced as a whole.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
