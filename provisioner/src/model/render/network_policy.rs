//! The daemon that enforces NetworkPolicies on a worker.

use agent::component::{Authority, Component, Shared, Trace};
use serde_json::{Value, json};

use super::unit::{self, CommandLine};
use super::{Context, client, empty, item, kubeconfig, nodeguard, shared, unit_file};

pub(crate) const NAME: &str = "network-policy";
pub(crate) const UNIT: &str = "nodeguard-pods.service";
const USER: &str = "gatehouse:network-policy";
const STEM: &str = "/etc/kubernetes/pki/network-policy";
const KUBECONFIG: &str = "/etc/kubernetes/network-policy.conf";

pub(super) fn component(context: &Context<'_>) -> Component {
    let command = CommandLine::new(context.stack, "nodeguard")
        .word(NAME)
        .word("run")
        .flag("node", &context.host.name)
        .flag("kubeconfig", KUBECONFIG);
    let own = [
        "Type=notify",
        "CapabilityBoundingSet=CAP_NET_ADMIN",
        "RuntimeDirectory=nodeguard-pods",
        "RuntimeDirectoryMode=0700",
        "RuntimeDirectoryPreserve=yes",
        "MemoryMax=1G",
        // New pods wait for it, however busy the worker is.
        "Nice=-5",
        super::OUTLIVES_PODS,
    ];
    let service = unit::service(
        "NetworkPolicies of this worker's pods",
        "nftables.service",
        &command,
        &[unit::CONFINED, &own],
    );
    Component {
        files: vec![
            item("nodeguard"),
            shared(Shared::AuthorityCertificate(Authority::Cluster)),
            kubeconfig::file(KUBECONFIG, USER, STEM),
            unit_file(
                UNIT,
                service.replace("\nAfter=", "\nBefore=kubelet.service\nAfter="),
            ),
        ],
        certificates: vec![client(STEM, Authority::Cluster, USER, None)],
        unit: Some(UNIT),
        ready: Some(unit::active(UNIT)),
        leaves: vec![Trace::Undo(nodeguard::command(&[NAME, "teardown"]))],
        ..empty(NAME)
    }
}

/// The unit is disabled last, so that an interrupted removal is planned again.
pub(crate) fn removal() -> Component {
    let systemctl = |verb| ["systemctl", verb, UNIT].map(str::to_owned).into();
    Component {
        commands: vec![
            systemctl("stop"),
            nodeguard::command(&[NAME, "teardown"]),
            systemctl("disable"),
        ],
        ..empty(NAME)
    }
}

/// Its rights, as ABAC rules.
pub(super) fn rights() -> [Value; 3] {
    [("", "namespaces"), ("", "pods"), ("networking.k8s.io", "networkpolicies")]
        .map(|(group, resource)| json!({"user": USER, "readonly": true, "namespace": "*", "apiGroup": group, "resource": resource}))
}
