//! What a provision, update or deprovision request does to a cluster's record. Pure.

mod restore;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use config::broker::{BrokerConfig, PlansFile, Quota, ServicePlan};
use config::cluster::Version;
use config::error::quoted;
use config::plans::Plan;

pub(crate) use self::restore::{restore, undelete};
use crate::model::clock::Millis;
use crate::model::parameters::{Parameters, invalid};
use crate::model::record::{
    Cluster, Consent, Drift, Operation, OperationKind, Patches, Phase, ReplaceRequest, Shape,
    SlotState, Volumes,
};
use crate::model::rejection::Rejection;

/// Restorable clusters for each cluster of a quota. Their backups share one disk with all tenants'.
const MAX_DELETED_PER_CLUSTER: usize = 20;

/// A request to provision.
#[derive(Clone, Debug, Default)]
pub(crate) struct Order {
    pub(crate) account: String,
    pub(crate) instance_id: String,
    pub(crate) tenant: String,
    pub(crate) space: String,
    pub(crate) plan_id: String,
    pub(crate) parameters: Parameters,
}

/// A request to update.
#[derive(Clone, Debug, Default)]
pub(crate) struct Change {
    pub(crate) plan_id: Option<String>,
    pub(crate) parameters: Parameters,
    /// Whether it asks for the catalog's release.
    pub(crate) upgrades: bool,
}

/// A new cluster.
pub(crate) fn create(
    order: &Order,
    name: String,
    plans: &PlansFile,
    now: Millis,
) -> Result<Cluster, Rejection> {
    let parameters = order.parameters.or(&Parameters::default());
    let plan = plan(plans, &order.plan_id)?;
    parameters
        .settings
        .check(&plans.cluster, &plan.cluster, plans.latest().kubernetes)?;
    Ok(Cluster {
        name,
        account: order.account.clone(),
        instance_id: order.instance_id.clone(),
        tenant: order.tenant.clone(),
        order: (order.plan_id.clone(), order.parameters.clone()),
        space: Some(order.space.clone()),
        former_instance_id: None,
        restore_from: None,
        phase: Phase::Creating,
        shape: shape(plan, parameters)?,
        previous_shape: None,
        initial_settings: plans.cluster.clone(),
        settings: None,
        release: plans.latest().clone(),
        target_release: None,
        is_installed: false,
        is_settled: false,
        has_skipped: false,
        is_rolling_back: false,
        is_paused: false,
        substitutions: Vec::new(),
        awaits_substitute: false,
        losses: Vec::new(),
        control_plane_restored: None,
        slots: Vec::new(),
        kept_hosts: Vec::new(),
        disks: Default::default(),
        slots_created: 0,
        operation: Operation::new(OperationKind::Create, now),
        history: Vec::new(),
        progress: None,
        health: None,
        check_at: 0,
        drift: Drift::None,
        backups: Vec::new(),
        volumes: Volumes::default(),
        attempts: BTreeMap::new(),
        upgrade: None,
        reconfiguration: None,
        maintenance: None,
        patches: Some(Patches::new(now)),
        sweep_at: None,
        purge_at: None,
        has_broker_login: true,
        token_keys: None,
    })
}

/// Checks that an order for an ID that is in use repeats the first one.
pub(crate) fn check_repeat(cluster: &Cluster, order: &Order) -> Result<(), Rejection> {
    let is_same = cluster.order.0 == order.plan_id
        && cluster.order.1 == order.parameters
        && cluster.tenant == order.tenant
        && cluster.space.iter().all(|it| *it == order.space);
    match cluster.phase {
        // A delayed repeat must not create a cluster that the platform has forgotten.
        Phase::Deleted => Err(Rejection::Conflict(
            "the instance with this ID was deleted: use a new ID, and the parameter `restore` to get its objects back".to_owned(),
        )),
        _ if !is_same => Err(Rejection::Conflict(
            "an instance with this ID exists with another plan, organization, space or parameters".to_owned(),
        )),
        _ if cluster.operation.is_doing(OperationKind::Delete) => Err(Rejection::Busy),
        _ => Ok(()),
    }
}

