//! Objects that are listed as one line each. The agent caps a command's output at 16 MiB, and a meshed pod takes 30 kB as JSON.

use std::net::IpAddr;

use serde_json::Value;

use super::Format;

/// A pod.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pod {
    pub namespace: String,
    pub name: String,
    /// Empty until it is scheduled.
    pub node: String,
    pub is_running: bool,
    /// Whether it has succeeded or failed.
    pub is_finished: bool,
    pub is_terminating: bool,
    pub finalizers: Vec<String>,
    /// Empty for a bare pod.
    pub controller_kind: String,
    pub controller_uid: String,
    pub is_host_network: bool,
    /// Including init containers.
    pub containers: Vec<String>,
    /// The first container's port with the name `http`.
    pub http_port: Option<u16>,
    pub empty_dirs: Vec<String>,
    /// The quantities of all containers, of the pod itself, and of its overhead.
    pub cpu_requests: Vec<String>,
    pub memory_requests: Vec<String>,
    pub address: Option<IpAddr>,
    pub is_ready: bool,
    pub is_unschedulable: bool,
    /// Why a container does not start: `ImagePullBackOff`.
    pub waiting_reason: Option<String>,
    /// The names of its PersistentVolumeClaims.
    pub claims: Vec<String>,
    /// Its node selector, the terms of its required node affinity, and its tolerations. Only [`CONSTRAINTS`] has them.
    pub selector: Value,
    pub terms: Value,
    pub tolerations: Value,
}

