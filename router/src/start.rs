//! From a configuration to a router that serves, and to its end: every step, in its order.
//!
//! ```text
//! thread "worker-N"   one for each core: clients' connections and everything on them
//! thread "control"    signals, changed files, the admin page, checks of endpoints
//! thread "acme"       automatic certificates, if configured
//! thread "dns"        the name server, if configured
//! thread "registry"   and its others: see `registry`
//! ```

mod admin_page;
mod closing;
mod ending;
mod listeners;
mod process;
mod quic;
mod registry;
mod registry_api;
mod reset_secrets;
mod tickets;
mod udp_sockets;
mod upgrade;
mod vital;
mod watchdog;
mod workers;

use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::SystemTime;

use anyhow::Context as _;
use daemon::watch::WatchOptions;
use daemon::{output, page};
use http::HeaderValue;
use http::header::CONNECTION;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use crate::acme;
use crate::admin::Admin;
use crate::control::watch::watch;
use crate::control::{Control, drop_superseded, look_for_uncovered, refresh_names};
use crate::listen::{Neighbours, fit_to_host, skip_proxy_header};
use crate::name_server::{self, NameServer};
use crate::observe::logging::{Logs, Output};
use crate::observe::metrics::Metrics;
use crate::upstream::health;
use admin_page::AdminPage;
use ending::Ending;
use listeners::Listeners;
use registry_api::RegistryApi;
use upgrade::{Predecessor, StartFiles, Upgrader};
pub use upgrade::{
    RequestError, UpgradeStage, Upgraded, launch_successor, request_reload_or_upgrade,
    request_renewal, request_upgrade,
};

/// Serves until told to stop. False if the configuration is refused, which it tells, or if the router ended because it
/// could not go on.
///
/// # Errors
/// It cannot start, or a part of it failed.
pub fn run(configuration: &Path, neighbours: Neighbours, logs: &Logs) -> anyhow::Result<bool> {
    serve(
        configuration,
        Listeners::new(neighbours, Vec::new())?,
        None,
        logs,
    )
}

/// As [`run`], as the new process of an upgrade.
///
/// # Errors
/// As [`run`]. The old process gets the reason too.
pub fn run_as_successor(
    configuration: &Path,
    neighbours: Neighbours,
    logs: &Logs,
) -> anyhow::Result<bool> {
    let (predecessor, listeners) =
        Predecessor::connect(neighbours).context("cannot get the listeners of the old process")?;
    let predecessor = Arc::new(predecessor);
    serve(
        configuration,
        listeners,
        Some(Arc::clone(&predecessor)),
        logs,
    )
    .inspect_err(|error| predecessor.report(format!("{error:#}")))
}

