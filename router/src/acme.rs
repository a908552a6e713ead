//! Automatic certificates (ACME, RFC 8555), on a thread of their own.
//!
//! ```text
//! routes, zones --> wanted --> schedule --> issue --> order <--> CA
//!                                 ^           |
//!                                 |           v
//! snapshot, cache <-- serve <-- follow <-- store
//! ```
//!
//! Every router runs all of it. The store decides which one orders a name (`registry::acme`), and
//! all routers, that one included, serve challenges and certificates from what they see there.
//! Without a registry the store is a file in the state directory.

mod account;
mod check;
mod cleanup;
mod client;
mod context;
mod delegation;
mod dns_watch;
mod error;
mod fault;
mod files;
mod follow;
mod hook;
mod issue;
mod job;
mod manager;
mod order;
mod outcome;
mod renew;
mod renewal_info;
mod schedule;
mod serve;
#[cfg(test)]
mod simulation;
mod status;
#[cfg(test)]
mod tests;
mod timing;
mod wanted;

use std::sync::Arc;

use anyhow::Context as _;
use config::router::RouterConfig;
use registry::shared::RouteRegistry;

use crate::control::Control;
use crate::observe::metrics::Metrics;
use crate::route::snapshot::Snapshot;
use crate::tls::Cache;
pub use check::check;
use context::Context;
pub use renew::Renewals;
use serve::Server;

/// This process starts orders until this is dropped. After that it continues those in progress, and
/// leaves the store to the process that replaces it, which resumes what is unfinished.
pub struct Orders(Arc<Context>);

impl Orders {
    /// The handler of `router renew`.
    pub fn renewals(&self) -> Renewals {
        Renewals(Arc::clone(&self.0))
    }
}

impl Drop for Orders {
    fn drop(&mut self) {
        self.0.retire();
    }
}

/// Publishes the cached certificates and starts the thread, if `acme:` is configured. The thread
/// holds `alive` for as long as it runs.
///
/// # Errors
/// A file that `acme:` names is invalid, or the state directory is not writable.
pub fn start<T: Send + 'static>(
    control: &Arc<Control>,
    metrics: &Arc<Metrics>,
    registry: Option<&Arc<RouteRegistry>>,
    alive: impl FnOnce() -> T,
) -> anyhow::Result<Option<Orders>> {
    let router = control.started();
    let Some(config) = &router.acme else {
        return Ok(None);
    };
    check(router)?;
    let directory = router.acme_state();
    let cache = Cache::new(&directory);
    cache.create()?;
    let keys = Arc::new(files::encryption_keys(config, &directory)?);
    let server = Server::start(Arc::clone(control), cache, Arc::clone(&keys))?;
    let context = Arc::new(Context::new(config, control, metrics, registry, keys));
    let orders = Orders(Arc::clone(&context));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let alive = alive();
    std::thread::Builder::new()
        .name("acme".to_owned())
        .spawn(move || {
            let _alive = alive;
            runtime.block_on(manager::run(context, server));
        })
        .context("cannot start the ACME thread")?;
    Ok(Some(orders))
}

/// A snapshot of files with the cached certificates added, for commands that start no router.
pub fn with_cached(snapshot: &Snapshot, router: &RouterConfig) -> Snapshot {
    let mut snapshot = snapshot.clone();
    if router.acme.is_some() {
        let cached = Cache::new(&router.acme_state()).load();
        let certificates = cached.values().map(|it| &it.certificate);
        let automatic = snapshot
            .automatic
            .replaced(certificates, &snapshot.certificates);
        snapshot.automatic = Arc::new(automatic);
    }
    snapshot
}
