//! Nodes, and the pods, disruption budgets and volumes that a drain affects.

use std::collections::BTreeMap;

use agent::call::Call;
use config::cluster::Version;
use serde_json::Value;

use crate::model::kube::{self, Selection};
use crate::model::stack::numbers;

pub(super) const NODES: &str = "nodes";
pub(super) const PODS: &str = "pods";
pub(super) const BUDGETS: &str = "budgets";
pub(super) const CLAIMS: &str = "claims";
pub(super) const CLAIM_OBJECTS: &str = "claim-objects";

/// What `kubectl get nodes` shows as a node's role.
pub(crate) const LABEL: &str = "node-role.kubernetes.io/worker";

/// Marks a node whose pods we have sent elsewhere, so that whoever comes next takes it back.
pub(crate) const VACATED: &str = "gatehouse/vacated";

/// A node as Kubernetes sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Node {
    /// Whether it is ready, and labelled with its role.
    pub ready: bool,
    /// Whether it is ready, whatever its labels are.
    pub is_up: bool,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Whether we have sent its pods elsewhere and it was not taken back yet.
    pub vacated: bool,
    /// Whether it is closed to new pods, by us or somebody else.
    pub cordoned: bool,
    /// Its taints.
    pub taints: Vec<kube::Taint>,
    /// What its pods may request, by resource.
    pub allocatable: BTreeMap<String, String>,
    /// kubelet's version.
    pub version: Option<Version>,
}

/// What a master is asked about nodes and who keeps pods on them.
pub(super) fn questions() -> BTreeMap<String, Call> {
    [
        (NODES, kube::nodes().call()),
        (PODS, kube::pods_with_constraints().call()),
        (BUDGETS, kube::blocking_budgets().call()),
        (CLAIMS, volumes().call()),
        (CLAIM_OBJECTS, claim_uids().call()),
    ]
    .map(|(name, line)| (name.to_owned(), line))
    .into()
}

pub(super) fn volumes() -> Selection<Value> {
    kube::objects("persistentvolumes")
}

pub(super) fn claim_uids() -> Selection<kube::Summary> {
    kube::values("persistentvolumeclaims", &["metadata", "uid"])
}

pub(super) fn nodes(items: Vec<kube::Node>) -> BTreeMap<String, Node> {
    let node = |item: kube::Node| {
        let node = Node {
            ready: item.is_ready() && item.metadata.labels.contains_key(LABEL),
            is_up: item.is_ready(),
            labels: item.metadata.labels,
            vacated: item.metadata.annotations.contains_key(VACATED),
            cordoned: item.spec.unschedulable,
            taints: item.spec.taints,
            allocatable: item.status.allocatable,
            version: numbers(&item.status.node_info.kubelet_version),
        };
        (item.metadata.name, node)
    };
    // No kubelet has registered a Node without conditions.
    items
        .into_iter()
        .filter(|it| !it.status.conditions.is_empty())
        .map(node)
        .collect()
}
