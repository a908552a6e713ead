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
        }
    }

    /// The same failure, with the nodes at fault.
    #[must_use]
    pub fn on(mut self, nodes: impl IntoIterator<Item = String>) -> Self {
        self.nodes.extend(nodes);
        self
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
        match self.kind {
            FailureKind::Blocked => return format!("a worker cannot be drained: {}", self.message),
            FailureKind::DataLoss | FailureKind::Rejected => &self.message,
            FailureKind::Incomplete => "a worker is down or has failed",
            FailureKind::NoCapacity => "no suitable host is available",
            FailureKind::Provider => "the host provider failed",
            FailureKind::Locked => "an operator is working on the cluster",
            FailureKind::Unreachable | FailureKind::Outage => "a host is unreachable",
            FailureKind::Timeout => "the operation timed out",
            FailureKind::Invalid => "a host or the service's configuration failed a check",
            FailureKind::Step | FailureKind::Declined | FailureKind::Cancelled => "a step failed",
        }
        .to_owned()
    }
}
