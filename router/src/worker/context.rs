//! What everything on one core shares.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use arc_swap::ArcSwap;
use tokio::net::TcpStream;

use super::ClientSocket;
use super::buffers::Buffers;
use super::connections::Connections;
use crate::limits::Budget;
use crate::observe::access_log::Logger;
use crate::observe::metrics::{Listener, Shard};
use crate::route::snapshot::Snapshot;
use crate::settings::ReloadableSettings;
use crate::timers::Timers;
use crate::upstream::Pools;

/// One core's share.
pub(crate) struct Worker {
    pub(crate) timers: Rc<Timers>,
    /// These are also woken when the snapshot has changed, so that long sessions can check their routes.
    pub(crate) session_timers: Rc<Timers>,
    pub(crate) pools: Pools,
    pub(crate) metrics: Arc<Shard>,
    pub(crate) log: RefCell<Logger>,
    pub(crate) buffers: Buffers,
    /// Whether it has a UDP socket, so that HTTP/3 is advertised.
    pub(crate) serves_http3: Cell<bool>,
    pub(crate) published: Arc<ArcSwap<Snapshot>>,

    /// The snapshot in use. Counted per worker, so that no request touches a shared counter.
    snapshot: RefCell<SnapshotRef>,
    /// A copy of its settings, which a request can keep without keeping all routes.
    settings: RefCell<Rc<ReloadableSettings>>,
    announced_generation: Cell<u64>,
    budget: Arc<Budget>,
    date: RefCell<Rc<str>>,
    clients: RefCell<Connections>,
    draining: Cell<bool>,
    closes_idle: Cell<bool>,
}

/// A worker's reference to a snapshot.
pub(crate) type SnapshotRef = Rc<Arc<Snapshot>>;

/// An open client connection; counted until dropped.
pub(crate) struct OpenConnection {
    pub(super) worker: Rc<Worker>,
    kind: Listener,
    key: usize,
    pub(crate) socket: ClientSocket,
}

impl Worker {
    pub(crate) fn new(
        published: Arc<ArcSwap<Snapshot>>,
        metrics: Arc<Shard>,
        budget: Arc<Budget>,
        log: Logger,
        seed: u64,
    ) -> Self {
        let timers = Timers::new();
        let snapshot = published.load_full();
        Self {
            pools: Pools::new(
                Rc::clone(&timers),
                Arc::clone(&metrics),
                Arc::clone(&budget),
                seed,
            ),
            timers,
            session_timers: Timers::new(),
            announced_generation: Cell::new(snapshot.generation),
            metrics,
            log: RefCell::new(log),
            buffers: Buffers::default(),
            serves_http3: Cell::new(false),
            published,
            settings: RefCell::new(Rc::new(ReloadableSettings::clone(&snapshot.settings))),
            budget,
            snapshot: RefCell::new(Rc::new(snapshot)),
            date: RefCell::new(http_date()),
            clients: RefCell::default(),
            draining: Cell::new(false),
            closes_idle: Cell::new(false),
        }
    }

    /// The newest snapshot. It must not be held across a wait: a watch would keep old routes in memory.
    pub(crate) fn snapshot(&self) -> SnapshotRef {
        let mut current = self.snapshot.borrow_mut();
        // A guard costs no counter; only its address is compared.
        let newest = self.published.load();
        if !Arc::ptr_eq(&newest, &current) {
            if !Arc::ptr_eq(&newest.settings, &current.settings) {
                self.settings
                    .replace(Rc::new(ReloadableSettings::clone(&newest.settings)));
            }
            *current = Rc::new(Arc::clone(&newest));
        }
        Rc::clone(&current)
    }

    /// The settings of the snapshot that [`Self::snapshot`] returned last.
    pub(crate) fn settings(&self) -> Rc<ReloadableSettings> {
        Rc::clone(&self.settings.borrow())
    }

    /// The generation of the snapshot for which [`Self::session_timers`] were last woken.
    pub(crate) fn announced_generation(&self) -> u64 {
        self.announced_generation.get()
    }

    /// The time as `Date` wants it (RFC 9110, section 5.6.7), at most a second old.
    pub(crate) fn date(&self) -> Rc<str> {
        Rc::clone(&self.date.borrow())
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.get()
    }

    /// Whether a multiplexed connection is sent GOAWAY. One without a request yet first gets as much time as an idle HTTP/1
    /// connection, because its client could not send that request afterwards, and might not retry it.
    pub(crate) fn drains(&self, has_had_request: bool) -> bool {
        self.is_draining() && (has_had_request || self.closes_idle())
    }

    /// From now on connections end with the request they are in.
    pub(crate) fn begin_drain(&self) {
        self.draining.set(true);
        self.pools.close_idle();
        self.timers.wake_all();
    }

    /// Whether HTTP/1 connections without a request are closed.
    pub(crate) fn closes_idle(&self) -> bool {
        self.closes_idle.get()
    }

    /// The second step of a drain. A request that is on its way to an idle connection is lost.
    pub(crate) fn close_idle(&self) {
        self.closes_idle.set(true);
        self.timers.wake_all();
    }

    pub(crate) fn is_full(&self) -> bool {
        self.clients.borrow().len()
            >= self
                .budget
                .clients(self.settings.borrow().limits.connections)
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.clients.borrow().len()
    }

    /// Without `tcp`, it is a QUIC connection.
    pub(crate) fn open_connection(
        self: &Rc<Self>,
        tcp: Option<TcpStream>,
        kind: Listener,
    ) -> (ClientSocket, OpenConnection) {
        let socket = ClientSocket::new(tcp, self.timers.timer(), self.pools.anonymous());
        let (worker, key) = (
            Rc::clone(self),
            self.clients.borrow_mut().insert(socket.clone()),
        );
        self.metrics.connection(kind);
        (
            socket.clone(),
            OpenConnection {
                worker,
                kind,
                key,
                socket,
            },
        )
    }

    /// Tells one connection to close, to make room. False if none can be spared.
    pub(crate) fn evict(&self) -> bool {
        self.clients.borrow_mut().evict(&self.timers)
    }

    /// Ten times a second: deadlines and buffer memory. Once a second: the date, dead connections, the log.
    pub(crate) fn tick(&self, count: u64) {
        let now = Instant::now();
        self.timers.tick(now);
        self.session_timers.tick(now);
        let at_limit = &self.metrics.at_connection_limit;
        if at_limit.value() > 0
            && (!self.is_full()
                || self
                    .clients
                    .borrow_mut()
                    .next_evictable(&self.timers)
                    .is_some())
        {
            at_limit.set(0);
        }
        self.clients.borrow_mut().measure(self.timers.now());
        let capacity = self
            .budget
            .memory(self.settings.borrow().limits.buffer_memory);
        let buffered = self.pools.accounts().divide_memory(capacity);
        self.metrics.buffered_bytes.set(buffered as u64);
        self.log.borrow_mut().flush();
        if count.is_multiple_of(10) {
            self.date.replace(http_date());
            self.pools.sweep();
            // Also when no request comes by: an old snapshot is not kept for long.
            let generation = self.snapshot().generation;
            if self.announced_generation.replace(generation) != generation {
                self.session_timers.wake_all();
            }
        }
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.worker.clients.borrow_mut().remove(self.key);
        self.worker.metrics.connection_closed(self.kind);
    }
}

fn http_date() -> Rc<str> {
    httpdate::fmt_http_date(SystemTime::now()).into()
}
