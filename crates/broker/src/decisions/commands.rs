//! What an operator's command does to a cluster's record. Pure.

use config::error::quoted;
use config::roles::Role;
use serde::{Deserialize, Serialize};

use crate::decisions::{disks, orders};
use crate::model::record::{
    Cluster, Consent, DiskLoss, Phase, ReplaceRequest, Settings, SkipBackup, Slot, SlotState,
};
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
    /// Replaces this unreachable node, whose disk is gone.
    ReplaceLost(String),
    /// Withdraws the request to replace this node.
    CancelReplace(String),
    /// Restores it under its instance ID, whatever its tenant's quota, from this backup or the newest.
    Undelete(Option<String>),
    /// Deletes it without a final backup of etcd.
    Delete {
        /// Whether to do so even if the broker's key opens none of its backups, and to keep no host for its volumes.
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
        } => {
            let waiver = accept_data_loss.then_some(Waiver::AcceptDataLoss);
            replace(cluster, node, waiver, at)?;
        }
        Command::ReplaceLost(node) => replace(cluster, node, Some(Waiver::DiskLost), at)?,
        Command::CancelReplace(node) => {
            let slot = find(cluster, node)?;
            slot.consent = None;
            slot.withdraw_host_loss(|it| it == DiskLoss::Operator);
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
            cluster.operation.not_before = 0;
            cluster.operation.skip_backup = Some(match accept_data_loss {
                true => SkipBackup::AcceptDataLoss,
                false => SkipBackup::KeepHosts,
            });
        }
    }
    Ok(())
}

/// The operator, in a cluster's history.
const OPERATOR: &str = "the operator";

/// Why the operator replaces a host although it has data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Waiver {
    DiskLost,
    AcceptDataLoss,
}

fn replace(
    cluster: &mut Cluster,
    node: &str,
    waiver: Option<Waiver>,
    at: &Situation<'_>,
) -> Result<(), Rejection> {
    let refuse = |why: &str| {
        Err(Rejection::Unprocessable(format!(
            "{node} cannot be replaced: {why}"
        )))
    };
    if let Some(kept) = cluster.kept_hosts.iter_mut().find(|it| it.node == node) {
        if kept.disk.is_some() && waiver != Some(Waiver::AcceptDataLoss) {
            return refuse(
                "it has left already, and its data disk is kept; use --accept-data-loss to delete that",
            );
        }
        kept.is_given_up |= waiver.is_some();
        return match waiver {
            Some(_) => Ok(()),
            None => refuse(
                "it has left already, and is kept for its data; use --disk-lost or --accept-data-loss to release it",
            ),
        };
    }
    let slot = find(cluster, node)?.clone();
    if let Some(reason) = obstacle(cluster, &slot, waiver, at) {
        return refuse(&reason);
    }
    let is_down = cluster.down_since(node).is_some() || cluster.without_api_since().is_some();
    if cluster.without_api_since().is_some() {
        // Several masters may need substitutes at once.
        cluster.substitutions.clear();
    }
    let slot = find(cluster, node)?;
    slot.request = Some(match is_down {
        true => ReplaceRequest::WhileDown,
        false => ReplaceRequest::Always,
    });
    match waiver {
        Some(Waiver::DiskLost) => disks::report_host_loss(cluster, node, DiskLoss::Operator),
        _ => slot.consent = waiver.map(|_| Consent::Operator),
    }
    cluster.check_at = 0;
    cluster.attempts.clear();
    Ok(())
}

/// Why a host cannot be replaced as requested.
fn obstacle(
    cluster: &Cluster,
    slot: &Slot,
    waiver: Option<Waiver>,
    at: &Situation<'_>,
) -> Option<String> {
    let has_api = cluster.without_api_since().is_none();
    let is_unreachable = cluster.is_unreachable(&slot.name) || slot.state == SlotState::Dead;
    let is_running = has_api && cluster.down_since(&slot.name).is_none();
    let claims = cluster.claims_at_risk(&slot.name).join(", ");
    let has_disk = disks::of_node(cluster, slot).is_some_and(|_| !slot.has_pending_disk());
    // A single host may have had volumes elsewhere too.
    let is_lossless = has_disk && (slot.role == Role::Master || waiver == Some(Waiver::DiskLost));
    let reason = if cluster.phase != Phase::Running {
        "the cluster is not running"
    } else if at.is_paused(cluster) {
        "automatic changes are paused; run `provisioner fleet resume` first"
    } else if waiver == Some(Waiver::DiskLost) && (!is_unreachable || is_running) {
        "it responded to the last health check, so its disk is not lost"
    } else if has_api && slot.role == Role::Single {
        "it is the only host, and works; delete the cluster and undelete it"
    } else if has_api && !claims.is_empty() && waiver.is_none() {
        return Some(format!(
            "it holds the volumes of {claims}; use --disk-lost if its disk is gone, or --accept-data-loss to delete them or to restore them from their backups"
        ));
    } else if has_api {
        return None;
    } else if !slot.role.is_master() {
        "the cluster's API does not respond; revive or replace its masters first"
    } else if is_lossless && waiver != Some(Waiver::AcceptDataLoss) {
        return None;
    } else if !is_unreachable {
        "it responds to SSH, but the cluster's API does not; repair it, or restore the cluster in place"
    } else if cluster.backups.is_empty() {
        "the cluster has no backup to restore on a new master; revive this one"
    } else if waiver.is_none() {
        "a new master would lose the changes since the newest restore point; use --disk-lost if its disk is gone, or else --accept-data-loss"
    } else {
        return None;
    };
    Some(reason.to_owned())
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
