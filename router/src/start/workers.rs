//! One thread for each core, with its own listeners: starting them, and waiting for them.

use std::io;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::num::NonZeroUsize;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use config::router::{RouterConfig, Timeouts};
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::runtime::LocalRuntime;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::MissedTickBehavior;

use super::listeners::Listeners;
use super::quic::Quic;
use super::vital::Vital;
use super::watchdog::Heartbeat;
use crate::limits::{Budget, buffers};
use crate::listen;
use crate::observe::access_log::LogSender;
use crate::observe::metrics::{Listener, Metrics};
use crate::route::snapshot::Snapshot;
use crate::timers::TICK;
use crate::worker::Worker;

/// How many workers accept on a TCP port. There can be thousands of ports, so they share its one socket, and all of them wake up
/// for each connection.
const WORKERS_PER_PORT: usize = 4;

/// How long a stopping router waits for a request on an idle HTTP/1 connection. It covers a distant client's TLS handshake.
const IDLE_GRACE: Duration = Duration::from_secs(2);

/// The running workers.
pub(super) struct Workers {
    pub(super) drain: watch::Sender<Option<Drain>>,
    pub(super) heartbeats: Vec<Heartbeat>,
    threads: Vec<JoinHandle<io::Result<()>>>,
}

/// The schedule of a drain. A new one replaces it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Drain {
    /// When idle HTTP/1 connections are closed.
    idle: Instant,
    /// Before this a worker does not end, even without connections.
    earliest: Instant,
    /// When all connections are closed.
    pub(super) deadline: Instant,
}

impl Drain {
    /// The router stops. A client that has just connected gets time for its first request, which it would not retry.
    pub(super) fn until(deadline: Instant) -> Self {
        let now = Instant::now();
        Self {
            idle: now + IDLE_GRACE.min(deadline.saturating_duration_since(now) / 2),
            earliest: now,
            deadline,
        }
    }

    /// A new process has the listeners. Closing an idle connection races with the client's next request, so clients get
    /// time to send one; its response tells them to reconnect. The minimum lets health checks that were just accepted
    /// finish, and systemd learn of the new main process before this one exits.
    pub(super) fn after_upgrade(timeouts: &Timeouts) -> Self {
        let now = Instant::now();
        Self {
            idle: now + timeouts.drain / 2,
            earliest: now + Duration::from_secs(1),
            deadline: now + timeouts.upgrade_drain,
        }
    }
}

/// Why the workers could not start.
#[derive(Debug, Error)]
pub(super) enum StartError {
    /// An address of the configuration cannot be listened on.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// What the kernel said.
        error: io::Error,
    },
    /// The TCP ports would leave too few descriptors for connections.
    #[error(
        "the ports in `tcp` need {needed} open files, more than half of the limit of {descriptors}: raise the limit, or use fewer ports"
    )]
    TooManyPorts { needed: usize, descriptors: usize },
    /// The system gave no thread.
    #[error("cannot start a worker: {0}")]
    Thread(io::Error),
}