/// Applies a change. An operation is in progress afterwards unless no host has to change.
pub(crate) fn update(
    cluster: &mut Cluster,
    change: &Change,
    plans: &PlansFile,
    now: Millis,
) -> Result<(), Rejection> {
    if change.parameters.restore.is_some() {
        return Err(invalid("restore", "applies only to a new instance"));
    }
    let plan_id = change.plan_id.as_ref().unwrap_or(&cluster.shape.plan_id);
    let shape = match *plan_id == cluster.shape.plan_id
        && change.parameters.or(&Parameters::default()) == Parameters::default()
    {
        // This works for a plan that is no longer offered.
        true => cluster.shape.clone(),
        false => reshape(
            &cluster.shape,
            plans,
            plan(plans, plan_id)?,
            &change.parameters,
            if change.upgrades {
                plans.latest()
            } else {
                &cluster.release
            }
            .kubernetes,
        )?,
    };
    let (latest, claims) = (plans.latest(), &change.parameters.accept_data_loss);
    let is_behind = cluster.release.version < latest.version
        || (cluster.release.version == latest.version && !cluster.is_settled);
    let target = (change.upgrades && is_behind).then(|| latest.clone());
    let request = change.parameters.volume_request.as_ref();
    if request.is_some() && (shape != cluster.shape || target.is_some() || !claims.is_empty()) {
        return Err(Rejection::Invalid(
            "an update that backs up, restores or converts volumes can change nothing else: send it alone".to_owned(),
        ));
    }
    if cluster.operation.is_in_progress() {
        let is_repeat = cluster.operation.kind == OperationKind::Update
            && cluster.operation.cancelled_by.is_none()
            && request == cluster.volume_request()
            && shape == cluster.shape
            && (claims.is_empty()
                || cluster
                    .slots
                    .iter()
                    .any(|slot| claims.iter().all(|it| slot.may_lose(it))))
            && (cluster.target_release.is_some()
                || !change.upgrades
                || cluster.release.version >= latest.version);
        return if is_repeat {
            Ok(())
        } else {
            Err(Rejection::Busy)
        };
    }
    if cluster.phase != Phase::Running {
        return Err(Rejection::Unprocessable(
            "the instance was not created: delete it".to_owned(),
        ));
    }
    if let Some(request) = request {
        cluster.begin(OperationKind::Update, now);
        cluster.operation.request = Some(summary::of_volumes(request));
        cluster.volumes.request = Some(request.clone());
        return Ok(());
    }
    if shape.parameters.max_data_loss != cluster.shape.parameters.max_data_loss {
        // A held worker may now be replaced.
        cluster.check_at = 0;
    }
    check_sizes(cluster, &shape)?;
    check_room(cluster, &shape)?;
    accept_loss(cluster, &shape, claims)?;
    let summary = summary::of_update(&cluster.shape, &shape, target.as_ref(), claims, plans);
    let previous = std::mem::replace(&mut cluster.shape, shape);
    if target.is_some() || !previous.has_same_hosts(&cluster.shape) {
        cluster.previous_shape = Some(previous);
        cluster.target_release = target;
        cluster.begin(OperationKind::Update, now);
    } else if summary.is_some() {
        cluster.record_completed_update(now);
    } else {
        return Ok(());
    }
    cluster.operation.request = summary;
    Ok(())
}

/// Asks the update in progress to stop. Its job then gives it up like one that has failed, unless it has just finished.
pub(crate) fn cancel(cluster: &mut Cluster, user: &str) -> Result<(), Rejection> {
    let operation = &cluster.operation;
    if operation.cancelled_by.is_some() {
        return Ok(());
    }
    if !cluster.has_cancellable_update() {
        let reason = match operation.kind {
            _ if !operation.is_in_progress() => "the cluster has no operation in progress",
            OperationKind::Create => "the cluster is being created: delete it instead",
            OperationKind::Update => {
                "a backup or restore of volumes cannot be cancelled: wait for it to finish"
            }
            _ => "a deletion cannot be cancelled: undelete the cluster when it has finished",
        };
        return Err(Rejection::Conflict(reason.to_owned()));
    }
    cluster.operation.cancelled_by = Some(user.to_owned());
    cluster.operation.not_before = 0;
    Ok(())
}

