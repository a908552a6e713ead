//! NetworkPolicies that keep the add-ons working when a tenant denies all traffic in every namespace.

use serde_json::{Value, json};

use super::{Addon, Enabled, ingress, metrics_server};
use crate::model::render::manifest::{Manifest, object};
use crate::model::stack::{self, Stack};

pub(crate) const MANIFEST: &str = "NetworkPolicies of the add-ons";

pub(super) const ADDON: Addon = Addon {
    name: "network-policies",
    enabled: Enabled::When(|_, stack| stack.network_policy),
    components: &[],
    manifest: |it| Some(manifest(it.stack)),
};

/// Allows all traffic of the pods whose label `key` has one of the `values`.
pub(crate) fn allow_all(namespace: &str, key: &str, values: &[&str]) -> Value {
    let spec = json!({"spec": {
        "podSelector": {"matchExpressions": [{"key": key, "operator": "In", "values": values}]},
        "policyTypes": ["Ingress", "Egress"],
        "ingress": [{}],
        "egress": [{}],
    }});
    object(
        ["networking.k8s.io/v1", "NetworkPolicy"],
        Some(namespace),
        "gatehouse-add-ons",
        spec,
    )
}

fn manifest(stack: &Stack) -> Manifest {
    let mut objects = vec![allow_all(
        "kube-system",
        "k8s-app",
        &["kube-dns", metrics_server::NAME],
    )];
    if !stack.ingress.is_empty() {
        objects.push(object(["v1", "Namespace"], None, ingress::NAME, json!({})));
        objects.push(allow_all(
            ingress::NAME,
            ingress::LABEL,
            &stack::ingress::ALL.map(ingress::name),
        ));
    }
    Manifest {
        name: MANIFEST,
        objects,
    }
}
