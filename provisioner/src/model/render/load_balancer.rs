//! LoadBalancer Services: a master's [controller](agent::load_balancer) and a worker's [relay](agent::tcp_relay).

use agent::component::{Authority, Certificate, Component, Shared};
use agent::load_balancer::{CONFIG, KUBECONFIG, Settings, UNIT, USER};
use agent::tcp_relay;
use serde_json::json;

use super::unit::{self, CommandLine};
use super::{Context, client, empty, item, kubeconfig, live, registrar, shared, text, unit_file};

pub(super) fn controller(context: &Context<'_>) -> Component {
    const NAME: &str = "load-balancer";
    const IDENTITY: &str = "/etc/kubernetes/pki/load-balancer";
    let (spec, registry) = (context.spec, context.spec.registry.as_ref());
    let zone = registrar::apps_pattern(spec);
    let settings = Settings {
        tenant: spec.name.clone(),
        registries: registry.map(|it| it.addresses.clone()).unwrap_or_default(),
        ca: registry
            .and_then(|it| it.ca.as_ref())
            .map(|_| registrar::REGISTRY_CA.into()),
        hostname: zone.replace('*', "tcp"),
        zone,
    };
    let command = CommandLine::new(context.stack, context.stack.agent()).word(NAME);
    let unit = unit::service(
        "Controller for LoadBalancer Services",
        "kube-apiserver.service",
        &command,
        &[unit::CONFINED],
    );
    Component {
        files: vec![
            item(context.stack.agent()),
            shared(Shared::AuthorityCertificate(Authority::Cluster)),
            kubeconfig::file(KUBECONFIG, USER, IDENTITY),
            text(CONFIG, format!("{:#}\n", json!(settings))),
            unit_file(UNIT, unit),
        ],
        certificates: vec![client(IDENTITY, Authority::Cluster, USER, None)],
        unit: Some(UNIT),
        ready: Some(unit::active(UNIT)),
        ..empty(NAME)
    }
}

pub(super) fn relay(context: &Context<'_>) -> Component {
    const NAME: &str = "tcp-relay";
    let command = CommandLine::new(context.stack, context.stack.agent())
        .word(NAME)
        .flag("address", context.host.address);
    let own = ["LimitNOFILE=131072", super::OUTLIVES_PODS];
    let unit = unit::service(
        "Relay from the routers to LoadBalancer Services",
        "",
        &command,
        &[&own, unit::CONFINED],
    );
    let name = format!("*{}", tcp_relay::DOMAIN);
    Component {
        files: vec![
            item(context.stack.agent()),
            live(tcp_relay::ROUTER_CA, &context.stack.mutual_tls.router_ca),
            unit_file(tcp_relay::UNIT, unit),
        ],
        certificates: vec![Certificate {
            names: vec![name.clone()],
            server: true,
            // The API server would accept a client certificate from this CA as a user.
            client: false,
            ..client(tcp_relay::IDENTITY, Authority::Cluster, &name, None)
        }],
        unit: Some(tcp_relay::UNIT),
        ready: Some(unit::active(tcp_relay::UNIT)),
        interrupts: Some("connections to LoadBalancer Services through this worker"),
        ..empty(NAME)
    }
}
