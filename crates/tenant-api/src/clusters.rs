//! Plans and clusters.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{Extensible, Parameters};

/// The catalog.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Plans {
    /// The Kubernetes version of new clusters.
    pub kubernetes: String,
    /// The first is the default.
    pub plans: Vec<Plan>,
    /// What the values of the parameter `size` mean.
    pub sizes: Vec<HostSize>,
}

/// What a host of one size has at least.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct HostSize {
    /// The size's name.
    pub name: String,
    /// The number of CPUs.
    pub cpus: u32,
    /// The size of the memory.
    pub memory_bytes: u64,
}

/// What can be ordered.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Plan {
    /// Its name.
    pub name: String,
    /// The operator's description.
    pub description: String,
    /// The JSON Schema of an order's parameters.
    #[schema(value_type = Object)]
    pub create_schema: serde_json::Value,
    /// The JSON Schema of an update's parameters.
    #[schema(value_type = Object)]
    pub update_schema: serde_json::Value,
}

/// Orders a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Order {
    /// A plan's name. Default: the first plan.
    pub plan: Option<String>,
    /// See the plan's `create_schema`.
    #[schema(value_type = Object)]
    pub parameters: Parameters,
}

/// Changes a cluster. What it does not name stays.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Update {
    /// Another plan of the same topology.
    pub plan: Option<String>,
    /// See the plan's `update_schema`.
    #[schema(value_type = Object)]
    pub parameters: Parameters,
    /// Whether to upgrade to the catalog's release.
    pub upgrade: bool,
}

/// Brings a deleted cluster back.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Undelete {
    /// The time of a backup, or the start of it. Default: the newest.
    pub backup: Option<String>,
    /// A new name. Default: its current one.
    pub name: Option<String>,
    /// Another plan of the same topology. Default: its own.
    pub plan: Option<String>,
}

/// An account's clusters.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Clusters {
    /// By name, including deleted ones that can be restored.
    pub clusters: Vec<Summary>,
    /// The tenant's quota.
    pub quota: Usage,
    /// What counts against it.
    pub used: Usage,
}

/// Numbers of clusters and hosts.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Usage {
    /// Clusters.
    pub clusters: usize,
    /// Their masters and workers.
    pub hosts: usize,
}

/// A cluster in a list.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Summary {
    /// The tenant's name for it: the instance ID of the Open Service Broker API.
    pub name: String,
    /// The broker's name for it, which is in its host names.
    pub id: String,
    /// Its plan's name.
    pub plan: String,
    /// How it is.
    #[schema(value_type = State)]
    pub state: Extensible<State>,
    /// Its Kubernetes version.
    pub kubernetes: String,
    /// The Kubernetes version of a newer release, if there is one.
    pub upgrade: Option<String>,
    /// The number of hosts that run pods.
    pub workers: usize,
    /// Their size.
    pub size: String,
    /// The latest operation.
    pub operation: Operation,
    /// What the tenant must know or fix, each with its remedy.
    pub notices: Vec<String>,
    /// For a deleted cluster: until when it can be restored.
    pub restorable_until: Option<String>,
}

/// How a cluster is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// It is being created or restored.
    Creating,
    /// It is being changed.
    Updating,
    /// The last check found no problem.
    Healthy,
    /// The last check found a problem.
    Unhealthy,
    /// There is no recent check.
    Unchecked,
    /// It could not be created.
    Failed,
    /// It is being deleted.
    Deleting,
    /// Only its backups are left.
    Deleted,
}

/// A request, from its acceptance to its result.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Operation {
    /// Its ID.
    pub id: String,
    /// How far it is.
    #[schema(value_type = OperationState)]
    pub state: Extensible<OperationState>,
    /// What is happening, or the result.
    pub description: String,
    /// When it was accepted.
    pub started: String,
    /// What was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// Who asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_by: Option<String>,
    /// Why its last attempt failed, unless it has succeeded since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<OperationFailure>,
    /// Whether it can be cancelled now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancellable: bool,
}

/// Why an attempt at an operation failed.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct OperationFailure {
    /// The cause.
    pub cause: String,
    /// What the operation was doing.
    pub step: Option<String>,
    /// How many attempts have failed.
    pub attempts: u32,
    /// Whether the cause is in the tenant's own objects or request. Otherwise it is on the platform's side.
    pub tenant_can_fix: bool,
}

/// How far an operation is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum OperationState {
    /// Queued, running, or waiting for a retry.
    #[serde(rename = "in progress")]
    InProgress,
    /// Done.
    #[serde(rename = "succeeded")]
    Succeeded,
    /// Given up.
    #[serde(rename = "failed")]
    Failed,
}

/// Everything about a cluster.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Cluster {
    /// What a list has.
    #[serde(flatten)]
    pub summary: Summary,
    /// The URL of its Kubernetes API.
    pub api: String,
    /// The pattern of its applications' host names.
    pub apps: String,
    /// The tenant's choices.
    #[schema(value_type = Object)]
    pub parameters: Parameters,
    /// When its health was last checked.
    pub checked: Option<String>,
    /// Its masters and workers.
    pub nodes: Vec<Node>,
    /// The tenant's own host names.
    pub domains: Vec<Domain>,
    /// The times of the backups that an undelete can use, newest first.
    pub backups: Vec<String>,
    /// The operations before the latest, newest first.
    pub history: Vec<Operation>,
    /// For how many seconds a delete can be undone.
    pub undelete_seconds: u64,
    /// What runs in it, unless the last health check could not read that.
    pub applications: Option<crate::Applications>,
    /// When its hosts are patched, unless that is declined or it is not running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_updates: Option<SecurityUpdates>,
    /// The user's role for this cluster. A member gets no parameters, nodes, domains, backups, history, notices or applications.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<crate::Role>)]
    pub role: Option<Extensible<crate::Role>>,
}

/// The schedule on which a cluster's hosts get security updates, and reboot one at a time if those need it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SecurityUpdates {
    /// The window in UTC, such as `Sat 02:00-06:00`.
    pub window: String,
    /// The earliest start of the next updates.
    pub next: String,
}

/// A host of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// `master`, `worker` or `single`.
    pub role: String,
    /// `joining`, `up`, `down`, `unknown` or `leaving`.
    pub state: String,
    /// Its load, if the last health check has reached it.
    pub usage: Option<crate::ResourceUsage>,
}

/// One of the tenant's own host names.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Domain {
    /// The name.
    pub name: String,
    /// Why it is not served yet.
    pub problem: Option<String>,
    /// The DNS records that the tenant has yet to create.
    pub missing_records: Vec<DnsRecord>,
}

/// A DNS record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DnsRecord {
    /// Its name.
    pub name: String,
    /// `TXT` or `CNAME`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Its value.
    pub value: String,
}

/// A cluster's volumes.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Volumes {
    /// By claim, including deleted claims that have restore points.
    pub volumes: Vec<Volume>,
    /// Whether the last check is older than 30 seconds, so that a new claim may be missing. A new check is then due.
    pub stale: bool,
}

/// A claim's volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Volume {
    /// `NAMESPACE/NAME`
    pub claim: String,
    /// The node on which the last check found it.
    pub node: Option<String>,
    /// Newest first.
    pub restore_points: Vec<crate::RestorePoint>,
}