/// Binds every listener and starts the workers. Either all of it works or nothing is left open.
pub(super) fn start(
    published: &Arc<ArcSwap<Snapshot>>,
    config: &RouterConfig,
    descriptors: usize,
    metrics: &Metrics,
    log: &LogSender,
    listeners: &Listeners,
    vital: &Vital,
) -> Result<Workers, StartError> {
    let count = config
        .workers
        .or_else(|| std::thread::available_parallelism().ok())
        .map_or(1, NonZeroUsize::get);
    let (ports, per_port) = (config.tcp_addresses(), count.min(WORKERS_PER_PORT));
    let needed = ports.len() * (1 + per_port);
    if needed > descriptors / 2 {
        return Err(StartError::TooManyPorts {
            needed,
            descriptors,
        });
    }
    let descriptors = descriptors - needed;
    let budget = Arc::new(Budget::new(descriptors, count));
    let connections = budget.clients(config.limits.connections);
    if connections < config.limits.connections {
        tracing::info!(
            descriptors,
            connections,
            "the open file limit allows fewer connections per worker than limits.connections"
        );
    }
    // One share for each worker.
    let mut shares: Vec<Vec<(Listener, StdListener)>> = (0..count).map(|_| Vec::new()).collect();
    for (kind, addresses) in [
        (Listener::Http, &config.http.addresses),
        (Listener::Https, &config.https.addresses),
        (Listener::Postgres, &config.postgres),
    ] {
        for &address in addresses {
            let sockets = listen_on(listeners, address, count, config)?;
            for (index, socket) in sockets.into_iter().enumerate() {
                shares[index % count].push((kind, socket));
            }
        }
    }
    for (number, &address) in ports.iter().enumerate() {
        for socket in listen_on(listeners, address, 1, config)? {
            for index in number..number + per_port {
                let copy = socket
                    .try_clone()
                    .map_err(|error| StartError::Listen { address, error })?;
                shares[index % count].push((Listener::Tcp, copy));
            }
        }
    }
    let tickets = published.load().certificates.shared_tickets().cloned();
    let quic = Quic::bind(config, count, &listeners.udp, tickets)
        .map_err(|(address, error)| StartError::Listen { address, error })?;
    let (drain, orders) = watch::channel(None);
    let heartbeats: Vec<_> = (0..count).map(|_| Heartbeat::default()).collect();
    let mut threads = Vec::with_capacity(count);
    for (index, share) in shares.into_iter().enumerate() {
        let published = Arc::clone(published);
        let shard = metrics.add_shard();
        let budget = Arc::clone(&budget);
        let log = log.clone();
        let (orders, quic) = (orders.clone(), quic.clone());
        let (heartbeat, vital) = (Arc::clone(&heartbeats[index]), vital.clone());
        let thread = std::thread::Builder::new()
            .name(format!("worker-{index}"))
            .spawn(move || {
                // Its sockets stay open in `listeners`, so the router cannot go on without it.
                let part = vital.part("worker");
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build_local(Default::default())?;
                let logger = log.logger(Arc::clone(&shard));
                // Any odd start will do, as long as workers do not choose alike.
                let seed = (index as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                let worker = Rc::new(Worker::new(published, shard, budget, logger, seed));
                if let Some(quic) = quic {
                    quic.spawn(&runtime, &worker, index);
                }
                run(&runtime, worker, share, orders, &heartbeat)?;
                part.finish();
                Ok(())
            })
            .map_err(StartError::Thread)?;
        threads.push(thread);
    }
    Ok(Workers {
        drain,
        heartbeats,
        threads,
    })
}

/// At least `count` sockets, with the options that their connections inherit.
fn listen_on(
    listeners: &Listeners,
    address: SocketAddr,
    count: usize,
    config: &RouterConfig,
) -> Result<Vec<StdListener>, StartError> {
    let sockets = listeners.shared(address, count).and_then(|sockets| {
        for socket in &sockets {
            listen::probe_clients(socket, config.timeouts.client_keepalive)?;
            buffers::limit_unsent(socket)?;
            listen::prefer_bbr(socket);
            socket2::SockRef::from(socket).set_tcp_nodelay(true)?;
        }
        Ok(sockets)
    });
    sockets.map_err(|error| StartError::Listen { address, error })
}

impl Workers {
    /// Waits until every worker has ended: after a drain, or because it failed.
    pub(super) fn join(self) -> io::Result<()> {
        let mut result = Ok(());
        for thread in self.threads {
            let ended = thread
                .join()
                .unwrap_or_else(|_| Err(io::Error::other("a worker panicked")));
            result = result.and(ended);
        }
        result
    }
}

/// One worker's life.
fn run(
    runtime: &LocalRuntime,
    worker: Rc<Worker>,
    listeners: Vec<(Listener, StdListener)>,
    mut orders: watch::Receiver<Option<Drain>>,
    heartbeat: &Heartbeat,
) -> io::Result<()> {
    runtime.block_on(async move {
        let mut accepting = Vec::new();
        for (kind, listener) in listeners {
            let port = listener.local_addr()?.port();
            let (listener, worker) = (TcpListener::from_std(listener)?, Rc::clone(&worker));
            accepting.push(match kind {
                Listener::Http => spawn_local(listen::serve(
                    listener,
                    kind,
                    worker,
                    listen::serve_redirect,
                )),
                Listener::Https => {
                    let serve =
                        move |tcp, peer, worker| listen::serve_https(tcp, peer, port, worker);
                    spawn_local(listen::serve(listener, kind, worker, serve))
                }
                Listener::Tcp => {
                    let serve =
                        move |tcp, peer, worker| listen::serve_port(tcp, peer, port, worker);
                    spawn_local(listen::serve(listener, kind, worker, serve))
                }
                Listener::Postgres => spawn_local(listen::serve(
                    listener,
                    kind,
                    worker,
                    listen::serve_postgres,
                )),
            });
        }
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut drain: Option<Drain> = None;
        let mut count = 0u64;
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    count += 1;
                    worker.tick(count);
                    heartbeat.store(true, Relaxed);
                    if count.is_multiple_of(10) {
                        let ejected = Arc::new(worker.pools.ejected());
                        worker.metrics.ejected_endpoints.store(ejected);
                    }
                }
                Ok(()) = orders.changed() => {
                    drain = *orders.borrow_and_update();
                    if drain.is_some() {
                        // Dropping a listener resets what waits in its backlog, so what is there
                        // is accepted first.
                        tokio::task::yield_now().await;
                        for task in accepting.drain(..) {
                            task.abort();
                        }
                        worker.begin_drain();
                    }
                }
            }
            if let Some(drain) = drain {
                let (open, now) = (worker.open_connections(), Instant::now());
                if now >= drain.idle && !worker.closes_idle() {
                    worker.close_idle();
                }
                if now >= drain.earliest && (open == 0 || now >= drain.deadline) {
                    if open > 0 {
                        tracing::warn!(
                            connections = open,
                            "drain timeout reached: closing the remaining connections"
                        );
                    }
                    worker.tick(0);
                    return Ok(());
                }
            }
        }
    })
}
