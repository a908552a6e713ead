//! Who may restore a deleted cluster, and from which backup.

use config::broker::{PlansFile, Release};
use tenant_api::without_zone;

use super::{Order, plan, reshape};
use crate::decisions::gate;
use crate::model::clock::{rfc3339, rfc3339_seconds};
use crate::model::parameters::invalid;
use crate::model::record::{Backup, Cluster, OperationKind, Phase};
use crate::model::rejection::Rejection;
use crate::model::situation::{Policy, Situation};

/// A deleted cluster, ordered again under the order's instance ID.
pub(crate) fn restore(
    deleted: Option<&Cluster>,
    order: &Order,
    plans: &PlansFile,
    at: &Situation<'_>,
) -> Result<Cluster, Rejection> {
    let mut cluster = deleted
        .filter(|it| is_owner(it, order))
        .cloned()
        .ok_or_else(|| {
            invalid(
                "restore",
                "this space has no deleted cluster with this instance ID or name",
            )
        })?;
    undelete(&mut cluster, order.parameters.backup.as_deref(), at)?;
    cluster.shape = reshape(
        &cluster.shape,
        plans,
        plan(plans, &order.plan_id)?,
        &order.parameters,
        cluster.release.kubernetes,
    )?;
    let former = std::mem::replace(&mut cluster.instance_id, order.instance_id.clone());
    cluster.former_instance_id.get_or_insert(former);
    cluster.space = Some(order.space.clone());
    cluster.order = (order.plan_id.clone(), order.parameters.clone());
    Ok(cluster)
}

fn is_owner(cluster: &Cluster, order: &Order) -> bool {
    let is_same_space = match &cluster.space {
        Some(space) => *space == order.space,
        // Only its own space could see the instance ID, whereas the name is in its public URLs.
        None => order.parameters.restore.as_ref() == Some(&cluster.instance_id),
    };
    cluster.account == order.account && cluster.tenant == order.tenant && is_same_space
}

/// Starts to create a deleted cluster from its newest backup, or the newest whose file is `wanted` or whose time starts so.
pub(crate) fn undelete(
    cluster: &mut Cluster,
    wanted: Option<&str>,
    at: &Situation<'_>,
) -> Result<(), Rejection> {
    let refuse = |why: &str| {
        Rejection::Unprocessable(format!(
            "the cluster {} cannot be restored: {why}",
            cluster.name
        ))
    };
    if cluster.operation.is_doing(OperationKind::Delete) {
        return Err(refuse(
            "it is still being deleted, so try again when that has finished",
        ));
    }
    if !matches!(cluster.phase, Phase::Deleted | Phase::Failed)
        || cluster.operation.is_in_progress()
    {
        return Err(refuse("it is not deleted"));
    }
    if !cluster.slots.is_empty() {
        return Err(refuse("its hosts are still being released"));
    }
    if cluster.backups.is_empty() {
        return Err(refuse("it has no backup"));
    }
    // The release of a kept host may be under way, and cannot be taken back.
    let has_expired = gate::purge_at(cluster, at).is_some_and(|it| it <= at.now);
    if has_expired && cluster.phase == Phase::Deleted && !cluster.kept_hosts.is_empty() {
        return Err(refuse(
            "`backups.undelete_within` has passed, and the hosts that were kept for its data are being released",
        ));
    }
    let is_wanted = |backup: &&Backup| {
        wanted.is_none_or(|it| {
            it.ends_with(&backup.file) || rfc3339(backup.taken).starts_with(&without_zone(it))
        })
    };
    let backup = cluster.backups.iter().find(is_wanted).ok_or_else(|| {
        let times: Vec<String> = cluster.backups.iter().map(|it| rfc3339(it.taken)).collect();
        refuse(&format!(
            "it has no such backup; choose one of {}",
            times.join(", ")
        ))
    })?;
    if at.policy.lacks_key(backup) {
        return Err(refuse(
            "the broker lacks the key of that backup; the operator must add it to `backups.key`",
        ));
    }
    let release = release_for(backup, at.policy).ok_or_else(|| {
        refuse(&format!(
            "the bundle of that backup is too old to be installed; the operator must add a current bundle of Kubernetes 1.{} to the catalog's `releases`",
            backup.release.kubernetes.minor
        ))
    })?;
    (cluster.release, cluster.restore_from) = (release.clone(), Some(backup.file.clone()));
    (cluster.phase, cluster.is_settled, cluster.purge_at) = (Phase::Creating, false, None);
    (
        cluster.upgrade,
        cluster.reconfiguration,
        cluster.maintenance,
    ) = (None, None, None);
    cluster.has_broker_login = true;
    cluster.attempts.clear();
    cluster.substitutions.clear();
    let request = format!(
        "Restore the cluster from its backup of {}",
        rfc3339_seconds(backup.taken)
    );
    cluster.begin(OperationKind::Create, at.now);
    cluster.operation.request = Some(request);
    Ok(())
}

/// The backup's own release, or else the newest supported one with its minor version of Kubernetes, or with the next.
fn release_for<'a>(backup: &'a Backup, policy: &'a Policy) -> Option<&'a Release> {
    let own = &backup.release;
    let supported = || {
        policy
            .releases
            .iter()
            .filter(|it| !policy.unsupported.contains(it))
    };
    let newest = |minor| {
        supported().rfind(|it| it.kubernetes.minor == minor && it.kubernetes >= own.kubernetes)
    };
    if supported().any(|it| it == own) {
        Some(own)
    } else if policy.unsupported.contains(own) {
        newest(own.kubernetes.minor).or_else(|| newest(own.kubernetes.minor + 1))
    } else {
        // It has left the catalog, so its bundle may be too old, or deleted.
        newest(own.kubernetes.minor).or(Some(own))
    }
}
