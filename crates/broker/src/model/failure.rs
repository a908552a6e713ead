//! Why a task failed.

use serde::{Deserialize, Serialize};

/// Longer messages are cut, so that a host's output cannot inflate a record.
const MAX_MESSAGE_CHARS: usize = 2000;

/// Why a task failed. The message is for the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// Decides whether the task is retried, and what the tenant reads.
    pub kind: FailureKind,
    /// The details.
    pub message: String,
    /// The nodes at fault: those that are unreachable, were skipped, or fail a preflight check that another host could pass.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// Who holds the lock that caused it. A locked worker is skipped, so the kind need not be [`FailureKind::Locked`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lock_holder: Option<LockHolder>,
}

/// Who holds the lock of a host, according to that host. A tenant can make its own hosts report any of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LockHolder {
    /// A task that has lost its claim, such as one of the previous leader.
    Broker,
    /// An operator's command.
    Operator,
    /// The lock does not say.
    #[serde(other)]
    Unknown,
}

impl LockHolder {
    /// A clause for the tenant.
    pub(crate) fn for_tenant(self) -> &'static str {
        match self {
            Self::Broker => "an earlier task of the broker holds the lock of a host",
            Self::Operator => "an operator is working on the cluster",
            Self::Unknown => "another process holds the lock of a host",
        }
    }
}

/// The kinds of [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureKind {
    /// The configuration, a bundle or a host is unfit.
    Invalid,
    /// The provider has no host, or cannot resize one.
    NoCapacity,
    /// The provider failed.
    Provider,
    /// Another command holds the hosts' locks.
    Locked,
    /// A host is unreachable.
    Unreachable,
    /// The tenant's own objects block a drain.
    Blocked,
    /// Removing a host would delete volumes. The message is for the tenant too.
    DataLoss,
    /// A request for volumes or credentials cannot be fulfilled. The message is for the tenant too.
    Rejected,
    /// A replacement waits, because hosts of many clusters have failed together.
    Outage,
    /// Everything is done, removals included, except on the workers in [`Failure::nodes`].
    Incomplete,
    /// A step failed.
    Step,
    /// The attempt ran for longer than `operations.timeout`.
    Timeout,
    /// The plan has destructive steps, which must wait for the maintenance window.
    Declined,
    /// The task was cancelled.
    Cancelled,
}

impl Failure {
    /// A failure with a bounded, printable message.
    #[must_use]
    pub fn new(kind: FailureKind, message: impl AsRef<str>) -> Self {
        let message: String = message
            .as_ref()
            .trim()
            .chars()
            .take(MAX_MESSAGE_CHARS)
            .collect();
        Self {
            kind,
            message: daemon::output::printable(&message),
            nodes: Vec::new(),
            lock_holder: None,
        }
    }

    /// The same failure, with the nodes at fault.
    #[must_use]
    pub fn on(mut self, nodes: impl IntoIterator<Item = String>) -> Self {
        self.nodes.extend(nodes);
        self
    }

    /// The same failure, with the holder of the lock that caused it, if one did.
    #[must_use]
    pub fn held_by(self, lock_holder: Option<LockHolder>) -> Self {
        Self {
            lock_holder,
            ..self
        }
    }

    /// Who holds the lock that caused it. `None` if it has another cause.
    #[must_use]
    pub fn lock_holder(&self) -> Option<LockHolder> {
        let unknown = (self.kind == FailureKind::Locked).then_some(LockHolder::Unknown);
        self.lock_holder.or(unknown)
    }

    /// Whether the tenant's own objects are the cause.
    #[must_use]
    pub fn is_tenants(&self) -> bool {
        matches!(
            self.kind,
            FailureKind::Blocked | FailureKind::DataLoss | FailureKind::Rejected
        )
    }

    /// Whether the work was not tried in full, so that the failure says nothing about the cluster.
    pub(crate) fn is_interruption(&self) -> bool {
        matches!(self.kind, FailureKind::Cancelled | FailureKind::Locked)
    }

    /// Whether another attempt may succeed without a change by the operator or the tenant.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        !self.is_tenants() && !matches!(self.kind, FailureKind::Invalid | FailureKind::NoCapacity)
    }

    /// The cause, without the platform's addresses, paths and commands.
    #[must_use]
    pub fn for_tenant(&self) -> String {
        if let Some(holder) = self.lock_holder {
            return holder.for_tenant().to_owned();
        }
        match self.kind {
            FailureKind::Blocked => return format!("a worker cannot be drained: {}", self.message),
            FailureKind::DataLoss | FailureKind::Rejected => &self.message,
            FailureKind::Incomplete => "a worker is down or has failed",
            FailureKind::NoCapacity => "no suitable host is available",
            FailureKind::Provider => "the host provider failed",
            FailureKind::Locked => LockHolder::Unknown.for_tenant(),
            FailureKind::Unreachable | FailureKind::Outage => "a host is unreachable",
            FailureKind::Timeout => "the operation timed out",
            FailureKind::Invalid => "a host or the service's configuration failed a check",
            FailureKind::Step | FailureKind::Declined | FailureKind::Cancelled => "a step failed",
        }
        .to_owned()
    }
}