fn serve(
    configuration: &Path,
    listeners: Listeners,
    predecessor: Option<Arc<Predecessor>>,
    logs: &Logs,
) -> anyhow::Result<bool> {
    let listeners = Arc::new(listeners);
    let descriptors = raise_descriptor_limit();
    let metrics = Arc::new(Metrics::new(SystemTime::now()));
    let control = match Control::start(configuration, Arc::clone(&metrics)) {
        Ok(control) => Arc::new(control),
        Err(errors) => {
            output::complain(&errors.report());
            if let Some(predecessor) = predecessor {
                predecessor.report(errors.errors()[0].to_string());
            }
            return Ok(false);
        }
    };
    let (config, skipped) =
        fit_to_host(control.started()).map_err(|error| anyhow::anyhow!("{error}"))?;
    let config = &config;
    for warning in skipped {
        tracing::warn!("{warning}");
    }
    let start_files = StartFiles::of(config);
    let access_log = logs.access_output();
    if let Some(file) = &config.access_log_file {
        let opened = access_log.write_to(file);
        opened.with_context(|| format!("access_log_file: cannot open {}", file.display()))?;
    }
    let page = config
        .admin
        .map(|address| AdminPage::bind("admin page", address, &listeners));
    let readiness = config
        .readiness
        .map(|address| AdminPage::bind("readiness", address, &listeners));
    let pages = (page.transpose()?, readiness.transpose()?);
    if let Some(predecessor) = &predecessor {
        predecessor.prepare(&control, config, &listeners)?;
    }
    let (vital, ends) = vital::vital();
    let (orders, checking) = health::checks(Arc::clone(&metrics));
    control.report_checks_to(orders);
    // Before anybody is served: who asks at once is not to be told that there is no such route.
    let routes = match &config.registry {
        None => None,
        Some(section) => Some(registry::follow(section, &control, &metrics, &vital)?),
    };
    if let (Some(_), Some(routes)) = (&predecessor, &routes) {
        upgrade::wait_for_routes(routes)?;
    }
    let alive = || vital.part("the ACME thread");
    let acme = acme::start(&control, &metrics, routes.as_ref(), alive)?;
    // Before the workers: a failure after they have accepted clients would cut those off.
    let api = config
        .registry
        .as_ref()
        .zip(routes.as_ref())
        .map(|(section, routes)| {
            RegistryApi::start(section, routes, &control, &metrics, &listeners).map(Arc::new)
        });
    let api = api.transpose()?;
    let admin = Admin {
        control: Arc::clone(&control),
        metrics: Arc::clone(&metrics),
        routes,
        history: Arc::default(),
    };
    let name_server = config.dns.as_ref().map(|zone| {
        let admin = admin.clone();
        let part = vital.part("the name server");
        let store = config.registry.as_ref().map(|it| &it.store);
        name_server::start(
            zone,
            matches!(store, Some(config::router::RegistryStore::Etcd(_))),
            &control,
            &metrics,
            move || admin.should_get_clients(),
            move || part.finish(),
        )
    });
    let name_server = name_server.transpose()?;
    if let Some(predecessor) = &predecessor {
        predecessor.inherit_usage(&control);
    }
    let (published, log) = (control.published(), logs.sender());
    let workers = workers::start(
        published,
        config,
        descriptors,
        &metrics,
        &log,
        &listeners,
        &vital,
    )?;
    listeners.close_unused();
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        http = ?config.http.addresses,
        https = ?config.https.addresses,
        admin = config.admin.map(tracing::field::display),
        "started"
    );
    let checked = vital.part("endpoint health checks");
    let checking = async move {
        let _checked = checked;
        checking.await;
    };
    let failed = Arc::new(AtomicBool::new(false));
    let ending = Ending {
        workers: workers.drain.clone(),
        heartbeats: workers.heartbeats.clone(),
        ends,
        failed: Arc::clone(&failed),
        replaced: Arc::default(),
        routes: admin.routes.clone(),
        renewals: acme.as_ref().map(acme::Orders::renewals),
        upgrader: Upgrader {
            control: Arc::clone(&control),
            listeners,
            registry: api.clone(),
            start_files,
            draining: predecessor
                .as_ref()
                .map(|it| it.draining.clone())
                .unwrap_or_default(),
        },
        predecessor,
        metrics,
    };
    // Ends with the process: it holds nothing that has to be put away.
    std::thread::Builder::new()
        .name("control".to_owned())
        .spawn(move || {
            control_thread(
                control,
                pages,
                admin,
                access_log,
                checking,
                (acme, name_server),
                ending,
            )
        })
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
    access_log: Output,
    checking: impl Future<Output = ()> + Send + 'static,
    until_replaced: (Option<acme::Orders>, Option<NameServer>),
    mut ending: Ending,
) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "cannot start the control runtime: exiting");
            return ending.now();
        }
    };
    runtime.block_on(async {
        // Work that the new process takes over in an upgrade. The rest continues during the drain.
        let mut active = JoinSet::new();
        active.spawn(async move {
            let _running = until_replaced;
            pending().await
        });
        // Before readiness is told: from then on somebody may send it, and it kills by default.
        match signal(SignalKind::hangup()) {
            Ok(hangup) => {
                let watching = watch(Arc::clone(&control), hangup, WatchOptions::default());
                // A ban or a deletion must also end the sessions that are draining.
                drop(tokio::spawn(watching));
            }
            Err(error) => tracing::error!(%error, "configuration reloading is unavailable"),
        }
        match signal(SignalKind::user_defined1()) {
            Ok(signal) => drop(tokio::spawn(access_log.reopen_on(signal))),
            Err(error) => tracing::error!(%error, "cannot install the handler of SIGUSR1"),
        }
        drop(tokio::spawn(drop_superseded(Arc::clone(&control))));
        drop(tokio::spawn(look_for_uncovered(Arc::clone(&control))));
        active.spawn(refresh_names(
            Arc::clone(&control),
            Arc::clone(&admin.metrics),
        ));
        drop(tokio::spawn(checking));
        if let Some(readiness) = readiness {
            let (admin, listeners) = (admin.clone(), Arc::clone(&ending.upgrader.listeners));
            active.spawn(async move {
                let served = async {
                    let listener = readiness.listener(&listeners).await?;
                    page::serve_health(listener, skip_proxy_header, move |request| {
                        admin.respond_publicly(request)
                    })
                    .await
                };
                if let Err(error) = served.await {
                    tracing::error!(%error, "cannot serve the readiness address");
                }
            });
        }
        if let Some(page) = page {
            active.spawn(Arc::clone(&admin.history).record(Arc::clone(&admin.metrics)));
            let listeners = Arc::clone(&ending.upgrader.listeners);
            let replaced = Arc::clone(&ending.replaced);
            let respond = move |request: &page::Request| {
                let mut response = admin.respond(request);
                if replaced.load(Relaxed) {
                    // The next scrape then reaches the new process.
                    response
                        .headers_mut()
                        .insert(CONNECTION, HeaderValue::from_static("close"));
                }
                response
            };
            active.spawn(async move {
                let served = async {
                    let listener = page.listener(&listeners).await?;
                    page::serve(listener, respond).await
                };
                if let Err(error) = served.await {
                    tracing::error!(%error, "cannot serve the admin page");
                }
            });
        }
        if let Err(error) = ending.wait(&mut active).await {
            tracing::error!(%error, "cannot install signal handlers: exiting");
        }
        ending.now();
        // The admin page tells of the drain until the process ends.
        pending::<()>().await;
    });
}