/// Records which volumes an update may delete. Those that it names on a held worker are restored, if they have backups.
fn accept_loss(cluster: &mut Cluster, shape: &Shape, claims: &[String]) -> Result<(), Rejection> {
    let mut is_used = claims.is_empty() || shape.workers < cluster.shape.workers;
    for index in 0..cluster.slots.len() {
        let name = &cluster.slots[index].name;
        let held = cluster
            .down_since(name)
            .map_or(&[][..], |_| cluster.claims_at_risk(name));
        let is_given_up = held.iter().any(|it| claims.contains(it));
        let slot = &cluster.slots[index];
        // Several updates can name a held worker's claims.
        let earlier = held
            .iter()
            .filter(|it| is_given_up && slot.may_lose(it) && !claims.contains(it));
        let accepted = Vec::from_iter(earlier.chain(claims).cloned());
        let slot = &mut cluster.slots[index];
        if slot.request.is_none() || is_given_up {
            slot.consent = (!claims.is_empty()).then_some(Consent::Tenant(accepted));
        }
        if is_given_up {
            slot.request.get_or_insert(ReplaceRequest::WhileDown);
            (cluster.check_at, is_used) = (0, true);
        }
    }
    is_used.then_some(()).ok_or_else(|| {
        invalid("accept_data_loss", "has no effect: reduce workers in the same update, or name a claim of a worker that is down")
    })
}

/// Starts to delete a cluster, whatever else it is doing.
pub(crate) fn delete(cluster: &mut Cluster, now: Millis) {
    if !cluster.operation.is_doing(OperationKind::Delete) {
        cluster.roll_back();
        cluster.begin(OperationKind::Delete, now);
    }
    if cluster.phase != Phase::Running {
        cluster.phase = Phase::Deleting;
    }
}

/// Checks a change of one cluster's usage. `usage` has the hosts of each of the tenant's clusters before it.
pub(crate) fn check_quota(
    usage: &[usize],
    before: Option<usize>,
    after: usize,
    quota: Quota,
) -> Result<(), Rejection> {
    let exceeded = |what, used, limit| {
        Err(Rejection::Unprocessable(format!(
            "this order would bring you to {used} {what}, and your quota is {limit}: delete or scale down a cluster, or ask the operator"
        )))
    };
    let clusters = usage.iter().filter(|it| **it > 0).count();
    if before.is_none_or(|it| it == 0) && clusters >= quota.clusters {
        return exceeded("clusters", clusters + 1, quota.clusters);
    }
    let deleted = usage.len() - clusters;
    if before.is_none() && deleted >= quota.clusters * MAX_DELETED_PER_CLUSTER {
        return Err(Rejection::Unprocessable(format!(
            "you have {deleted} deleted clusters that can still be restored, which is the limit: \
             restore one, wait until one expires, or ask the operator"
        )));
    }
    let added = after.saturating_sub(before.unwrap_or(0));
    let hosts = usage.iter().sum::<usize>() + added;
    if added > 0 && hosts > quota.hosts {
        return exceeded("hosts", hosts, quota.hosts);
    }
    Ok(())
}

/// Refuses an order that brings a tenant to `wanted` hosts, if those that its deleted clusters keep leave no room for them. A tenant
/// can cut its own workers off, and could otherwise hold any number of hosts.
pub(crate) fn check_kept_hosts(wanted: usize, kept: usize, quota: Quota) -> Result<(), Rejection> {
    if kept == 0 || wanted + kept <= quota.hosts {
        return Ok(());
    }
    Err(Rejection::Unprocessable(format!(
        "this order would bring you to {wanted} hosts, your deleted clusters keep {kept} more for data that their backups lack, \
         and your quota is {}: wait until those clusters expire, or ask the operator to release their hosts",
        quota.hosts
    )))
}

/// Refuses an order that brings a tenant to `wanted` hosts, if its quarantined ones leave no room for those.
pub(crate) fn check_quarantine(
    wanted: usize,
    quarantined: usize,
    quota: Quota,
) -> Result<(), Rejection> {
    if quarantined == 0 || wanted + quarantined <= quota.hosts {
        return Ok(());
    }
    Err(Rejection::Unprocessable(format!(
        "this order would bring you to {wanted} hosts, {quarantined} more that you have used still await reinstallation, \
         and your quota is {}: ask the operator to reinstall them",
        quota.hosts
    )))
}

