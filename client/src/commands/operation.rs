//! Waits for an operation, and shows its progress.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use reqwest::StatusCode;
use tenant_api::{Cluster, Extensible, Operation, OperationState, State};

use super::Account;
use crate::api::{has_status, is_transient};
use crate::cli::Target;
use crate::output::progress;
use crate::prompt;

const POLL: Duration = Duration::from_secs(1);
/// Outlasts an upgrade of the broker.
const MAX_OUTAGE: Duration = Duration::from_secs(300);

impl Account {
    /// Returns the cluster once the operation in the broker's response has succeeded, or at once if there is none.
    pub(super) fn follow(&self, accepted: Cluster, target: &Target) -> Result<Cluster> {
        if known_state(&accepted.summary.operation)? != OperationState::InProgress {
            return Ok(accepted);
        }
        let (cluster, operation) = self.wait(accepted, target)?;
        if operation.state == OperationState::Failed {
            bail!("{}", operation.description);
        }
        Ok(cluster)
    }

    /// Waits until the cluster's latest operation has ended, and returns both.
    pub(super) fn wait(
        &self,
        mut cluster: Cluster,
        target: &Target,
    ) -> Result<(Cluster, Operation)> {
        let first = cluster.summary.operation.clone();
        if prompt::is_interactive() && !target.no_wait {
            let cancel = if first.cancellable {
                format!("; `gatehouse cancel {}` stops it", target.cluster)
            } else {
                String::new()
            };
            progress(&format!(
                "If you press Ctrl-C, the operation continues{cancel}."
            ));
        }
        let (began, mut reached, mut shown) = (Instant::now(), Instant::now(), String::new());
        loop {
            let operation = std::iter::once(&cluster.summary.operation)
                .chain(&cluster.history)
                .find(|it| it.id == first.id)
                .cloned();
            let operation = operation
                .context("another operation has replaced this one: see `gatehouse show`")?;
            if known_state(&operation)? == OperationState::Failed {
                return Ok((cluster, operation));
            }
            if operation.description != shown {
                shown.clone_from(&operation.description);
                progress(&format!("{:>4} s  {shown}", began.elapsed().as_secs()));
            }
            if operation.state == OperationState::Succeeded || target.no_wait {
                return Ok((cluster, operation));
            }
            std::thread::sleep(POLL);
            match self.get(&[&cluster.summary.name]) {
                Ok(current) => (cluster, reached) = (current, Instant::now()),
                // Without a backup, nothing is left of a deleted cluster.
                Err(error)
                    if has_status(&error, StatusCode::NOT_FOUND)
                        && cluster.summary.state == State::Deleting =>
                {
                    cluster.summary.state = State::Deleted.into();
                    cluster.summary.operation.state = OperationState::Succeeded.into();
                    "The cluster is deleted".clone_into(&mut cluster.summary.operation.description);
                }
                Err(error) if is_transient(&error) && reached.elapsed() < MAX_OUTAGE => {
                    progress(&format!("{error}; still waiting"))
                }
                Err(error) => {
                    return Err(
                        error.context("the operation continues, but its progress is unknown")
                    );
                }
            }
        }
    }
}

/// An unknown state is an error. It may be final, so that waiting would never end, and it must not pass for a success.
pub(super) fn known_state(operation: &Operation) -> Result<OperationState> {
    match &operation.state {
        Extensible::Known(state) => Ok(*state),
        Extensible::Unknown(state) => bail!(
            "the operation has the state `{state}` ({}), which this version of gatehouse does not know: follow it with \
             `gatehouse show`, or upgrade gatehouse",
            operation.description
        ),
    }
}
