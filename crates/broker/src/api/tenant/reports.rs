//! Records, as their tenant sees them: without the platform's addresses, paths and errors. Pure.

use std::collections::BTreeMap;

use config::broker::PlansFile;
use config::net::HostName;
use config::plans::Size;
use serde_json::{Value, json};
use tenant_api::{self as wire, State};

use crate::api::catalog;
use crate::api::response::describe_in;
use crate::decisions::patches::{self, Schedule};
use crate::decisions::{applications, gate};
use crate::driver::{ReleaseFeatures, RestorePoint};
use crate::fleet::{self, Condition, notices};
use crate::model::clock::{Millis, rfc3339_seconds};
use crate::model::parameters::is_claim_or_volume;
use crate::model::record::{
    Binding, Chore, Cluster, Operation, OperationKind, OperationState, Phase, Slot, SlotState,
    Stage,
};
use crate::model::situation::Situation;

pub(super) fn plans(plans: &PlansFile, features: ReleaseFeatures) -> wire::Plans {
    let plan = |plan: &config::broker::ServicePlan| {
        let mut schemas =
            catalog::plan(plan, plans, features)["schemas"]["service_instance"].take();
        // An undelete has a route of its own.
        if let Value::Object(properties) = &mut schemas["create"]["parameters"]["properties"] {
            properties.retain(|name, _| name != "restore" && name != "backup");
        }
        wire::Plan {
            name: plan.name.clone(),
            description: plan.description.clone(),
            create_schema: schemas["create"]["parameters"].take(),
            update_schema: schemas["update"]["parameters"].take(),
        }
    };
    wire::Plans {
        kubernetes: plans.latest().kubernetes.to_string(),
        plans: plans.plans.iter().map(plan).collect(),
        sizes: Vec::from(Size::ALL.map(|it| wire::HostSize {
            name: it.to_string(),
            cpus: it.cpus(),
            memory_bytes: it.memory_bytes(),
        })),
    }
}

pub(super) fn summary(
    cluster: &Cluster,
    awaited: Option<Chore>,
    plans: &PlansFile,
    at: &Situation<'_>,
) -> wire::Summary {
    let (shape, latest, state) = (&cluster.shape, plans.latest(), state(cluster, at));
    let mut notices = notices::all(cluster, at);
    if state == State::Unhealthy && !cluster.is_healthy() {
        notices.push("the last health check found a problem on the platform's side: the broker repairs what it can; if this lasts, contact the operator".to_owned());
    }
    // The operator's reports have a line of their own for this.
    let health = cluster
        .health
        .as_ref()
        .filter(|_| cluster.phase == Phase::Running);
    notices.extend(health.and_then(|it| it.components.get("kubernetes")?.advisory.clone()));
    let is_behind = cluster.phase == Phase::Running && cluster.release.version < latest.version;
    let is_restorable = state == State::Deleted && !cluster.backups.is_empty();
    wire::Summary {
        name: cluster.instance_id.clone(),
        id: cluster.name.clone(),
        plan: plans
            .plan(&shape.plan_id)
            .map_or(&shape.plan_id, |it| &it.name)
            .clone(),
        state: state.into(),
        kubernetes: cluster.release.kubernetes.to_string(),
        upgrade: is_behind.then(|| latest.kubernetes.to_string()),
        workers: shape.workers.max(1),
        size: shape.size.to_string(),
        operation: operation(cluster, &cluster.operation, awaited),
        notices,
        restorable_until: gate::purge_at(cluster, at)
            .filter(|_| is_restorable)
            .map(rfc3339_seconds),
    }
}

/// How the host names of a cluster's API and applications end.
fn host_suffix(cluster: &Cluster) -> String {
    let zone = cluster
        .initial_settings
        .get("dns")
        .and_then(|it| it["zone"].as_str());
    format!("{}.{}", cluster.name, zone.unwrap_or_default())
}

pub(super) fn api_host(cluster: &Cluster) -> String {
    format!("api-{}", host_suffix(cluster))
}

/// The name under which health checks reach the cluster's ingress.
pub(super) fn probe_host(cluster: &Cluster) -> String {
    format!("0-apps-{}", host_suffix(cluster))
}

pub(super) fn api_url(cluster: &Cluster) -> String {
    format!("https://{}", api_host(cluster))
}

pub(super) fn cluster(
    cluster: &Cluster,
    awaited: Option<Chore>,
    plans: &PlansFile,
    at: &Situation<'_>,
) -> wire::Cluster {
    let health = cluster
        .health
        .as_ref()
        .filter(|_| cluster.phase == Phase::Running);
    let domain =
        |name: String| match health.and_then(|it| it.domains.iter().find(|it| it.name == name)) {
            Some(checked) => wire::Domain {
                name,
                problem: checked.problem.clone(),
                missing_records: checked.missing_records.clone(),
            },
            None => wire::Domain {
                name,
                problem: Some("it has not been checked yet".to_owned()),
                missing_records: Vec::new(),
            },
        };
    let node = |slot: &Slot| wire::Node {
        name: slot.name.clone(),
        role: slot.role.as_str().to_owned(),
        state: node_state(cluster, slot, at).to_owned(),
        usage: health.and_then(|it| Some(it.usage.get(&slot.name)?.resources)),
    };
    wire::Cluster {
        summary: summary(cluster, awaited, plans, at),
        api: api_url(cluster),
        apps: format!("*-apps-{}", host_suffix(cluster)),
        parameters: json!(cluster.shape.parameters)
            .as_object()
            .cloned()
            .unwrap_or_default(),
        checked: health.map(|it| rfc3339_seconds(it.checked)),
        nodes: cluster
            .slots
            .iter()
            .filter(|it| it.state != SlotState::Releasing)
            .map(node)
            .collect(),
        domains: domains(cluster).into_iter().map(domain).collect(),
        backups: cluster
            .backups
            .iter()
            .map(|it| rfc3339_seconds(it.taken))
            .collect(),
        history: cluster
            .history
            .iter()
            .map(|it| operation(cluster, it, awaited))
            .collect(),
        undelete_seconds: at.config.backups.undelete_within.as_secs(),
        applications: health
            .and_then(|it| it.applications.as_ref().map(applications::with_commands)),
        security_updates: security_updates(cluster, at),
        role: None,
    }
}

