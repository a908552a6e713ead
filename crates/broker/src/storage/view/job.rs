//! A task that a worker thread has taken, and when it is cancelled.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use store::LeaseId;

use crate::decisions::schedule::Task;
use crate::model::record::{Chore, Cluster, OperationKind};
use crate::model::situation::Situation;

/// A task that this broker has taken from a queue.
#[derive(Clone)]
pub(crate) struct Job {
    /// The record's key.
    pub(crate) key: String,
    pub(crate) task: Task,
    pub(crate) lease: LeaseId,
    pub(crate) cancelled: Arc<AtomicBool>,
    pub(crate) deadline: Instant,
    pub(crate) tenant: String,
    /// The ID of the record's operation when the job was taken.
    pub(crate) operation: String,
}

impl Job {
    pub(crate) fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    pub(crate) fn is_overdue(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Whether a request or a pause cancels it.
    pub(crate) fn is_superseded(&self, cluster: &Cluster, at: &Situation<'_>) -> bool {
        let yields = cluster.operation.kind == OperationKind::Delete
            || self.task == Task::Chore(Chore::Check);
        (yields && cluster.operation.id != self.operation)
            || (matches!(self.task, Task::Chore(chore) if chore.is_change())
                && at.is_paused(cluster))
    }
}
