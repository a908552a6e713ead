//! Lets brokers that share an etcd, but no storage, survive the loss of any one of them.
//!
//! All brokers serve the API. One, the leader, runs the tasks and so writes the backups; the others copy them from it.
//!
//! The invariant is that **every backup directory that the store marks as in sync holds every recorded backup**, and only a broker
//! with such a directory is elected. The leader's key is attached to its lease, so one term ends before the next begins, and a
//! former leader can record nothing. Before the leader records a backup, each follower has copied it, has queued it in the pass that
//! it must finish to get in sync, or has lost its mark. A follower marks itself after a complete pass, in a transaction that fails
//! if its registration has ended or the leader has failed to reach it since the pass began. A leader that was paused may not know
//! that its term is over, so a follower uses a listing only after the store has confirmed the term. None of this depends on clocks.
//!
//! There are two exceptions. Before the first election no directory is marked, and any that has been used with the store may lead.
//! And `promote` lets the operator give up the backups that no running broker has.
//!
//! A disk can also damage or lose single files, so the second invariant is that **no broker gives up an intact file, unless the
//! leader has deleted or replaced it on purpose**. Each copy of a cluster's directory has a `Manifest` with the checksums of its
//! files. The leader repairs its directory from any broker before and after each task, and a follower copies only what the leader's
//! manifest lists. A follower whose own manifest has changes that the leader's lacks, or a file that the leader has lost, changes
//! nothing until the leader has merged its directory. `simulation::replication` checks both invariants under random faults.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

pub(crate) mod roster;

pub(crate) mod connection;

pub(crate) mod environment;

mod leader_client;
mod peers;

mod copy;
mod listed_copy;
mod merge;

pub(crate) mod election;
pub(crate) mod follower;
pub(crate) mod handover;
pub(crate) mod leader;
pub(crate) mod repair;

pub(crate) mod scrub;
pub(crate) mod server;

