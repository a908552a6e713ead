//! One thread for each core, with its own listeners: starting them, and waiting for them.

use std::io;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::num::NonZeroUsize;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use arc_swap::ArcSwap;
use config::router::RouterConfig;
use daemon::drain::{Drain, Order};
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::runtime::LocalRuntime;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use crate::limits::Budget;
use crate::listen::{self, Neighbours};
use crate::observe::access_log::LogSender;
use crate::observe::metrics::{Listener, Metrics};
use crate::snapshot::Snapshot;
use crate::timers::TICK;
use crate::worker::Worker;

/// The running workers.
pub(super) struct Workers {
    drain: Drain,
    threads: Vec<JoinHandle<io::Result<()>>>,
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
    neighbours: Neighbours,
) -> Result<Workers, StartError> {
    let count = config
        .workers
        .or_else(|| std::thread::available_parallelism().ok())
        .map_or(1, NonZeroUsize::get);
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
    let bind_all = |addresses: &[SocketAddr]| -> Result<Vec<Vec<StdListener>>, StartError> {
        let mut shares: Vec<Vec<StdListener>> = (0..count).map(|_| Vec::new()).collect();
        for &address in addresses {
            let sockets = listen::bind(address, count, neighbours)
                .and_then(|sockets| {
                    for socket in &sockets {
                        listen::probe_clients(socket, config.timeouts.client_keepalive)?;
                    }
                    Ok(sockets)
                })
                .map_err(|error| StartError::Listen { address, error })?;
            for (share, socket) in shares.iter_mut().zip(sockets) {
                share.push(socket);
            }
        }
        Ok(shares)
    };
    let http = bind_all(&config.http.addresses)?;
    let https = bind_all(&config.https.addresses)?;
    let (drain, orders) = Drain::new();
    let mut threads = Vec::with_capacity(count);
    for (index, (http, https)) in http.into_iter().zip(https).enumerate() {
        let published = Arc::clone(published);
        let shard = metrics.add_shard();
        let budget = Arc::clone(&budget);
        let log = log.clone();
        let orders = orders.clone();
        let thread = std::thread::Builder::new()
            .name(format!("worker-{index}"))
            .spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build_local(Default::default())?;
                let logger = log.logger(Arc::clone(&shard));
                // Any odd start will do, as long as workers do not choose alike.
                let seed = (index as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                let worker = Rc::new(Worker::new(published, shard, budget, logger, seed));
                run(&runtime, worker, http, https, orders)
            })
            .map_err(StartError::Thread)?;
        threads.push(thread);
    }
    Ok(Workers { drain, threads })
}

impl Workers {
    /// A handle that tells the workers to drain.
    pub(super) fn drain(&self) -> Drain {
        self.drain.clone()
    }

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
    http: Vec<StdListener>,
    https: Vec<StdListener>,
    mut orders: watch::Receiver<Order>,
) -> io::Result<()> {
    runtime.block_on(async move {
        let mut accepting = Vec::new();
        for listener in http {
            let listener = TcpListener::from_std(listener)?;
            accepting.push(tokio::task::spawn_local(listen::serve(
                listener,
                Listener::Http,
                Rc::clone(&worker),
                listen::serve_redirect,
            )));
        }
        for listener in https {
            let listener = TcpListener::from_std(listener)?;
            accepting.push(tokio::task::spawn_local(listen::serve(
                listener,
                Listener::Https,
                Rc::clone(&worker),
                listen::serve_https,
            )));
        }
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut deadline: Option<Instant> = None;
        let mut count = 0u64;
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    count += 1;
                    worker.tick(count);
                }
                Ok(()) = orders.changed() => {
                    if let Order::Drain(patience) = *orders.borrow_and_update() {
                        deadline = Some(Instant::now() + patience);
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
            if let Some(deadline) = deadline {
                let open = worker.open_connections();
                if open == 0 || Instant::now() >= deadline {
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
