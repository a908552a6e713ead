//! The last restore point of a cluster that is being deleted. It needs no master.
//!
//! A volume counts as saved only if it was captured after its worker's pods had stopped, and if they stay stopped. Without a master
//! a stopped pod cannot start again, so a worker's pods are stopped only after all its volumes have been backed up once.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};

use super::objects::ObjectSource;
use super::outcome::{VolumeFailure, VolumeOutcome};
use super::pass::{Pass, PassResult};
use super::record::Retention;
use super::repository::Repository;
use super::workers::Workers;
use crate::volumes::model::catalog::Source;

/// Takes it in two passes. A volume's failure is in the result, and then applies to all volumes of its worker.
pub(super) fn take<'a>(
    sources: &[Source],
    objects: &'a dyn ObjectSource,
    repository: &mut Repository,
    new_pass: impl Fn(&Repository) -> Result<Pass<'a>>,
) -> Result<PassResult> {
    let final_pass = |repository: &Repository| {
        let mut pass = new_pass(repository)?;
        pass.is_only_snapshots = false;
        pass.reader.accepts_damage = true;
        anyhow::Ok(pass)
    };
    let mut pass = final_pass(repository)?;
    let workers = pass.reader.workers;
    let first = pass.run(sources, Retention::Anchor, repository, |_| false)?;
    let names = BTreeSet::from_iter(sources.iter().map(|it| it.node.as_str()));
    let mut running = BTreeMap::<String, VolumeFailure>::new();
    for &worker in &names {
        let stopped = check_saved(workers, worker, sources, &first.outcomes).and_then(|()| {
            workers
                .stop_pods(worker)
                .inspect_err(|_| start_pods(workers, worker))
        });
        if let Err(error) = stopped {
            workers.check_cancellation()?;
            running.insert(worker.to_owned(), error.into());
        }
    }

    let mut pass = final_pass(repository)?;
    pass.reader.is_stopped = true;
    pass.skipped_workers = running.keys().cloned().collect();
    pass.objects = Some(objects);
    let mut last = pass.run(sources, Retention::Anchor, repository, |_| false)?;
    for &worker in &names {
        if !running.contains_key(worker)
            && let Err(error) = check_saved(workers, worker, sources, &last.outcomes)
        {
            start_pods(workers, worker);
            running.insert(worker.to_owned(), error.into());
        }
    }
    for ((source, outcome), earlier) in sources.iter().zip(&mut last.outcomes).zip(&first.outcomes)
    {
        if let (Some(cause), None) = (running.get(&source.node), outcome.failure()) {
            outcome.result = Some(Err(earlier.failure().unwrap_or(cause).clone()));
        }
    }
    Ok(last)
}

/// Fails if a worker has the data of a volume whose backup has failed.
fn check_saved(
    workers: &dyn Workers,
    worker: &str,
    sources: &[Source],
    outcomes: &[VolumeOutcome],
) -> Result<()> {
    let mut failed = sources
        .iter()
        .zip(outcomes)
        .filter(|(source, outcome)| source.node == worker && outcome.failure().is_some())
        .peekable();
    if failed.peek().is_none() {
        return Ok(());
    }
    let inventory = workers.inventory(worker)?;
    match failed.find(|(source, _)| inventory.has(&source.location)) {
        Some((source, _)) => bail!(
            "the pods on {worker} keep running, because the volume of {} was not backed up",
            source.claim
        ),
        None => Ok(()),
    }
}

fn start_pods(workers: &dyn Workers, worker: &str) {
    if let Err(error) = workers.start_pods(worker) {
        workers.say(worker, &format!("cannot start the pods again: {error:#}"));
    }
}
