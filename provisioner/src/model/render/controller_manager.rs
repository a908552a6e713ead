//! kube-controller-manager.

use agent::component::{Authority, Component, Probe, Shared};
use agent::layout;
use config::ports::CONTROLLERS;

use super::unit::{self, CommandLine};
use super::{Context, authority, client, empty, item, kubeconfig, server, shared, unit_file};

pub(super) fn component(context: &Context<'_>) -> Component {
    const STEM: &str = "/etc/kubernetes/pki/controller-manager";
    const KUBECONFIG: &str = "/etc/kubernetes/controller-manager.conf";
    const USER: &str = "system:kube-controller-manager";
    // It takes a file of one certificate only, and while an authority is replaced there are two.
    const SIGNER: &str = "/run/kube-controller-manager/signer.crt";
    let ca = authority(Authority::Cluster);
    let first = format!("ExecStartPre=/bin/sed -n \"1,/^-----END/w {SIGNER}\" {ca}");
    let command = CommandLine::new(context.stack, "kube-controller-manager")
        .flag("kubeconfig", KUBECONFIG)
        .flag("authentication-kubeconfig", KUBECONFIG)
        .flag("authorization-kubeconfig", KUBECONFIG)
        .flag("secure-port", CONTROLLERS)
        .flag("port", 0)
        .flag("tls-cert-file", format!("{STEM}.crt"))
        .flag("tls-private-key-file", format!("{STEM}.key"))
        .flag("client-ca-file", ca)
        .flag("profiling", false)
        .flag("leader-elect", super::elects_leaders(context))
        .flag("use-service-account-credentials", true)
        // flannel leases them.
        .flag("allocate-node-cidrs", false)
        .flag("root-ca-file", ca)
        .flag(
            "service-account-private-key-file",
            layout::shared(Shared::ServiceAccountKey),
        )
        .flag("cluster-signing-cert-file", SIGNER)
        .flag(
            "cluster-signing-key-file",
            layout::shared(Shared::AuthorityKey(Authority::Cluster)),
        );
    Component {
        files: vec![
            item("kube-controller-manager"),
            shared(Shared::AuthorityCertificate(Authority::Cluster)),
            shared(Shared::AuthorityKey(Authority::Cluster)),
            shared(Shared::ServiceAccountKey),
            kubeconfig::file(KUBECONFIG, USER, STEM),
            unit_file(
                "kube-controller-manager.service",
                unit::service(
                    "Kubernetes controllers",
                    "kube-apiserver.service",
                    &command,
                    &[
                        unit::CONFINED,
                        &[
                            "RuntimeDirectory=kube-controller-manager",
                            &first,
                            super::OUTLIVES_PODS,
                        ],
                    ],
                ),
            ),
        ],
        certificates: vec![server(
            client(STEM, Authority::Cluster, USER, None),
            context.host,
        )],
        unit: Some("kube-controller-manager.service"),
        ready: Some(Probe::Get {
            url: format!("https://127.0.0.1:{CONTROLLERS}/healthz"),
            ca: Some(ca.to_owned()),
            identity: None,
        }),
        ..empty("kube-controller-manager")
    }
}