use std::fs;
use std::io::{self, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use config::broker::{BrokerConfig, Replication};
use config::router::RegistryStore;
use daemon::files::Replacement;

pub(crate) use self::election::promote;
use self::follower::Follower;
use self::roster::Member;
use crate::driver::BackupRepair;
use crate::model::random;
use crate::shared::Broker;
use crate::state::auditor::Auditor;
use crate::storage::manifest::Depth;
use crate::storage::mirror::existing;
pub use crate::storage::replicas::ID_FILE;

const INTERVAL: Duration = Duration::from_millis(500);
/// How often the leader checks that it can write.
const DISK_INTERVAL: Duration = Duration::from_secs(5);

/// Checks that the settings can work.
pub(crate) fn check(config: &BrokerConfig) -> Result<()> {
    let Some(Replication { listen, .. }) = &config.replication else {
        return Ok(());
    };
    ensure!(
        config.store != RegistryStore::Embedded,
        "`replication` needs a shared store: set `store.etcd`"
    );
    ensure!(
        !listen.ip().is_unspecified(),
        "the other brokers connect to `replication.listen`: use one of this host's addresses"
    );
    Ok(())
}

/// Starts the threads. They end with the process.
pub(crate) fn start(broker: &Arc<Broker>, auditor: &Arc<Auditor>) -> Result<()> {
    let Some(Replication { name, listen }) = &broker.config.replication else {
        return Ok(());
    };
    let listener =
        TcpListener::bind(listen).with_context(|| format!("cannot listen on {listen}"))?;
    let (ca, tls) = connection::identity()?;
    let member = Member {
        id: id(&broker.config.backups.directory).context("cannot write to `backups.directory`")?,
        name: name.clone(),
        address: listener.local_addr()?,
        ca,
        token: random::name("", 32),
        has_manifests: true,
    };
    broker.replicating.get_or_init(|| Arc::downgrade(broker));
    let follower = Arc::new(Follower::new(member.id.clone()));
    let spawn = |name: &str, run: Box<dyn FnOnce() + Send>| {
        thread::Builder::new()
            .name(name.to_owned())
            .spawn(run)
            .map(drop)
    };
    let server = server::Server::new(
        Arc::clone(broker),
        Arc::clone(&follower),
        tls,
        member.token.clone(),
    );
    spawn("replication", Box::new(move || server.serve(&listener)))?;
    let (own, auditor) = (Arc::clone(broker), Arc::clone(auditor));
    let elect = move || {
        repeat(&own, "election", || {
            auditor.set_leader(own.view.is_leader());
            own.runtime.block_on(election::step(&*own, &member))
        })
    };
    spawn("election", Box::new(elect))?;
    let own = Arc::clone(broker);
    let watch_disk = move || {
        repeat(&own, "handover", || {
            thread::sleep(DISK_INTERVAL);
            own.runtime.block_on(handover::step(&*own, 0)).map(drop)
        })
    };
    spawn("handover", Box::new(watch_disk))?;
    let (own, repairing) = (Arc::clone(broker), Arc::clone(&follower));
    let read_all = move || {
        let scrub = |cluster: &str| {
            own.runtime
                .block_on(scrub::scrub(&*own, &repairing, cluster))
        };
        repeat(&own, "scrub", || scrub::round(&*own, scrub))
    };
    spawn("scrub", Box::new(read_all))?;
    let own = Arc::clone(broker);
    spawn(
        "follower",
        Box::new(move || {
            repeat(&own, "replication", || {
                own.runtime.block_on(follower.step(&*own))
            })
        }),
    )?;
    Ok(())
}

/// Runs [`leader::share`] on a worker thread, if this broker replicates its backups.
pub(crate) fn share(broker: &Broker, cluster: &str) -> Result<()> {
    if broker.config.replication.is_none() {
        return Ok(());
    }
    broker.runtime.block_on(leader::share(broker, cluster))
}

/// Runs a task's access to a cluster's directory: after the repair of that directory, and so that its changes count as deliberate.
pub(crate) fn with_directory<T>(
    broker: &Broker,
    cluster: &str,
    depth: Depth,
    access: impl FnOnce() -> T,
) -> T {
    if broker.config.replication.is_none() {
        return access();
    }
    let runtime = &broker.runtime;
    let task = runtime.block_on(repair::start_task(broker, cluster, depth));
    let result = access();
    runtime.block_on(repair::finish_task(broker, cluster, task));
    result
}

/// What a task calls when it cannot read a cluster's repository.
pub(crate) fn backup_repair(broker: &Broker, cluster: &str) -> Option<BackupRepair> {
    let (broker, cluster) = (broker.replicating.get()?.upgrade()?, cluster.to_owned());
    Some(Arc::new(move || {
        let verify = repair::verify(&*broker, &cluster, Depth::AllData);
        broker.runtime.block_on(verify);
    }))
}

/// Runs [`handover::step`] on a worker thread. If that has ended the term, the next leader repeats the task.
pub(crate) fn has_handed_over(broker: &Broker, wanted_bytes: u64) -> bool {
    if broker.config.replication.is_none() {
        return false;
    }
    let result = broker
        .runtime
        .block_on(handover::step(broker, wanted_bytes));
    result.unwrap_or_else(|error| {
        tracing::warn!(
            error = format!("{error:#}"),
            "cannot hand the leadership over"
        );
        // The lease may have ended, and the task's failure must not count if the next attempt succeeds.
        true
    })
}

/// A step's failure is a problem of the broker until it succeeds again.
fn repeat(broker: &Broker, source: &'static str, step: impl Fn() -> Result<()>) {
    let mut last = None;
    while !broker.view.is_stopping() {
        let problem = step().err().map(|it| format!("{it:#}"));
        if let Some(error) = problem.as_ref().filter(|_| problem != last) {
            tracing::warn!(source, error, "replication has a problem");
        }
        broker.view.set_problem(source, problem.clone());
        thread::sleep(if problem.is_some() {
            4 * INTERVAL
        } else {
            INTERVAL
        });
        last = problem;
    }
}

fn id(directory: &Path) -> io::Result<String> {
    let file = directory.join(ID_FILE);
    if let Some(id) = existing(fs::read_to_string(&file))? {
        return Ok(id.trim().to_owned());
    }
    let (id, mut new) = (random::name("", 16), Replacement::begin(&file, 0o600)?);
    new.write_all(id.as_bytes())?;
    new.finish().map(|()| id)
}
