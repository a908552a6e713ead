//! A platform's request, from its acceptance to its result.

use serde::{Deserialize, Serialize};

use crate::model::clock::{self, Millis};
use crate::model::failure::{Failure, LockHolder};
use crate::model::random;

/// What `last_operation` reports on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// `operation` in the API.
    pub id: String,
    /// What was requested.
    pub kind: OperationKind,
    /// How far it is.
    pub state: OperationState,
    /// When it was accepted.
    pub started: Millis,
    /// The attempts that have failed. A restart of the broker does not count.
    pub failures: u32,
    /// Why the last one failed.
    pub failure: Option<Failure>,
    /// The earliest start of the next attempt.
    pub not_before: Millis,
    /// What was asked for, in words for the tenant, where the kind does not say it all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// Who asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_by: Option<String>,
    /// What the last attempt was doing when it failed, in words for the tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_step: Option<String>,
    /// Who has cancelled it. It stays in progress until its job has stopped, so that no later operation overlaps that job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_by: Option<String>,
    /// For a delete: set if the operator has ordered it without a final backup of etcd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skip_backup: Option<SkipBackup>,
    /// The lock that stopped its last try.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock_wait: Option<LockWait>,
}

/// An operation's wait for the lock of a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockWait {
    /// Since when every try has found a host locked.
    pub since: Millis,
    /// Who held the lock at the last try.
    pub holder: LockHolder,
    /// The details, for the operator.
    pub message: String,
}

/// What a delete without a final backup does with the hosts whose volumes its last restore point lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SkipBackup {
    /// They are kept as they are.
    KeepHosts,
    /// They are released like the others.
    AcceptDataLoss,
}

/// The kinds of [`Operation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperationKind {
    /// Provision a cluster, new or from a backup.
    Create,
    /// Scale, resize or upgrade it.
    Update,
    /// Deprovision it.
    Delete,
    /// Issue a binding's credentials.
    Bind,
    /// Revoke them.
    Unbind,
}

/// The states of an [`Operation`], spelled as in the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OperationState {
    /// Queued, running, or waiting for a retry.
    #[serde(rename = "in progress")]
    InProgress,
    /// Done.
    Succeeded,
    /// Given up, or replaced by a delete.
    Failed,
}

impl Operation {
    /// Starts the ID of a delete or an unbind, whose poll must be recognised after its record is gone.
    pub(crate) const REMOVAL_PREFIX: &str = "delete-";

    pub(crate) fn new(kind: OperationKind, now: Millis) -> Self {
        let prefix = match kind {
            OperationKind::Delete | OperationKind::Unbind => Self::REMOVAL_PREFIX,
            _ => "",
        };
        Self {
            id: random::name(prefix, 16),
            kind,
            state: OperationState::InProgress,
            started: now,
            failures: 0,
            failure: None,
            not_before: now,
            request: None,
            requested_by: None,
            failed_step: None,
            cancelled_by: None,
            lock_wait: None,
            skip_backup: None,
        }
    }

    /// Whether it has no result yet.
    #[must_use]
    pub fn is_in_progress(&self) -> bool {
        self.state == OperationState::InProgress
    }

    /// Whether it is of this kind, and has no result yet.
    #[must_use]
    pub fn is_doing(&self, kind: OperationKind) -> bool {
        self.kind == kind && self.is_in_progress()
    }

    pub(crate) fn succeed(&mut self) {
        self.state = OperationState::Succeeded;
        self.failure = None;
        self.failed_step = None;
        self.lock_wait = None;
    }

    /// Notes whether a lock has stopped the last try.
    pub(crate) fn note_lock(&mut self, failure: &Failure, now: Millis) {
        let since = self.lock_wait.as_ref().map_or(now, |it| it.since.min(now));
        self.lock_wait = failure.lock_holder().map(|holder| LockWait {
            since,
            holder,
            message: failure.message.clone(),
        });
    }

    /// Records a failed attempt. Without `retry_in`, it was the last.
    pub(crate) fn fail(
        &mut self,
        failure: Failure,
        retry_in: Option<std::time::Duration>,
        now: Millis,
    ) {
        self.failures += 1;
        self.failure = Some(failure);
        match retry_in {
            Some(delay) => self.not_before = clock::after(now, delay),
            None => self.state = OperationState::Failed,
        }
    }
}
