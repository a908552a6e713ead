//! The [proxy](agent::egress) for an API server's outgoing connections, and the setting that sends them there.

use agent::component::Component;
use agent::egress::{CONFIG, Filter, SOCKET, UNIT};
use config::net::IpRange;
use serde_json::{Value, json};

use super::unit::{self, CommandLine};
use super::{Context, empty, item, live, unit_file};

const NAME: &str = "egress-proxy";

/// `controlplane` covers webhooks that have a URL, and `cluster` everything that has a Service, a pod or a node.
pub(super) fn selector() -> Value {
    let connection =
        json!({"proxyProtocol": "HTTPConnect", "transport": {"uds": {"udsName": SOCKET}}});
    json!({
        "apiVersion": "apiserver.k8s.io/v1beta1",
        "kind": "EgressSelectorConfiguration",
        "egressSelections": (["controlplane", "cluster"].map(|name| json!({"name": name, "connection": connection}))),
    })
}

pub(super) fn proxy(context: &Context<'_>) -> Component {
    let spec = context.spec;
    let workers = spec.workers.iter().map(|it| IpRange::single(it.address));
    let filter = Filter {
        cluster: workers.chain([spec.networks.pods]).collect(),
        masters: spec.masters.iter().map(|it| it.address).collect(),
        deny: spec.firewall.pods.closed(),
        allow: spec.firewall.pods.allow.clone(),
    };
    let command = CommandLine::new(context.stack, context.stack.agent()).word(NAME);
    let own = [
        "Type=notify",
        "DynamicUser=yes",
        "RuntimeDirectory=gatehouse-egress",
        "LimitNOFILE=131072",
        super::OUTLIVES_PODS,
    ];
    let unit = unit::service(
        "Filter for the API server's outgoing connections",
        "",
        &command,
        &[&own, unit::CONFINED],
    );
    Component {
        files: vec![
            item(context.stack.agent()),
            live(CONFIG, format!("{:#}\n", json!(filter))),
            unit_file(UNIT, unit),
        ],
        unit: Some(UNIT),
        ready: Some(unit::active(UNIT)),
        interrupts: Some("`kubectl exec` and `kubectl logs` through this API server"),
        ..empty(NAME)
    }
}
