//! Nodes, and the pods, disruption budgets and volumes that a drain affects.

use std::collections::BTreeMap;

use config::cluster::Version;
use serde_json::Value;

use crate::render::admin::kubectl;
use crate::stack::numbers;

pub(super) const NODES: &str = "nodes";
pub(super) const PODS: &str = "pods";
pub(super) const BUDGETS: &str = "budgets";
pub(super) const CLAIMS: &str = "claims";

/// What `kubectl get nodes` shows as a node's role.
pub(crate) const LABEL: &str = "node-role.kubernetes.io/worker";

/// Marks a node whose pods we have sent elsewhere, so that whoever comes next takes it back.
pub(crate) const VACATED: &str = "gatehouse/vacated";

/// A line for each pod: node, name, phase, the kind of its controller, and its emptyDir volumes.
const POD_LINES: &str = r#"-o=jsonpath={range .items[*]}{.spec.nodeName} {.metadata.namespace}/{.metadata.name} {.status.phase} {.metadata.ownerReferences[?(@.controller==true)].kind} {.spec.volumes[?(@.emptyDir)].name}{"\n"}{end}"#;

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
    /// kubelet's version.
    pub version: Option<Version>,
}

/// A pod.
#[derive(Clone, Debug)]
pub(crate) struct Pod {
    /// Its node; empty until it is scheduled.
    pub node: String,
    /// `namespace/name`
    pub name: String,
    /// Whether it has succeeded or failed.
    pub is_finished: bool,
    /// The kind of its controller; empty for a bare pod.
    pub controller: String,
    /// The names of its emptyDir volumes.
    pub empty_dirs: Vec<String>,
}

/// What a master is asked about nodes and who keeps pods on them.
pub(super) fn questions() -> BTreeMap<String, Vec<String>> {
    const BUDGET_LINES: &str = r#"jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.name} {.status.disruptionsAllowed} {.status.expectedPods}{"\n"}{end}"#;
    let timeout = "--request-timeout=5s";
    let budgets = ["get", "poddisruptionbudgets", "--all-namespaces"];
    [
        (NODES, kubectl(&["get", "nodes", "-o", "json", timeout])),
        (
            PODS,
            kubectl(&["get", "pods", "--all-namespaces", POD_LINES, timeout]),
        ),
        (
            BUDGETS,
            kubectl(&[&budgets[..], &["-o", BUDGET_LINES, timeout]].concat()),
        ),
        (
            CLAIMS,
            kubectl(&["get", "persistentvolumes", "-o", "json", timeout]),
        ),
    ]
    .map(|(name, line)| (name.to_owned(), line))
    .into()
}

pub(super) fn nodes(items: &[Value]) -> BTreeMap<String, Node> {
    let node = |item: &Value| {
        let conditions = item["status"]["conditions"].as_array()?;
        let ready = conditions
            .iter()
            .any(|it| it["type"] == "Ready" && it["status"] == "True");
        let labelled = item["metadata"]["labels"][LABEL].is_string();
        let name = item["metadata"]["name"].as_str()?;
        let node = Node {
            ready: ready && labelled,
            is_up: ready,
            labels: serde_json::from_value(item["metadata"]["labels"].clone()).unwrap_or_default(),
            vacated: item["metadata"]["annotations"][VACATED].is_string(),
            cordoned: item["spec"]["unschedulable"] == true,
            version: item["status"]["nodeInfo"]["kubeletVersion"]
                .as_str()
                .and_then(numbers),
        };
        Some((name.to_owned(), node))
    };
    items.iter().filter_map(node).collect()
}

pub(crate) fn pods(output: &str) -> Vec<Pod> {
    let pod = |line: &str| {
        let mut words = line.split(' ').map(str::to_owned);
        Some(Pod {
            node: words.next()?,
            name: words.next()?,
            is_finished: matches!(&*words.next()?, "Succeeded" | "Failed"),
            controller: words.next()?,
            empty_dirs: words.filter(|it| !it.is_empty()).collect(),
        })
    };
    output.lines().filter_map(pod).collect()
}

pub(super) fn blocking_budgets(output: &str) -> Vec<String> {
    let blocking = |line: &str| {
        let mut words = line.split(' ');
        let (name, allowed, pods) = (words.next()?, words.next()?, words.next()?);
        (allowed == "0" && pods != "0").then(|| name.to_owned())
    };
    output.lines().filter_map(blocking).collect()
}
