//! One run of a master's timer.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::cluster_lock::ClusterLock;
use super::connection::Connection;
use super::schedule::{Urgency, now};
use super::settings::{Cluster, Consumer, Settings, Worker};
use super::worker::Request;
use super::{local, mesh, signing};
use crate::host::{Tree, lock, run, wait};
use crate::storage::stream::{read_result, write_result};

const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a worker's pods may take to be ready again before the next worker's turn.
const SETTLE_SECONDS: u64 = 90;

/// Renews whatever is due in the cluster. A failure on one host does not let another's certificates expire.
pub(crate) fn run() -> Result<()> {
    let tree = &Tree::new("/");
    if let Some(lock) = lock::look(tree)?.filter(|it| !it.expired) {
        tracing::info!(
            holder = lock.holder,
            "the host is locked, so the renewal waits"
        );
        return Ok(());
    }
    let settings = Settings::read(tree)?;
    let cluster = settings.cluster.context("this host is not a master")?;
    let mut run = Run {
        tree,
        identity: &settings.identity,
        cluster: &cluster,
        lock: None,
        failures: 0,
    };
    // These come first and without the lock, which needs etcd's certificates.
    let (reloading, restarting): (Vec<_>, Vec<_>) =
        (settings.consumers.into_iter()).partition(|it| it.unit.is_none());
    if local::urgency(tree, &reloading, now()) != Urgency::NotDue {
        run.note("this master", renew_own(tree, &reloading));
    }
    let result = run.own(&restarting);
    run.note("this master", result);
    run.workers();
    if let Some(arguments) = &cluster.linkerd {
        let result = run.linkerd(arguments);
        run.note("Linkerd", result);
    }
    ensure!(
        run.failures == 0,
        "some certificates were not checked or not renewed: see the warnings above"
    );
    Ok(())
}

struct Run<'a> {
    tree: &'a Tree,
    identity: &'a str,
    cluster: &'a Cluster,
    /// `None` until something is due, and `Some(None)` if the lock could not be taken.
    #[expect(clippy::option_option, reason = "the lock is tried only once")]
    lock: Option<Option<ClusterLock>>,
    failures: usize,
}

impl Run<'_> {
    fn own(&mut self, consumers: &[Consumer]) -> Result<()> {
        let (tree, others) = (self.tree, &self.cluster.other_masters);
        let is_ready = |probe| wait::wait(tree, "", probe, None, Duration::ZERO, |_| true).is_ok();
        let urgency = || Ok(local::urgency(tree, consumers, now()));
        if self.takes_turn(urgency, || others.iter().all(is_ready))? {
            renew_own(tree, consumers)?;
        }
        Ok(())
    }

    fn workers(&mut self) {
        let (tree, identity, cluster) = (self.tree, self.identity, self.cluster);
        // What has broken one worker might break the next.
        let mut has_failed = false;
        for worker in &cluster.workers {
            let result = match self.takes_turn(|| check(tree, identity, worker), || !has_failed) {
                Ok(true) => renew_worker(tree, identity, worker)
                    .inspect(|()| settle(&cluster.kubectl, worker))
                    .inspect_err(|_| has_failed = true),
                other => other.map(drop),
            };
            self.note(&worker.name, result);
        }
    }

    fn linkerd(&mut self, arguments: &[String]) -> Result<()> {
        let (tree, kubectl) = (self.tree, &self.cluster.kubectl);
        if self.takes_turn(|| mesh::urgency(tree, kubectl, now()), || true)? {
            mesh::renew(tree, kubectl, arguments)?;
        }
        Ok(())
    }

    /// Waits for the cluster's lock if something is due, and returns whether to renew it now.
    fn takes_turn(
        &mut self,
        urgency: impl Fn() -> Result<Urgency>,
        are_others_healthy: impl FnOnce() -> bool,
    ) -> Result<bool> {
        if urgency()? == Urgency::NotDue {
            return Ok(false);
        }
        let lock = self.lock.get_or_insert_with(|| {
            ClusterLock::take(&self.cluster.etcdctl)
                .inspect_err(|error| tracing::warn!(%error, "only urgent renewals proceed"))
                .ok()
        });
        // Another master may have renewed it meanwhile.
        let urgency = urgency()?;
        let is_safe = lock.as_mut().is_some_and(ClusterLock::is_held) && are_others_healthy();
        ensure!(
            urgency == Urgency::NotDue || urgency.proceeds(is_safe),
            "the renewal waits, because another host is unhealthy: run `provisioner status`"
        );
        Ok(urgency.proceeds(is_safe))
    }

    fn note(&mut self, owner: &str, result: Result<()>) {
        if let Err(error) = result {
            // A worker chooses the text of its own errors.
            let error = String::from_iter(format!("{error:#}").chars().take(1000));
            tracing::warn!(owner, ?error, "cannot renew certificates");
            self.failures += 1;
        }
    }
}

fn renew_own(tree: &Tree, consumers: &[Consumer]) -> Result<()> {
    let allowed = Vec::from_iter(consumers.iter().flat_map(|it| it.certificates.clone()));
    local::renew(tree, consumers, now(), |public_keys| {
        signing::sign(tree, &allowed, public_keys)
    })
}

pub(super) fn check(tree: &Tree, identity: &str, worker: &Worker) -> Result<Urgency> {
    let mut connection = Connection::open(tree, identity, worker, CHECK_TIMEOUT)?;
    let request = Request::Check { now: now() };
    write_result(connection.stream.get_mut(), Ok(request))?;
    read_result(&mut connection.stream)
}

pub(super) fn renew_worker(tree: &Tree, identity: &str, worker: &Worker) -> Result<()> {
    let mut connection = Connection::open(tree, identity, worker, RENEWAL_TIMEOUT)?;
    let stream = &mut connection.stream;
    write_result(stream.get_mut(), Ok(Request::Renew { now: now() }))?;
    let signed = signing::sign(tree, &worker.certificates, &read_result(&mut *stream)?)?;
    write_result(stream.get_mut(), Ok(&signed))?;
    let stems = Vec::from_iter(signed.keys());
    tracing::info!(
        worker = worker.name,
        ?stems,
        "issued a worker's certificates"
    );
    read_result(stream)
}

/// A restarted kubelet reports its pods as unready until it has probed them. A pod that stays unready is the tenant's.
fn settle(kubectl: &[String], worker: &Worker) {
    // kubelet reports its pods a moment after it has become ready.
    thread::sleep(Duration::from_secs(3));
    let pods = format!(
        "--field-selector=spec.nodeName={},status.phase=Running",
        worker.name
    );
    let timeout = format!("--timeout={SETTLE_SECONDS}s");
    let mut line = Vec::from_iter(kubectl.iter().map(String::as_str));
    line.extend(["wait", "pods", "--all-namespaces", "--for=condition=Ready"]);
    line.extend([&*pods, &*timeout]);
    let _ = run::system(&line, SETTLE_SECONDS);
}
