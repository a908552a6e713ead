//! From a configuration to a router that serves, and to its end: every step, in its order.
//!
//! ```text
//! thread "worker-N"   one for each core: clients' connections and everything on them
//! thread "control"    signals, changed files, the admin page, checks of endpoints
//! thread "registry"   and its others: see `registry`
//! ```

mod admin_page;
mod ending;
mod registry;
mod tickets;
mod vital;
mod workers;

use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use daemon::watch::WatchOptions;
use daemon::{output, page};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

use crate::admin::Admin;
use crate::control::watch::watch;
use crate::control::{Control, drop_superseded, look_for_uncovered};
use crate::listen::{Neighbours, fit_to_host};
use crate::observe::access_log::LogSender;
use crate::observe::metrics::Metrics;
use crate::upstream::health;
use admin_page::AdminPage;
use ending::{Ending, stop_on_signal};

/// Serves until told to stop. False if the configuration is refused, which it tells, or if the router ended because it
/// could not go on.
///
/// # Errors
/// It cannot start, or a part of it failed.
pub fn run(configuration: &Path, neighbours: Neighbours, log: &LogSender) -> anyhow::Result<bool> {
    let descriptors = raise_descriptor_limit();
    let metrics = Arc::new(Metrics::new(SystemTime::now()));
    let control = match Control::start(configuration, Arc::clone(&metrics)) {
        Ok(control) => Arc::new(control),
        Err(errors) => {
            output::complain(&errors.report());
            return Ok(false);
        }
    };
    let (config, skipped) =
        fit_to_host(control.started()).map_err(|error| anyhow::anyhow!("{error}"))?;
    let config = &config;
    for warning in skipped {
        tracing::warn!("{warning}");
    }
    let page = config
        .admin
        .map(|address| AdminPage::bind("admin page", address, neighbours));
    let readiness = config
        .readiness
        .map(|address| AdminPage::bind("readiness", address, neighbours));
    let pages = (page.transpose()?, readiness.transpose()?);
    let (vital, ends) = vital::vital();
    let (orders, checking) = health::checks(Arc::clone(&metrics));
    control.report_checks_to(orders);
    // Before anybody is served: who asks at once is not to be told that there is no such route.
    let routes = match &config.registry {
        None => None,
        Some(section) => Some(registry::follow(section, &control, &metrics, &vital)?),
    };
    let published = control.published();
    let workers = workers::start(published, config, descriptors, &metrics, log, neighbours)?;
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        http = ?config.http.addresses,
        https = ?config.https.addresses,
        admin = config.admin.map(tracing::field::display),
        "started"
    );
    let drain = workers.drain();
    let api = match (&config.registry, &routes) {
        (Some(section), Some(routes)) => {
            registry::serve(section, routes, &control, &metrics, &drain, neighbours)?
        }
        _ => None,
    };
    let admin = Admin {
        control: Arc::clone(&control),
        metrics,
        routes,
    };
    let checked = vital.part("endpoint health checks");
    let checking = async move {
        let _checked = checked;
        checking.await;
    };
    let failed = Arc::new(AtomicBool::new(false));
    let ending = Ending {
        drain,
        ends,
        failed: Arc::clone(&failed),
    };
    // Ends with the process: it holds nothing that has to be put away.
    std::thread::Builder::new()
        .name("control".to_owned())
        .spawn(move || control_thread(control, pages, admin, checking, ending))
        .context("cannot start the control thread")?;
    workers.join().context("a worker failed")?;
    if let Some(api) = api {
        api.join()?;
    }
    tracing::info!("stopped");
    Ok(!failed.load(Relaxed))
}

/// Lets the process open as many descriptors as it may: the usual soft limit of 1,024 is a few
/// hundred clients, each of which takes one here and one towards an endpoint. Returns the limit.
fn raise_descriptor_limit() -> usize {
    let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, hard)| {
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
        Ok((soft, hard))
    });
    match raised {
        Ok((soft, hard)) => tracing::debug!(soft, hard, "raised the open file limit"),
        Err(error) => tracing::warn!(%error, "cannot raise the open file limit"),
    }
    let soft = getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft);
    usize::try_from(soft).unwrap_or(usize::MAX)
}

/// The control runtime: signals, file changes, the admin page, checks of endpoints.
fn control_thread(
    control: Arc<Control>,
    (page, readiness): (Option<AdminPage>, Option<AdminPage>),
    admin: Admin,
    checking: impl Future<Output = ()> + Send + 'static,
    mut ending: Ending,
) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "cannot start the control runtime: exiting");
            return ending.drain.begin(Duration::ZERO);
        }
    };
    runtime.block_on(async {
        // Before readiness is told: from then on somebody may send it, and it kills by default.
        match signal(SignalKind::hangup()) {
            Ok(hangup) => {
                let watching = watch(Arc::clone(&control), hangup, WatchOptions::default());
                drop(tokio::spawn(watching));
            }
            Err(error) => tracing::error!(%error, "configuration reloading is unavailable"),
        }
        drop(tokio::spawn(drop_superseded(Arc::clone(&control))));
        drop(tokio::spawn(look_for_uncovered(Arc::clone(&control))));
        drop(tokio::spawn(checking));
        if let Some(readiness) = readiness {
            let admin = admin.clone();
            tokio::spawn(async move {
                let served = async {
                    let listener = readiness.listener().await?;
                    page::serve_health(listener, move |request| admin.respond_publicly(request))
                        .await
                };
                if let Err(error) = served.await {
                    tracing::error!(%error, "cannot serve the readiness address");
                }
            });
        }
        if let Some(page) = page {
            tokio::spawn(async move {
                let served = async {
                    let listener = page.listener().await?;
                    page::serve(listener, move |request| admin.respond(request)).await
                };
                if let Err(error) = served.await {
                    tracing::error!(%error, "cannot serve the admin page");
                }
            });
        }
        if let Err(error) = stop_on_signal(&control, &mut ending).await {
            tracing::error!(%error, "cannot install signal handlers: exiting");
            ending.drain.begin(Duration::ZERO);
        }
        // The admin page tells of the drain until the process ends.
        pending::<()>().await;
    });
}
