//! What is put into the cluster itself once its API answers. Objects, no templates: nothing that a user wrote can break out
//! of its place.

mod access;
mod dns;
pub mod ingress;
pub(super) mod volumes;

use std::collections::BTreeMap;

use config::cluster::ClusterSpec;
use serde_json::{Value, json};

use crate::stack::ingress::ALL;
use crate::stack::{self, Stack};

/// Selects the objects of all manifests.
pub const MANAGED: &str = "app.kubernetes.io/managed-by=gatehouse";

/// Objects that belong together, in the order in which they are applied.
#[derive(Clone, Debug, PartialEq)]
pub struct Manifest {
    /// What they are, for plans: `cluster DNS`.
    pub name: &'static str,
    /// The objects. Each can be applied again.
    pub objects: Vec<Value>,
}

impl Manifest {
    /// Whether it belongs to the ingress.
    #[must_use]
    pub fn is_ingress(&self) -> bool {
        let mut objects = self.objects.iter();
        objects.any(|it| it["metadata"]["namespace"] == ingress::NAME)
    }
}

/// Everything that is put into the cluster. `images` has the names of the bundle's images, by item: `images/dns.tar`.
#[must_use]
pub fn manifests(
    spec: &ClusterSpec,
    stack: &Stack,
    images: &BTreeMap<String, String>,
) -> Vec<Manifest> {
    let image = |item: &str| images.get(item).map_or("", String::as_str);
    let mut manifests = vec![
        access::manifest(),
        dns::manifest(spec, stack, image("images/dns.tar")),
    ];
    let controllers = &stack.ingress;
    for each in ALL.into_iter().filter(|it| controllers.contains(it)) {
        let image = image(stack::ingress::image(each));
        manifests.push(ingress::controller(each, spec, stack, image));
    }
    manifests.extend(controllers.first().map(|it| ingress::node_ports(*it)));
    manifests.extend(spec.volumes.map(|it| volumes::manifest(spec, it)));
    manifests
}

/// A namespaced object's beginning; the rest is added to it.
fn object(kind: [&str; 2], namespace: Option<&str>, name: &str, rest: Value) -> Value {
    let mut object = json!({
        "apiVersion": kind[0],
        "kind": kind[1],
        "metadata": {"name": name, "labels": {"app.kubernetes.io/managed-by": "gatehouse"}},
    });
    if let Some(namespace) = namespace {
        object["metadata"]["namespace"] = namespace.into();
    }
    if let (Value::Object(object), Value::Object(rest)) = (&mut object, rest) {
        object.extend(rest);
    }
    object
}

const SERVICE_ACCOUNT: [&str; 2] = ["v1", "ServiceAccount"];
const CONFIG_MAP: [&str; 2] = ["v1", "ConfigMap"];
const SERVICE: [&str; 2] = ["v1", "Service"];
const ROLE: [&str; 2] = ["rbac.authorization.k8s.io/v1", "Role"];
const ROLE_BINDING: [&str; 2] = ["rbac.authorization.k8s.io/v1", "RoleBinding"];
const CLUSTER_ROLE: [&str; 2] = ["rbac.authorization.k8s.io/v1", "ClusterRole"];
const CLUSTER_ROLE_BINDING: [&str; 2] = ["rbac.authorization.k8s.io/v1", "ClusterRoleBinding"];

/// One rule of a role.
fn rule(group: &str, resources: &[&str], verbs: &[&str]) -> Value {
    json!({"apiGroups": [group], "resources": resources, "verbs": verbs})
}

/// Gives a service account the role of the same scope.
fn binding(kind: [&str; 2], namespace: &str, account: &str, role: &str) -> Value {
    let (scope, role_kind) = if kind == ROLE_BINDING {
        (Some(namespace), ROLE[1])
    } else {
        (None, CLUSTER_ROLE[1])
    };
    let rest = json!({
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": role_kind, "name": role},
        "subjects": [{"kind": SERVICE_ACCOUNT[1], "name": account, "namespace": namespace}],
    });
    object(kind, scope, role, rest)
}
