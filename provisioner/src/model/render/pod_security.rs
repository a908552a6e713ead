//! The default Pod Security level.

use config::cluster::pod_security::EXEMPT;
use serde_json::{Value, json};

/// `warn` makes kubectl report a Deployment whose pods will be rejected.
pub(super) fn admission(level: &str) -> Value {
    json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AdmissionConfiguration",
        "plugins": [{"name": "PodSecurity", "configuration": {
            "apiVersion": "pod-security.admission.config.k8s.io/v1",
            "kind": "PodSecurityConfiguration",
            "defaults": {"enforce": level, "warn": level},
            "exemptions": {"namespaces": EXEMPT},
        }}],
    })
}
