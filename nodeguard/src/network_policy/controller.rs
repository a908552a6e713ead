//! The daemon that keeps the kernel's rules in line with the API.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use daemon::control::{self, Listener};
use daemon::notify;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{sleep, timeout};

use super::directory::{Directory, SOCKET, STATUS_TIMEOUT};
use super::watch::Cache;
use super::{Snapshot, compile, node};
use crate::decision::Trees;
use crate::lock::Lock;
use crate::nft::pod_table::PodTable;
use crate::nft::{Ownership, conntrack};

/// The status of a healthy daemon.
pub(crate) const HEALTHY: &str = "NetworkPolicies are enforced";
/// Changes within this time share a transaction. It is shorter than the start of a container.
const TICK: Duration = Duration::from_millis(50);
/// How often the masters are read, unused chains are deleted and a failed update is retried.
const UPKEEP: Duration = Duration::from_secs(1);
/// How long a start waits for the API. Without it and without a snapshot, all pods are cut off.
const FIRST_LIST: Duration = Duration::from_secs(5);

/// Runs until the process is killed, which leaves the rules in place.
pub(crate) async fn run(
    directory: Directory,
    node: &str,
    config: &Path,
    kubeconfig: &Path,
) -> Result<Infallible> {
    let _lock = Lock::take(&directory.0)?;
    let listener = Listener::bind(&directory.0.join(SOCKET))?;
    let saved = directory.snapshot().ok().flatten().unwrap_or_default();
    let trees = compile(&saved).unwrap_or_default();
    let local_pods = RefCell::new(saved.local_pods());
    let starting = || RefCell::new(Some("the NetworkPolicy daemon is starting".to_owned()));
    let cache = Cache {
        snapshot: RefCell::new(Snapshot {
            node: node.to_owned(),
            ..saved
        }),
        is_dirty: Cell::new(true),
        problem: starting(),
    };
    let controller = Controller {
        directory,
        cache,
        problem: starting(),
        local_pods,
    };
    tokio::select! {
        never = controller.cache.follow(kubeconfig) => Ok(never),
        never = controller.report(&listener) => Ok(never),
        error = controller.enforce(config, trees) => error,
    }
}

struct Controller {
    directory: Directory,
    cache: Cache,
    /// Why the last update failed.
    problem: RefCell<Option<String>>,
    /// The UID of the pod at each of this node's addresses, as of the last update.
    local_pods: RefCell<BTreeMap<Ipv4Addr, String>>,
}

impl Controller {
    async fn enforce(&self, config: &Path, mut trees: Trees) -> Result<Infallible> {
        let (mut table, started) = (PodTable::open(Ownership::IfPersistent)?, Instant::now());
        while self.cache.problem.borrow().is_some() && started.elapsed() < FIRST_LIST {
            sleep(TICK).await;
        }
        self.refresh(|it| &mut it.masters, node::masters(config));
        self.refresh(|it| &mut it.sandboxes, Some(node::sandboxes()));
        self.update(&mut table, &mut trees);
        notify::notify(notify::READY);
        let (mut last_upkeep, mut has_garbage, mut modified) =
            (started, true, ([None; 2], started));
        loop {
            sleep(TICK).await;
            let stamp = node::sandboxes_modified();
            if stamp != modified.0 {
                modified = (stamp, Instant::now());
            }
            // A file may still be empty when its directory changes.
            if modified.1.elapsed() < UPKEEP {
                self.refresh(|it| &mut it.sandboxes, Some(node::sandboxes()));
            }
            let is_upkeep = last_upkeep.elapsed() >= UPKEEP;
            if is_upkeep {
                self.refresh(|it| &mut it.masters, node::masters(config));
                has_garbage = has_garbage && table.collect_garbage().is_err();
                last_upkeep = Instant::now();
            }
            let may_repair = is_upkeep || self.problem.borrow().is_none();
            if self.cache.is_dirty.get() || may_repair && !table.is_intact()? {
                self.update(&mut table, &mut trees);
                has_garbage = true;
            }
        }
    }

    fn refresh<T: PartialEq>(&self, field: fn(&mut Snapshot) -> &mut T, value: Option<T>) {
        let snapshot = &mut self.cache.snapshot.borrow_mut();
        if let Some(value) = value.filter(|it| it != field(snapshot)) {
            *field(snapshot) = value;
            self.cache.is_dirty.set(true);
        }
    }

    /// The rules admit tracked flows, so the next pod at an address would inherit those of the last one. This follows the update of
    /// the rules, or a client that keeps sending would be admitted and tracked again.
    fn forget_flows_of_removed_pods(&self, snapshot: &Snapshot) -> Result<()> {
        let current = snapshot.local_pods();
        let mut known = self.local_pods.borrow_mut();
        let removed = known
            .iter()
            .filter(|(address, uid)| current.get(address) != Some(uid));
        let vacated = BTreeSet::from_iter(removed.map(|(address, _)| *address));
        if !vacated.is_empty() {
            conntrack::forget(&vacated)
                .context("cannot delete the connections of a removed pod")?;
        }
        *known = current;
        Ok(())
    }

    /// `trees` are the last rules that compiled.
    fn update(&self, table: &mut PodTable, trees: &mut Trees) {
        self.cache.is_dirty.set(false);
        let snapshot = self.cache.snapshot.borrow();
        let compiled = compile(&snapshot).map(|it| *trees = it);
        let applied = table
            .apply(trees)
            .context("nftables")
            .and_then(|()| Ok(compiled?));
        let problem = applied
            .and_then(|()| {
                self.directory
                    .save(&snapshot)
                    .context("cannot save the snapshot")
            })
            .and_then(|()| self.forget_flows_of_removed_pods(&snapshot))
            .err()
            .map(|it| format!("{it:#}"));
        if self.problem.replace(problem.clone()) != problem && problem.is_some() {
            tracing::error!(problem, "cannot update the NetworkPolicy rules");
        }
    }

    async fn report(&self, listener: &Listener) -> Infallible {
        loop {
            let mut stream = listener.accept().await;
            let problem = self
                .cache
                .problem
                .borrow()
                .clone()
                .or(self.problem.borrow().clone());
            let respond = async {
                control::read_request(&mut stream, 64).await?;
                stream
                    .write_all(problem.as_deref().unwrap_or(HEALTHY).as_bytes())
                    .await
            };
            // The client reports a failed exchange.
            let _ = timeout(STATUS_TIMEOUT, respond).await;
        }
    }
}
