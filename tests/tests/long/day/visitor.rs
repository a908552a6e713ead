//! Runs each client on a thread of its own until the day ends.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Result;
use harness::cluster::provisioned::platform::{Platform, ROOT};
use harness::cluster::wait;
use harness::hosts::line::Shape;
use harness::hosts::namespace::Namespace;

use super::Day;
use super::score::{Exchange, Score};
use super::shop::Shop;

/// Is called again whenever it returns. An error counts as one failure.
type Visit = fn(&mut Visitor) -> Result<()>;

/// A kind of visitor.
#[derive(Clone)]
pub(super) struct Client {
    name: &'static str,
    shop: usize,
    line: Shape,
    visit: Visit,
    count: usize,
}

impl Client {
    pub(super) const fn new(name: &'static str, shop: usize, line: Shape, visit: Visit) -> Self {
        Self {
            name,
            shop,
            line,
            visit,
            count: 1,
        }
    }

    /// Several visitors who share the line.
    pub(super) const fn times(self, count: usize) -> Self {
        Self { count, ..self }
    }
}

/// The routers' addresses, as DNS with health checks would give them.
#[derive(Clone)]
pub(super) struct Dns(Arc<Mutex<Vec<IpAddr>>>);

impl Dns {
    pub(super) fn of(platform: &Platform) -> Self {
        let addresses = platform.edge().map(|it| it.host().v4).collect();
        Self(Arc::new(Mutex::new(addresses)))
    }

    pub(super) fn add(&self, address: IpAddr) {
        self.0.lock().unwrap().push(address);
    }

    pub(super) fn remove(&self, address: IpAddr) {
        self.0.lock().unwrap().retain(|it| *it != address);
    }

    fn has(&self, address: IpAddr) -> bool {
        self.0.lock().unwrap().contains(&address)
    }

    /// Each in turn.
    fn resolve(&self) -> SocketAddr {
        let mut addresses = self.0.lock().unwrap();
        addresses.rotate_left(1);
        (addresses[0], 443).into()
    }
}

/// The running visitors.
pub(super) struct Visitors {
    /// The current operation. The day ends when this is dropped.
    operation: Arc<Mutex<&'static str>>,
    progress: Vec<(&'static str, Arc<AtomicUsize>)>,
    threads: Vec<JoinHandle<Score>>,
}

impl Visitors {
    pub(super) fn start(day: &mut Day, clients: &[Client]) -> Result<Self> {
        let operation = Arc::new(Mutex::new("nothing changes"));
        let (mut progress, mut threads) = (Vec::new(), Vec::new());
        for client in clients {
            let host = day.connect(client.name, client.line)?;
            let site = &day.platform.site;
            let mut shop = day.shops[client.shop].clone();
            shop.owner.move_to(&host);
            for _ in 0..client.count {
                let visitor = Visitor {
                    shop: shop.clone(),
                    router: day.dns.resolve(),
                    dns: day.dns.clone(),
                    ca: site.home.join(ROOT),
                    namespace: host.namespace.clone(),
                    score: Score {
                        client: client.name,
                        ..Score::default()
                    },
                    operation: Arc::downgrade(&operation),
                    progress: Arc::default(),
                };
                progress.push((client.name, Arc::clone(&visitor.progress)));
                let (namespace, visit) = (host.namespace.clone(), client.visit);
                threads.push(thread::spawn(move || {
                    namespace.run(|| visitor.repeat(visit))
                }));
            }
        }
        Ok(Self {
            operation,
            progress,
            threads,
        })
    }

    /// Names the operation that failures are reported under from now on.
    pub(super) fn announce(&self, operation: &'static str) {
        *self.operation.lock().unwrap() = operation;
    }

    /// Waits until each visitor has one more result.
    pub(super) fn wait_for_progress(&self) -> Result<()> {
        let before = Vec::from_iter(self.progress.iter().map(|it| it.1.load(Relaxed)));
        for ((name, progress), before) in self.progress.iter().zip(before) {
            wait::until_true(name, || progress.load(Relaxed) > before)?;
        }
        Ok(())
    }

    pub(super) fn finish(self) -> Vec<Score> {
        drop(self.operation);
        self.threads
            .into_iter()
            .map(|it| it.join().unwrap())
            .collect()
    }
}

/// One visitor. Its thread is in `namespace`.
pub(super) struct Visitor {
    pub(super) shop: Shop,
    pub(super) router: SocketAddr,
    dns: Dns,
    pub(super) ca: PathBuf,
    pub(super) namespace: Namespace,
    pub(super) score: Score,
    operation: Weak<Mutex<&'static str>>,
    progress: Arc<AtomicUsize>,
}

impl Visitor {
    fn repeat(mut self, visit: Visit) -> Score {
        while self.stays_after(Duration::from_millis(200)) {
            self.router = self.dns.resolve();
            match visit(&mut self) {
                Ok(()) => {}
                Err(_) if !self.dns.has(self.router.ip()) => self.score.cut_off += 1,
                Err(error) => self.failed(1, &format!("{error:#}")),
            }
        }
        self.score
    }

    /// Pauses, and returns whether the day continues.
    pub(super) fn stays_after(&self, pause: Duration) -> bool {
        thread::sleep(pause);
        self.operation.strong_count() > 0
    }

    /// A word that is used only once. In a query, it identifies the request in the access log.
    pub(super) fn id(&self) -> String {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        format!("{}-{}", self.score.client, NEXT.fetch_add(1, Relaxed))
    }

    /// Counts a message or a command.
    pub(super) fn succeeded(&mut self) {
        self.score.successes += 1;
        self.progress.fetch_add(1, Relaxed);
    }

    /// Counts a request to the application, which the access log must have too.
    pub(super) fn served(&mut self, path: &str, status: u16, sent: usize, received: usize) {
        let exchange = Exchange::new(path, status.into(), sent as u64, received as u64);
        self.score.exchanges.push(exchange);
        self.succeeded();
    }

    pub(super) fn failed(&mut self, count: usize, cause: &str) {
        let operation = self.operation.upgrade();
        let operation = operation.map_or("the day ends", |it| *it.lock().unwrap());
        *self
            .score
            .failures
            .entry(format!("while {operation}: {cause}"))
            .or_default() += count;
        self.progress.fetch_add(1, Relaxed);
    }
}
