//! kube-scheduler.

use agent::component::{Authority, Component, Probe, Shared};
use config::ports::SCHEDULER;

use super::unit::{self, CommandLine};
use super::{Context, authority, client, empty, item, kubeconfig, server, shared, unit_file};

pub(super) fn component(context: &Context<'_>) -> Component {
    const STEM: &str = "/etc/kubernetes/pki/scheduler";
    const KUBECONFIG: &str = "/etc/kubernetes/scheduler.conf";
    const USER: &str = "system:kube-scheduler";
    let ca = authority(Authority::Cluster);
    let command = CommandLine::new(context.stack, "kube-scheduler")
        .flag("kubeconfig", KUBECONFIG)
        .flag("authentication-kubeconfig", KUBECONFIG)
        .flag("authorization-kubeconfig", KUBECONFIG)
        .flag("secure-port", SCHEDULER)
        .flag("port", 0)
        .flag("tls-cert-file", format!("{STEM}.crt"))
        .flag("tls-private-key-file", format!("{STEM}.key"))
        .flag("client-ca-file", ca)
        .flag("profiling", false)
        .flag("leader-elect", super::elects_leaders(context));
    Component {
        files: vec![
            item("kube-scheduler"),
            shared(Shared::AuthorityCertificate(Authority::Cluster)),
            kubeconfig::file(KUBECONFIG, USER, STEM),
            unit_file(
                "kube-scheduler.service",
                unit::service(
                    "Kubernetes scheduler",
                    "kube-apiserver.service",
                    &command,
                    &[&[super::OUTLIVES_PODS], unit::CONFINED],
                ),
            ),
        ],
        certificates: vec![server(
            client(STEM, Authority::Cluster, USER, None),
            context.host,
        )],
        unit: Some("kube-scheduler.service"),
        ready: Some(Probe::Get {
            url: format!("https://127.0.0.1:{SCHEDULER}/healthz"),
            ca: Some(ca.to_owned()),
            identity: None,
        }),
        ..empty("kube-scheduler")
    }
}
