//! The rights of the masters' [controller](agent::load_balancer) for LoadBalancer Services.

use agent::load_balancer::USER;

use super::{Addon, Enabled};
use crate::model::render::manifest::{Manifest, cluster_rights, rule};

pub(super) const ADDON: Addon = Addon {
    name: "load-balancer-rights",
    enabled: Enabled::When(|_, stack| stack.load_balancers),
    components: &[],
    manifest: |_| Some(manifest()),
};

fn manifest() -> Manifest {
    let rules = [
        rule("", &["nodes", "services"], &["list", "watch"]),
        rule("", &["services", "services/status"], &["patch"]),
        rule("", &["events"], &["create", "patch"]),
    ];
    Manifest {
        name: "rights of the load balancer controller",
        objects: cluster_rights("User", USER, &rules).into(),
    }
}
