//! Runs one job: claims its record, does the work, and records the result.

mod backend;
mod backup;
mod binding;
mod chores;
mod claim;
mod converge;
mod disks;
mod handover;
mod hosts;
mod live;
mod order;
mod patches;
mod replace;
mod rescue;
mod retrofit;
mod rollout;
mod session;
mod superseded;
mod volumes;

use std::panic::{AssertUnwindSafe, catch_unwind};

use store::Revision;

pub(crate) use self::backend::{Backend, Desired};
use self::claim::Claim;
use self::session::Session;
use crate::decisions::schedule::{self, Task};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Binding, Chore, Cluster};
use crate::shared::Broker;
use crate::storage::database::decode;
use crate::storage::view::Job;

/// Returns the last revision of the store that the job saw.
pub(crate) fn run(broker: &Broker, job: &Job) -> Revision {
    let claim = Claim::new(broker, job);
    // The view may have been behind, so the record decides again.
    let result = match job.task {
        Task::Binding => {
            let is_due = |it: &Binding| {
                let at = broker.view.situation();
                it.operation.id == job.operation
                    && it.operation.is_in_progress()
                    && schedule::next_attempt(&it.operation, &at) <= at.now
            };
            let binding = claim.take(|entry, _| Ok(Some(decode(entry)?).filter(is_due)));
            binding.map(|it| binding::run(&claim, &it))
        }
        task => {
            let is_due = |it: &Cluster, beside| {
                let at = broker.view.situation();
                let next = match task.lane() {
                    schedule::Lane::Backups => schedule::next_backup(it, beside, &at),
                    _ => schedule::next(it, beside, &at),
                };
                it.operation.id == job.operation
                    && next.is_some_and(|it| it.0 <= at.now && it.1 == task)
            };
            let cluster = claim
                .take(|entry, beside| Ok(Some(decode(entry)?).filter(|it| is_due(it, beside))));
            cluster.map(|cluster| run_on(&claim, job, cluster))
        }
    };
    if let Some(result) = result {
        let (task, record) = (job.task.name(), &job.key);
        let label = match result {
            Ok(()) => "succeeded",
            Err(Failure {
                kind: FailureKind::Cancelled,
                ..
            }) => "cancelled",
            Err(Failure {
                kind: FailureKind::Declined | FailureKind::Outage,
                ..
            }) => "deferred",
            Err(error) if error.lock_holder().is_some() => {
                tracing::info!(task, record, %error, "a task has found a host locked");
                "deferred"
            }
            Err(error) => {
                tracing::warn!(task, record, %error, "a task failed");
                "failed"
            }
        };
        match job.task {
            Task::Chore(Chore::Check | Chore::VolumeBackup) => {
                tracing::debug!(task, record, result = label, "a task has finished")
            }
            _ => tracing::info!(task, record, result = label, "a task has finished"),
        }
        broker.tasks.increment((task, label));
        claim.release();
    }
    claim.seen()
}

/// Runs a job on a cluster that is claimed.
pub(crate) fn run_on(backend: &dyn Backend, job: &Job, cluster: Cluster) -> Result<(), Failure> {
    let session = Session::new(backend, job, cluster);
    match job.task {
        Task::Chore(chore) => chores::run(&session, chore),
        _ => order::run(&session),
    }
}

/// Runs the work of a job. A panic fails this attempt only. After a cancellation, the work's own error is a mere consequence.
fn attempt<T>(job: &Job, work: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    let panicked = |_| {
        Err(Failure::new(
            FailureKind::Step,
            "the task panicked; this is a bug in Gatehouse",
        ))
    };
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(panicked)
        .map_err(|failure| {
            if job.is_overdue() {
                let timeout = match job.task {
                    Task::Binding => "the timeout of a binding",
                    _ => "`operations.timeout`",
                };
                Failure::new(
                    FailureKind::Timeout,
                    format!("{timeout} has passed: {failure}"),
                )
            } else if job.is_cancelled() {
                cancelled()
            } else {
                failure
            }
        })
}

fn cancelled() -> Failure {
    Failure::new(FailureKind::Cancelled, "cancelled")
}