/// Refuses a new cluster while the tenant's backups exceed a quota.
pub(crate) fn check_backup_quota<'a>(
    tenant: &str,
    clusters: impl Iterator<Item = &'a Cluster>,
    config: &BrokerConfig,
) -> Result<(), Rejection> {
    let (mut files, mut total) = (0, 0);
    for cluster in clusters.filter(|it| it.tenant == tenant) {
        files += cluster.backup_file_bytes();
        total += cluster.backup_bytes();
    }
    for (used, quota) in [
        (files, config.backups.quota_bytes),
        (total, config.total_backup_quota_of(tenant)),
    ] {
        if used > quota {
            return Err(Rejection::Unprocessable(format!(
                "your clusters' backups take {} MiB, and your quota is {} MiB: wait until those of a deleted cluster expire, or ask the operator",
                used.div_ceil(1 << 20),
                quota >> 20
            )));
        }
    }
    Ok(())
}

fn plan<'a>(plans: &'a PlansFile, id: &str) -> Result<&'a ServicePlan, Rejection> {
    let unknown = || {
        Rejection::Invalid(format!(
            "the plan {} is not in the catalog: choose one that is",
            quoted(id)
        ))
    };
    plans.plan(id).ok_or_else(unknown)
}

fn shape(plan: &ServicePlan, parameters: Parameters) -> Result<Shape, Rejection> {
    let name = &plan.name;
    match parameters.workers {
        Some(_) if plan.topology == Plan::Single => {
            return Err(invalid(
                "workers",
                format!("the plan {name} has a single host"),
            ));
        }
        Some(workers) if !(1..=plan.max_workers).contains(&workers) => {
            return Err(invalid(
                "workers",
                format!(
                    "the plan {name} allows 1 to {}, not {workers}",
                    plan.max_workers
                ),
            ));
        }
        _ => {}
    }
    let size = parameters.size.unwrap_or(plan.sizes[0]);
    if !plan.sizes.contains(&size) {
        let sizes: Vec<&str> = plan.sizes.iter().map(|it| it.as_str()).collect();
        return Err(invalid(
            "size",
            format!("the plan {name} allows {}, not {size}", sizes.join(" or ")),
        ));
    }
    Ok(Shape {
        plan_id: plan.id.clone(),
        topology: plan.topology,
        masters: plan.masters,
        workers: parameters.workers.unwrap_or(plan.workers),
        master_size: plan.master_size,
        size,
        settings: plan.cluster.clone(),
        parameters,
    })
}

fn reshape(
    old: &Shape,
    plans: &PlansFile,
    plan: &ServicePlan,
    parameters: &Parameters,
    kubernetes: Version,
) -> Result<Shape, Rejection> {
    if plan.topology != old.topology {
        return Err(Rejection::Unprocessable(format!(
            "a {} cluster cannot move to the {} plan {}: order a new cluster",
            old.topology, plan.topology, plan.name
        )));
    }
    let mut new = shape(plan, parameters.or(&old.parameters))?;
    // An earlier choice that the operator has restricted since does not block an unrelated update.
    let chosen = if plan.id == old.plan_id {
        parameters
    } else {
        &new.parameters
    };
    chosen
        .settings
        .check(&plans.cluster, &plan.cluster, kubernetes)?;
    // The plan's defaults may have changed since the order. Only what the tenant asks for changes the hosts.
    if plan.id == old.plan_id {
        new.workers = parameters.workers.unwrap_or(old.workers);
        new.size = parameters.size.unwrap_or(old.size);
        (new.masters, new.master_size) = (old.masters, old.master_size);
    }
    Ok(new)
}

/// A cluster keeps the pod network that it was created with, which may be narrower than today's plans need.
fn check_room(cluster: &Cluster, shape: &Shape) -> Result<(), Rejection> {
    let hosts = shape.masters + shape.workers;
    config::broker::check_pod_network(&cluster.initial_settings, hosts).map_err(|reason| {
        let message = format!(
            "{}: choose fewer workers, or order a new cluster",
            reason.message
        );
        Rejection::Unprocessable(message)
    })
}

/// A resize that the provider would refuse is rejected before a node is drained for it.
fn check_sizes(cluster: &Cluster, shape: &Shape) -> Result<(), Rejection> {
    for slot in cluster
        .slots
        .iter()
        .filter(|it| it.state == SlotState::Active)
    {
        let size = shape.size_of(slot.role);
        let sizes = slot.host.as_ref().and_then(|it| it.sizes.as_ref());
        if size != cluster.shape.size_of(slot.role) && sizes.is_some_and(|it| !it.contains(&size)) {
            return Err(Rejection::Unprocessable(format!(
                "the host {} cannot be resized to {size}: order a new cluster",
                slot.name
            )));
        }
    }
    Ok(())
}
