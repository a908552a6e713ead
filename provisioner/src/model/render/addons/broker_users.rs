//! The roles of an account's administrators and viewers, who log in with the broker's tokens.

use config::cluster::broker_login::{ADMINS, PREFIX, VIEWERS};
use serde_json::json;

use super::{Addon, Enabled};
use crate::model::render::manifest::{CLUSTER_ROLE_BINDING, Manifest, object};

const RBAC: &str = "rbac.authorization.k8s.io";

pub(super) const ADDON: Addon = Addon {
    name: "broker-users",
    enabled: Enabled::When(|spec, _| spec.broker_login.is_some()),
    components: &[],
    manifest: |_| Some(manifest()),
};

fn manifest() -> Manifest {
    let binding = |(group, role)| {
        let group = format!("{PREFIX}{group}");
        let rest = json!({
            "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": role},
            "subjects": [{"apiGroup": RBAC, "kind": "Group", "name": group}],
        });
        object(CLUSTER_ROLE_BINDING, None, &group, rest)
    };
    Manifest {
        name: "RBAC for broker users",
        objects: [(ADMINS, "cluster-admin"), (VIEWERS, "view")]
            .map(binding)
            .into(),
    }
}
