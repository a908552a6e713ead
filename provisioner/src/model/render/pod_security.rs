//! The default Pod Security level, and how the API servers enforce it.

pub(crate) mod baseline;

use config::cluster::ClusterSpec;
use config::cluster::pod_security::{self, BASELINE, EXEMPT, PRIVILEGED};
use serde_json::{Value, json};

use super::addons::admission::WITH_POLICIES;
use crate::model::stack::Stack;

/// The API server's admission configuration.
pub(crate) const ADMISSION: &str = "/etc/kubernetes/admission.json";
/// The label with a namespace's own level.
pub(crate) const LABEL: &str = "pod-security.kubernetes.io/enforce";

/// The level of namespaces that set none. `None` if it is `privileged`.
pub(crate) fn level(spec: &ClusterSpec, stack: &Stack) -> Option<&'static str> {
    let level = pod_security::level(spec.pod_security, stack.kubernetes);
    let is_chosen = spec.pod_security.is_some() || stack.release.is_current();
    (is_chosen && level != PRIVILEGED).then_some(level)
}

/// Whether the API servers get their configuration only at their next restart, because that ends every watch and `kubectl exec`.
fn is_deferred(spec: &ClusterSpec, stack: &Stack) -> bool {
    stack.keeps_api_servers
        && spec.pod_security.is_none()
        && stack.kubernetes.minor >= WITH_POLICIES
}

/// Whether an admission policy enforces the level in place of Pod Security admission. That has no exception for Linkerd's init container.
pub(crate) fn has_policy(spec: &ClusterSpec, stack: &Stack) -> bool {
    level(spec, stack) == Some(BASELINE) && (stack.linkerd || is_deferred(spec, stack))
}

/// The content of [`ADMISSION`]. `warn` makes kubectl report a Deployment whose pods will be rejected.
pub(super) fn admission(spec: &ClusterSpec, stack: &Stack) -> Option<Value> {
    let level = level(spec, stack).filter(|_| !is_deferred(spec, stack))?;
    let enforced = if has_policy(spec, stack) {
        PRIVILEGED
    } else {
        level
    };
    Some(json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AdmissionConfiguration",
        "plugins": [{"name": "PodSecurity", "configuration": {
            "apiVersion": "pod-security.admission.config.k8s.io/v1",
            "kind": "PodSecurityConfiguration",
            "defaults": {"enforce": enforced, "warn": level},
            "exemptions": {"namespaces": EXEMPT},
        }}],
    }))
}
