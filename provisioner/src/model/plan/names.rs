//! Display names of components and manifests.
//!
//! Their own names cannot change: they are values in `plan --json`, file names on hosts, or keys of a ConfigMap.

/// The name that users see.
#[must_use]
pub(crate) fn standard(name: &str) -> &str {
    match name {
        "authorities" => "pki",
        "masters" => "API load balancer",
        "masters-etcd" => "etcd load balancer",
        "note of its size" => "size record",
        "rights of the API servers at kubelets" => "RBAC for API server access to kubelets",
        other => other,
    }
}
