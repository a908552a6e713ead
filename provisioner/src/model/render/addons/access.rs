//! Rights that Kubernetes does not give its own parts by default.

use serde_json::json;

use super::{Addon, Enabled};
use crate::model::render::api_server;
use crate::model::render::manifest::{CLUSTER_ROLE_BINDING, Manifest, object};

pub(super) const ADDON: Addon = Addon {
    name: "kubelet-access",
    enabled: Enabled::Always,
    components: &[],
    manifest: |_| Some(manifest()),
};

/// API servers may call kubelets: for logs, exec and port-forward.
fn manifest() -> Manifest {
    let rest = json!({
        "roleRef": {
            "apiGroup": "rbac.authorization.k8s.io",
            "kind": "ClusterRole",
            "name": "system:kubelet-api-admin",
        },
        "subjects": [{
            "apiGroup": "rbac.authorization.k8s.io",
            "kind": "User",
            "name": api_server::USER,
        }],
    });
    Manifest {
        name: "rights of the API servers at kubelets",
        objects: vec![object(
            CLUSTER_ROLE_BINDING,
            None,
            "gatehouse:api-server-to-kubelet",
            rest,
        )],
    }
}