fn security_updates(cluster: &Cluster, at: &Situation<'_>) -> Option<wire::SecurityUpdates> {
    let config = &at.config.maintenance;
    Some(wire::SecurityUpdates {
        window: Schedule::of(cluster, config)?.window.to_string(),
        next: rfc3339_seconds(patches::next(cluster, config, at.now)?),
    })
}

/// The parameter `domains`, in lower case.
pub(super) fn domains(cluster: &Cluster) -> Vec<String> {
    let listed = cluster
        .shape
        .parameters
        .settings
        .0
        .get("domains")
        .and_then(Value::as_array);
    let names = listed
        .into_iter()
        .flatten()
        .filter_map(|it| HostName::parse(it.as_str()?).ok());
    names.map(|it| it.to_string()).collect()
}

pub(super) fn volumes(
    cluster: &Cluster,
    mut points: Vec<RestorePoint>,
    stale: bool,
) -> wire::Volumes {
    let mut all = BTreeMap::<String, wire::Volume>::new();
    for slot in &cluster.slots {
        // A long list ends with "and 3 more".
        for claim in cluster
            .claims_on(&slot.name)
            .iter()
            .filter(|it| is_claim_or_volume(it))
        {
            all.entry(claim.clone()).or_default().node = Some(slot.name.clone());
        }
    }
    points.sort_by(|a, b| b.details.time.cmp(&a.details.time));
    for RestorePoint { claim, details } in points {
        all.entry(claim).or_default().restore_points.push(details);
    }
    wire::Volumes {
        stale,
        volumes: all
            .into_iter()
            .map(|(claim, it)| wire::Volume { claim, ..it })
            .collect(),
    }
}

pub(super) fn credential(binding: &Binding, now: Millis) -> wire::Credential {
    let state = match (binding.operation.state, binding.operation.kind) {
        (OperationState::Failed, _) => "failed",
        (_, OperationKind::Unbind) => "revoking",
        (OperationState::InProgress, _) => "issuing",
        _ if binding.expires.is_some_and(|it| it <= now) => "expired",
        _ => "valid",
    };
    wire::Credential {
        name: binding.id.clone(),
        role: binding.access.role.clone(),
        namespace: binding.access.namespace.clone(),
        state: state.to_owned(),
        created_by: binding.created_by.clone(),
        downloaded_by: binding.downloaded_by.clone(),
        expires: binding.expires.map(rfc3339_seconds),
    }
}

fn state(cluster: &Cluster, at: &Situation<'_>) -> State {
    match cluster.phase {
        _ if cluster.operation.is_doing(OperationKind::Delete) => State::Deleting,
        Phase::Creating => State::Creating,
        Phase::Failed => State::Failed,
        Phase::Deleting => State::Deleting,
        Phase::Deleted => State::Deleted,
        Phase::Running if cluster.operation.is_in_progress() => State::Updating,
        Phase::Running => match fleet::condition(cluster, at) {
            Condition::Healthy => State::Healthy,
            Condition::Unhealthy => State::Unhealthy,
            Condition::Unchecked => State::Unchecked,
        },
    }
}

fn node_state(cluster: &Cluster, slot: &Slot, at: &Situation<'_>) -> &'static str {
    let is_known = cluster
        .health
        .as_ref()
        .is_some_and(|it| it.unknown_since.is_none())
        && fleet::condition(cluster, at) != Condition::Unchecked;
    if slot.state != SlotState::Active || cluster.phase == Phase::Deleting {
        "leaving"
    } else if slot.stage != Stage::Joined {
        "joining"
    } else if cluster.down_since(&slot.name).is_some() {
        "down"
    } else if is_known {
        "up"
    } else {
        "unknown"
    }
}

fn operation(cluster: &Cluster, operation: &Operation, awaited: Option<Chore>) -> wire::Operation {
    let plain_request = match operation.kind {
        OperationKind::Create => "Create the cluster",
        OperationKind::Delete => "Delete the cluster",
        _ => "Update the cluster",
    };
    let is_cancelled = operation.cancelled_by.is_some();
    let failure = operation.failure.as_ref().filter(|_| !is_cancelled);
    wire::Operation {
        id: operation.id.clone(),
        state: match operation.state {
            OperationState::InProgress => wire::OperationState::InProgress,
            OperationState::Succeeded => wire::OperationState::Succeeded,
            OperationState::Failed => wire::OperationState::Failed,
        }
        .into(),
        description: describe_in(cluster, operation, awaited),
        started: rfc3339_seconds(operation.started),
        request: Some(
            operation
                .request
                .as_deref()
                .unwrap_or(plain_request)
                .to_owned(),
        ),
        requested_by: operation.requested_by.clone(),
        failure: failure.map(|it| wire::OperationFailure {
            cause: it.for_tenant(),
            step: operation.failed_step.clone(),
            attempts: operation.failures,
            tenant_can_fix: it.is_tenants(),
        }),
        cancellable: operation.id == cluster.operation.id
            && cluster.has_cancellable_update()
            && !is_cancelled,
    }
}
