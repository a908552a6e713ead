//! What is put into the cluster itself once its API answers. Objects, no templates: nothing that a user wrote can break out
//! of its place.

use serde_json::{Value, json};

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

/// A namespaced object's beginning; the rest is added to it.
pub(super) fn object(kind: [&str; 2], namespace: Option<&str>, name: &str, rest: Value) -> Value {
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

pub(super) const SERVICE_ACCOUNT: [&str; 2] = ["v1", "ServiceAccount"];
pub(super) const CONFIG_MAP: [&str; 2] = ["v1", "ConfigMap"];
pub(super) const SERVICE: [&str; 2] = ["v1", "Service"];
pub(super) const ROLE: [&str; 2] = ["rbac.authorization.k8s.io/v1", "Role"];
pub(super) const ROLE_BINDING: [&str; 2] = ["rbac.authorization.k8s.io/v1", "RoleBinding"];
pub(super) const CLUSTER_ROLE: [&str; 2] = ["rbac.authorization.k8s.io/v1", "ClusterRole"];
pub(super) const CLUSTER_ROLE_BINDING: [&str; 2] =
    ["rbac.authorization.k8s.io/v1", "ClusterRoleBinding"];

/// One rule of a role.
pub(super) fn rule(group: &str, resources: &[&str], verbs: &[&str]) -> Value {
    json!({"apiGroups": [group], "resources": resources, "verbs": verbs})
}

/// Gives a service account the role of the same scope.
pub(super) fn binding(kind: [&str; 2], namespace: &str, account: &str, role: &str) -> Value {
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

/// A ClusterRole for a `User` or `Group` of the same name, and its binding.
pub(super) fn cluster_rights(kind: &str, name: &str, rules: &[Value]) -> [Value; 2] {
    const RBAC: &str = "rbac.authorization.k8s.io";
    let binding = json!({
        "roleRef": {"apiGroup": RBAC, "kind": CLUSTER_ROLE[1], "name": name},
        "subjects": [{"apiGroup": RBAC, "kind": kind, "name": name}],
    });
    [
        object(CLUSTER_ROLE, None, name, json!({"rules": rules})),
        object(CLUSTER_ROLE_BINDING, None, name, binding),
    ]
}
