//! Kubernetes objects as types, and selections of them. Pure: [`Kube`](crate::host::site::Kube) makes the requests.
//!
//! The types have only the fields that the provisioner reads. Tenants control most of their text.

mod objects;
mod rows;

use agent::call::{Call, List};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

pub(crate) use self::objects::{
    Data, Event, Ingress, Lease, Node, Service, Taint, WebhookConfiguration, Workload,
};
pub(crate) use self::rows::{Pod, Replicas, Summary, Warning};

/// Some objects of one type. It covers all namespaces unless one is set.
pub(crate) struct Selection<T> {
    kinds: String,
    namespace: Option<String>,
    labels: Vec<String>,
    fields: Vec<String>,
    /// The [columns](List::columns), and the parser of the output.
    format: Format<T>,
}

type Format<T> = (Vec<String>, fn(&str) -> Option<Vec<T>>);

pub(crate) fn nodes() -> Selection<Node> {
    objects("nodes")
}

pub(crate) fn pods() -> Selection<Pod> {
    Selection::new("pods", Pod::format())
}

/// The same, with the nodes that each accepts.
pub(crate) fn pods_with_constraints() -> Selection<Pod> {
    Selection::new("pods", Pod::format_with_constraints())
}

pub(crate) fn deployments() -> Selection<Workload> {
    objects("deployments.apps")
}

pub(crate) fn services() -> Selection<Service> {
    objects("services")
}

pub(crate) fn ingresses() -> Selection<Ingress> {
    objects("ingresses.networking.k8s.io")
}

pub(crate) fn events() -> Selection<Event> {
    objects("events")
}

pub(crate) fn warnings() -> Selection<Warning> {
    Selection::new("events", rows::warnings()).field("type=Warning")
}

/// The Deployments, StatefulSets and DaemonSets.
pub(crate) fn replicas() -> Selection<Replicas> {
    Selection::new(
        "deployments.apps,statefulsets.apps,daemonsets.apps",
        rows::replicas(),
    )
}

/// Whole objects of these resources, each with its API group: `pods,deployments.apps`.
pub(crate) fn objects<T: DeserializeOwned>(kinds: &str) -> Selection<T> {
    #[derive(Deserialize)]
    struct List<T> {
        items: Vec<T>,
    }
    // serde's error is dropped because it may quote a secret.
    let parse = |text: &str| Some(serde_json::from_str::<List<T>>(text).ok()?.items);
    Selection::new(kinds, (Vec::new(), parse))
}

/// Only the names and the deletion state of objects.
pub(crate) fn names(kinds: &str) -> Selection<Summary> {
    Selection::new(kinds, Summary::format(&[]))
}

/// As [`names`], with the value at a path such as `["data", "tls.crt"]`.
pub(crate) fn values(kinds: &str, path: &[&str]) -> Selection<Summary> {
    Selection::new(kinds, Summary::format(path))
}

/// The cells of these [columns](List::columns), for each object.
pub(crate) fn table(kinds: &str, columns: Vec<String>) -> Selection<Vec<String>> {
    let parse = |text: &str| {
        let cells = |line: &str| line.split('\t').map(str::to_owned).collect();
        Some(text.lines().map(cells).collect())
    };
    Selection::new(kinds, (columns, parse))
}

/// The Services that have a ready endpoint, as `NAMESPACE/NAME`.
pub(crate) fn ready_services() -> Selection<String> {
    Selection::new("endpointslices.discovery.k8s.io", rows::ready_services())
}

/// The disruption budgets that allow no eviction now, as `NAMESPACE/NAME`.
pub(crate) fn blocking_budgets() -> Selection<String> {
    Selection::new("poddisruptionbudgets.policy", rows::blocking_budgets())
}

/// The URL path of a resource's collection.
pub(crate) fn path(resource: &str, namespace: Option<&str>) -> String {
    let scope = String::from_iter(namespace.map(|name| format!("/namespaces{}", segment(name))));
    match resource.split_once('.') {
        Some((plural, group)) => format!("/apis/{group}/v1{scope}/{plural}"),
        None => format!("/api/v1{scope}/{resource}"),
    }
}

/// A slash and a name, which may come from a tenant. No valid name has the characters that are replaced.
pub(crate) fn segment(name: &str) -> String {
    let is_invalid = |it: char| !it.is_ascii_alphanumeric() && !".-".contains(it);
    format!("/{}", name.replace(is_invalid, "_"))
}

/// Objects as the input of kubectl.
pub(crate) fn list_text(objects: &[Value]) -> String {
    json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string()
}

impl<T> Selection<T> {
    fn new(kinds: &str, format: Format<T>) -> Self {
        Self {
            kinds: kinds.to_owned(),
            namespace: None,
            labels: Vec::new(),
            fields: Vec::new(),
            format,
        }
    }

    pub(crate) fn namespace(mut self, namespace: &str) -> Self {
        self.namespace = Some(namespace.to_owned());
        self
    }

    /// The result is still a list, so a missing object is never confused with a failure.
    pub(crate) fn name(self, name: &str) -> Self {
        self.field(&format!("metadata.name={name}"))
    }

    /// Adds a label selector.
    pub(crate) fn label(mut self, selector: &str) -> Self {
        self.labels.push(selector.to_owned());
        self
    }

    /// Adds a field selector.
    pub(crate) fn field(mut self, selector: &str) -> Self {
        self.fields.push(selector.to_owned());
        self
    }

    pub(crate) fn kinds(&self) -> &str {
        &self.kinds
    }

    /// The arguments that follow kubectl's verb.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let scope = self
            .namespace
            .as_ref()
            .map_or("--all-namespaces".to_owned(), |it| {
                format!("--namespace={it}")
            });
        let mut arguments = vec![self.kinds.clone(), scope];
        for (flag, selectors) in [("selector", &self.labels), ("field-selector", &self.fields)] {
            if !selectors.is_empty() {
                arguments.push(format!("--{flag}={}", selectors.join(",")));
            }
        }
        arguments
    }

    /// The call that lists them on a master.
    pub(crate) fn call(&self) -> Call {
        let path = |resource| path(resource, self.namespace.as_deref());
        Call::List(List {
            paths: self.kinds.split(',').map(path).collect(),
            labels: self.labels.join(","),
            fields: self.fields.join(","),
            columns: self.format.0.clone(),
        })
    }

    /// Parses the output of that call.
    pub(crate) fn parse(&self, output: &str) -> Option<Vec<T>> {
        (self.format.1)(output)
    }
}

impl Selection<Pod> {
    pub(crate) fn on_node(self, node: &str) -> Self {
        self.field(&format!("spec.nodeName={node}"))
    }
}
