//! What an operator's command does to a cluster's record. Pure.

use config::error::quoted;
use config::roles::Role;
use serde::{Deserialize, Serialize};

use crate::decisions::orders;
use crate::model::record::{Cluster, Consent, Phase, ReplaceRequest, Settings, Slot, SlotState};
use crate::model::rejection::Rejection;
use crate::model::situation::Situation;

/// A command of `provisioner fleet` for one cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    /// Stops its automatic changes.
    Pause,
    /// Allows them again, and resets their limit and their backoff.
    Resume,
    /// Replaces a host, whatever `replace_after` and the circuit breaker say.
    Replace {
        /// The node's name.
        node: String,
        /// Whether its volumes may be lost.
        accept_data_loss: bool,
    },
    /// Withdraws the request to replace this node.
    CancelReplace(String),
    /// Restores it under its instance ID, whatever its tenant's quota, from this backup or the newest.
    Undelete(Option<String>),
    /// Deletes it without a final backup.
    Delete {
        /// Whether to do so even if the broker's key opens none of its backups.
        accept_data_loss: bool,
    },
}

/// `settings` are those of a restored cluster.
pub(crate) fn run(
    cluster: &mut Cluster,
    command: &Command,
    settings: &Settings,
    at: &Situation<'_>,
) -> Result<(), Rejection> {
    match command {
        Command::Pause => {
            cluster.is_paused = true;
            cluster.leave_rollout_queues();
        }
        Command::Resume if at.controls.is_paused && !cluster.is_paused => {
            return Err(Rejection::Conflict(
                "the whole fleet is paused: run `provisioner fleet resume` without a cluster"
                    .to_owned(),
            ));
        }
        Command::Resume => {
            cluster.is_paused = false;
            cluster.substitutions.clear();
            cluster.attempts.clear();
        }
        Command::Replace {
            node,
            accept_data_loss,
        } => replace(cluster, node, *accept_data_loss, at)?,
        Command::CancelReplace(node) => {
            let slot = find(cluster, node)?;
            slot.consent = None;
            slot.request.take().ok_or_else(|| {
                Rejection::NotFound(format!("nobody has asked to replace {node}: to stop an automatic replacement, pause the cluster"))
            })?;
            cluster.check_at = 0;
        }
        Command::Undelete(backup) => {
            orders::undelete(cluster, backup.as_deref(), at)?;
            cluster.settings = Some(settings.clone());
            cluster.operation.requested_by = Some(OPERATOR.to_owned());
        }
        Command::Delete { .. } if cluster.phase == Phase::Deleted => {}
        Command::Delete { accept_data_loss } => {
            let is_unreadable = !cluster.backups.is_empty()
                && cluster.backups.iter().all(|it| at.policy.lacks_key(it));
            if is_unreadable && !accept_data_loss {
                return Err(Rejection::Conflict(format!(
                    "`backups.key` opens no backup of {}: add the earlier key to that file, or use --accept-data-loss",
                    cluster.name
                )));
            }
            orders::delete(cluster, at.now);
            cluster
                .operation
                .requested_by
                .get_or_insert_with(|| OPERATOR.to_owned());
            (cluster.phase, cluster.operation.not_before) = (Phase::Deleting, 0);
        }
    }
    Ok(())
}

/// The operator, in a cluster's history.
const OPERATOR: &str = "the operator";

fn replace(
    cluster: &mut Cluster,
    node: &str,
    accept_data_loss: bool,
    at: &Situation<'_>,
) -> Result<(), Rejection> {
    let refuse = |why: &str| {
        Err(Rejection::Unprocessable(format!(
            "{node} cannot be replaced: {why}"
        )))
    };
    if let Some(kept) = cluster.kept_hosts.iter_mut().find(|it| it.node == node) {
        kept.is_given_up |= accept_data_loss;
        return match accept_data_loss {
            true => Ok(()),
            false => refuse(
                "it is replaced already, and kept for its data; use --accept-data-loss to release it",
            ),
        };
    }
    let (role, claims) = (
        find(cluster, node)?.role,
        cluster.claims_at_risk(node).join(", "),
    );
    if role == Role::Single {
        return refuse("it is the only host; delete the cluster and undelete it");
    } else if cluster.phase != Phase::Running
        || cluster.health.iter().any(|it| it.unknown_since.is_some())
    {
        return refuse(
            "the cluster's API does not respond; revive its masters, or delete the cluster and undelete it",
        );
    } else if at.is_paused(cluster) {
        return refuse("automatic changes are paused; run `provisioner fleet resume` first");
    } else if !claims.is_empty() && !accept_data_loss {
        return refuse(&format!(
            "it holds the volumes of {claims}; use --accept-data-loss to delete them, or to restore them from an old backup"
        ));
    }
    let request = cluster
        .down_since(node)
        .map_or(ReplaceRequest::Always, |_| ReplaceRequest::WhileDown);
    let slot = find(cluster, node)?;
    (slot.request, slot.consent) = (Some(request), accept_data_loss.then_some(Consent::Operator));
    cluster.check_at = 0;
    cluster.attempts.clear();
    Ok(())
}

fn find<'a>(cluster: &'a mut Cluster, node: &str) -> Result<&'a mut Slot, Rejection> {
    let unknown = format!(
        "{0} has no node {1}: see `provisioner fleet status {0}`",
        cluster.name,
        quoted(node)
    );
    let slot = cluster
        .slot_mut(node)
        .filter(|it| it.host.is_some() && it.state != SlotState::Releasing);
    slot.ok_or(Rejection::NotFound(unknown))
}
