//! A task that a worker thread has taken, and when it is cancelled.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use store::LeaseId;

use crate::decisions::schedule::{self, Lane, Task};
use crate::model::record::{Chore, Cluster, OperationKind};
use crate::model::situation::Situation;
use crate::storage::database::keys;

/// A task that this broker has taken from a queue.
#[derive(Clone)]
pub(crate) struct Job {
    /// The record's key.
    pub(crate) key: String,
    pub(crate) task: Task,
    pub(crate) lease: LeaseId,
    pub(crate) cancelled: Arc<AtomicBool>,
    pub(crate) started: Instant,
    pub(crate) deadline: Instant,
    pub(crate) tenant: String,
    /// The ID of the record's operation when the job was taken.
    pub(crate) operation: String,
    /// For a backup: the machines that it may contact.
    pub(crate) machines: Vec<String>,
}

impl Job {
    /// What it claims: the record, or its backups.
    pub(crate) fn subject(&self) -> String {
        match self.task.lane() {
            Lane::Backups => format!("{}{}", keys::BACKUPS, self.key),
            _ => self.key.clone(),
        }
    }

    /// The cluster's subject that it does not claim. A binding has only one.
    pub(crate) fn other_subject(&self) -> Option<String> {
        match self.task.lane() {
            Lane::Bindings => None,
            Lane::Backups => Some(self.key.clone()),
            _ => Some(format!("{}{}", keys::BACKUPS, self.key)),
        }
    }

    pub(crate) fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    pub(crate) fn is_overdue(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Whether a request or a pause cancels it, or the removal of a machine that it may contact.
    pub(crate) fn is_superseded(&self, cluster: &Cluster, at: &Situation<'_>) -> bool {
        let yields = cluster.operation.kind == OperationKind::Delete
            || (self.task == Task::Chore(Chore::Check) && cluster.volume_request().is_none());
        let has_left = |name: &String| cluster.working_nodes().all(|it| it.machine() != name);
        (yields && cluster.operation.id != self.operation)
            || (self.task == Task::Order && cluster.operation.cancelled_by.is_some())
            || schedule::is_interrupted(self.task, cluster)
            || self.machines.iter().any(has_left)
            || matches!(self.task, Task::Chore(chore) if at.holds(chore, cluster))
    }
}