/// The JSONPaths of a column, and where its text goes.
type Column<T> = (&'static str, fn(&mut T, &str));

#[rustfmt::skip]
const POD: &[Column<Pod>] = &[
    ("$.metadata.namespace", |pod, it| pod.namespace = it.into()),
    ("$.metadata.name", |pod, it| pod.name = it.into()),
    ("$.spec.nodeName", |pod, it| pod.node = it.into()),
    ("$.spec.containers[*].resources.requests.cpu $.spec.initContainers[*].resources.requests.cpu \
      $.spec.resources.requests.cpu $.spec.overhead.cpu", |pod, it| pod.cpu_requests = words(it)),
    ("$.spec.containers[*].resources.requests.memory $.spec.initContainers[*].resources.requests.memory \
      $.spec.resources.requests.memory $.spec.overhead.memory", |pod, it| pod.memory_requests = words(it)),
    ("$.metadata.deletionTimestamp", |pod, it| pod.is_terminating = !it.is_empty()),
    ("$.metadata.finalizers[*]", |pod, it| pod.finalizers = words(it)),
    ("$.spec.hostNetwork", |pod, it| pod.is_host_network = it == "true"),
    ("$.spec.containers[*].name $.spec.initContainers[*].name", |pod, it| pod.containers = words(it)),
    (r#"$.spec.containers[0].ports[?(@.name=="http")].containerPort"#, |pod, it| pod.http_port = it.parse().ok()),
    ("$.spec.volumes[?(@.emptyDir)].name", |pod, it| pod.empty_dirs = words(it)),
    ("$.status.podIP", |pod, it| pod.address = it.parse().ok()),
    ("$.status.phase", |pod, it| (pod.is_running, pod.is_finished) = (it == "Running", matches!(it, "Succeeded" | "Failed"))),
    (r#"$.status.conditions[?(@.type=="Ready")].status"#, |pod, it| pod.is_ready = it == "True"),
    (r#"$.status.conditions[?(@.type=="PodScheduled")].reason"#, |pod, it| pod.is_unschedulable = it == "Unschedulable"),
    ("$.metadata.ownerReferences[?(@.controller==true)].kind", |pod, it| pod.controller_kind = it.into()),
    ("$.metadata.ownerReferences[?(@.controller==true)].uid", |pod, it| pod.controller_uid = it.into()),
    ("$.status.containerStatuses[*].state.waiting.reason", |pod, it| pod.waiting_reason = words(it).into_iter().next()),
    ("$.spec.volumes[*].persistentVolumeClaim.claimName", |pod, it| pod.claims = words(it)),
    ("$.spec.volumes[?(@.ephemeral)].name", |pod, it| pod.claims.extend(words(it).iter().map(|it| format!("{}-{it}", pod.name)))),
];

#[rustfmt::skip]
const CONSTRAINTS: &[Column<Pod>] = &[
    ("$.spec.nodeSelector", |pod, it| pod.selector = it.parse().unwrap_or_default()),
    ("$.spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms",
        |pod, it| pod.terms = it.parse().unwrap_or_default()),
    ("$.spec.tolerations", |pod, it| pod.tolerations = it.parse().unwrap_or_default()),
];

impl Pod {
    /// `shop/web-1`
    pub(crate) fn full_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// Its claims, as `NAMESPACE/NAME`.
    pub(crate) fn full_claims(&self) -> impl Iterator<Item = String> {
        self.claims
            .iter()
            .map(|it| format!("{}/{it}", self.namespace))
    }

    pub(super) fn format() -> Format<Self> {
        (paths(POD), |text| Some(parse(POD, text)))
    }

    pub(super) fn format_with_constraints() -> Format<Self> {
        (paths(&[POD, CONSTRAINTS].concat()), |text| {
            Some(parse(&[POD, CONSTRAINTS].concat(), text))
        })
    }
}

/// Any object, with at most one of its values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub is_terminating: bool,
    pub finalizers: Vec<String>,
    /// The value, on one line; empty if the object lacks it.
    pub value: String,
}

#[rustfmt::skip]
const SUMMARY: &[Column<Summary>] = &[
    ("$.kind", |row, it| row.kind = it.into()),
    ("$.metadata.namespace", |row, it| row.namespace = it.into()),
    ("$.metadata.name", |row, it| row.name = it.into()),
    ("$.metadata.deletionTimestamp", |row, it| row.is_terminating = !it.is_empty()),
    ("$.metadata.finalizers[*]", |row, it| row.finalizers = words(it)),
    ("", |row, it| row.value = it.into()),
];

impl Summary {
    /// Why it still exists, if it has been deleted.
    pub(crate) fn deletion_obstacle(&self) -> Option<String> {
        let Self { kind, name, .. } = self;
        // Kubernetes removes its own finalizers by itself.
        let is_passing = self
            .finalizers
            .iter()
            .all(|it| it.starts_with("kubernetes.io/"));
        self.is_terminating.then(|| match is_passing {
            true => format!("{kind} {name} is terminating"),
            false => format!(
                "{kind} {name} is held by the finalizer {}: if that lasts, repair its controller, or remove the finalizer with `kubectl edit`",
                self.finalizers.join(", ")
            ),
        })
    }

    pub(super) fn format(path: &[&str]) -> Format<Self> {
        let mut columns = paths(SUMMARY);
        if !path.is_empty() {
            columns[SUMMARY.len() - 1] = format!("$['{}']", path.join("']['"));
        }
        (columns, |text| Some(parse(SUMMARY, text)))
    }
}

/// How many pods of a Deployment, StatefulSet or DaemonSet are ready.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replicas {
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub wanted: u64,
    pub ready: u64,
}

#[rustfmt::skip]
const REPLICAS: &[Column<Replicas>] = &[
    ("$.kind", |row, it| row.kind = it.into()),
    ("$.metadata.namespace", |row, it| row.namespace = it.into()),
    ("$.metadata.name", |row, it| row.name = it.into()),
    ("$.spec.replicas $.status.desiredNumberScheduled", |row, it| row.wanted = it.parse().unwrap_or(0)),
    ("$.status.readyReplicas $.status.numberReady", |row, it| row.ready = it.parse().unwrap_or(0)),
];

pub(super) fn replicas() -> Format<Replicas> {
    (paths(REPLICAS), |text| Some(parse(REPLICAS, text)))
}

/// An event of the type Warning.
#[derive(Clone, Debug, Default)]
pub(crate) struct Warning {
    /// The namespace and the name of the object that it is about.
    pub namespace: String,
    pub name: String,
    /// Grows with each change of any event.
    pub order: u64,
    pub reason: String,
    pub message: String,
}

#[rustfmt::skip]
const WARNING: &[Column<Warning>] = &[
    ("$.involvedObject.namespace", |row, it| row.namespace = it.into()),
    ("$.involvedObject.name", |row, it| row.name = it.into()),
    ("$.metadata.resourceVersion", |row, it| row.order = it.parse().unwrap_or(0)),
    ("$.reason", |row, it| row.reason = it.into()),
    ("$.message", |row, it| row.message = it.into()),
];

pub(super) fn warnings() -> Format<Warning> {
    (paths(WARNING), |text| Some(parse(WARNING, text)))
}

pub(super) fn ready_services() -> Format<String> {
    let columns = [
        "$.metadata.namespace $.metadata.labels['kubernetes.io/service-name']",
        "$.endpoints[*].conditions.ready",
    ];
    (columns.map(str::to_owned).into(), |text| {
        Some(names_where(text, |ready| ready.contains("true")))
    })
}

pub(super) fn blocking_budgets() -> Format<String> {
    let columns = [
        "$.metadata.namespace $.metadata.name",
        "$.status.disruptionsAllowed $.status.expectedPods",
    ];
    (columns.map(str::to_owned).into(), |text| {
        Some(names_where(text, |it| it.starts_with("0 ") && it != "0 0"))
    })
}

fn paths<T>(columns: &[Column<T>]) -> Vec<String> {
    columns.iter().map(|column| column.0.to_owned()).collect()
}

fn parse<T: Default>(columns: &[Column<T>], text: &str) -> Vec<T> {
    let row = |line: &str| {
        let mut row = T::default();
        for ((_, store), cell) in columns.iter().zip(line.split('\t')) {
            store(&mut row, cell);
        }
        row
    };
    text.lines().map(row).collect()
}

fn names_where(text: &str, is_wanted: fn(&str) -> bool) -> Vec<String> {
    let rows = text.lines().filter_map(|it| it.split_once('\t'));
    rows.filter(|it| is_wanted(it.1))
        .map(|it| it.0.replace(' ', "/"))
        .collect()
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use crate::model::kube;

    #[test]
    fn only_services_with_a_ready_endpoint_and_budgets_that_protect_pods_are_listed() {
        assert_eq!(
            kube::ready_services()
                .parse("a up\tfalse true\na down\tfalse\n")
                .unwrap(),
            ["a/up"]
        );
        let budgets = "a full\t0 2\na unused\t0 0\na loose\t10 20\n";
        assert_eq!(kube::blocking_budgets().parse(budgets).unwrap(), ["a/full"]);
    }
}
