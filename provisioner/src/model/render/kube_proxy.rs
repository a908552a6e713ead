//! kube-proxy, which makes Services and NodePorts out of rules of the kernel.

use agent::component::{Authority, Component, Probe, Shared, Trace};
use agent::layout;
use config::cluster::ProxyMode;
use config::ports::KUBE_PROXY;
use serde_json::json;

use super::unit::{self, CommandLine};
use super::{Context, client, empty, item, kubeconfig, shared, text, unit_file, yaml};

const CONFIG: &str = "/etc/kubernetes/kube-proxy.yaml";

/// Raises the size of the connection table to kube-proxy's own minimum. Up to 4 GiB the kernel's default is half of that.
const CONNTRACK: [&str; 2] = [
    "ExecStartPre=-/sbin/modprobe nf_conntrack",
    "ExecStartPre=-/bin/sh -c 'max=/proc/sys/net/netfilter/nf_conntrack_max; test $$(cat $$max) -ge 131072 || echo 131072 >$$max'",
];

pub(super) fn component(context: &Context<'_>) -> Component {
    const STEM: &str = "/etc/kubernetes/pki/kube-proxy";
    const KUBECONFIG: &str = "/etc/kubernetes/kube-proxy.conf";
    const USER: &str = "system:kube-proxy";
    let mode = match context.spec.networks.proxy {
        ProxyMode::Iptables => "iptables",
        ProxyMode::Nftables => "nftables",
    };
    let config = json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "clientConnection": {"kubeconfig": KUBECONFIG},
        "hostnameOverride": context.host.name,
        "mode": mode,
        "clusterCIDR": context.spec.networks.pods.to_string(),
        "healthzBindAddress": format!("0.0.0.0:{KUBE_PROXY}"),
        "metricsBindAddress": "127.0.0.1:10249",
        // It would fail where it may not set the table's size, as in a container. The unit raises that where it can.
        "conntrack": {"maxPerCore": 0, "min": 0},
    });
    let command = CommandLine::new(context.stack, "kube-proxy").flag("config", CONFIG);
    let mut component = Component {
        files: vec![
            item("kube-proxy"),
            shared(Shared::AuthorityCertificate(Authority::Cluster)),
            kubeconfig::file(KUBECONFIG, USER, STEM),
            text(CONFIG, yaml::document(&config)),
            unit_file(
                "kube-proxy.service",
                unit::service(
                    "Kubernetes' kube-proxy",
                    "",
                    &command,
                    &[
                        &[
                            // It writes the host's rules and sysctls.
                            "NoNewPrivileges=yes",
                            "ProtectHome=yes",
                            "PrivateTmp=yes",
                            "LockPersonality=yes",
                            "RestrictRealtime=yes",
                            "SystemCallArchitectures=native",
                        ],
                        &CONNTRACK,
                        &[super::OUTLIVES_PODS],
                        unit::PROGRAMS,
                    ],
                ),
            ),
        ],
        certificates: vec![client(STEM, Authority::Cluster, USER, None)],
        unit: Some("kube-proxy.service"),
        ready: Some(Probe::Get {
            url: format!("http://127.0.0.1:{KUBE_PROXY}/healthz"),
            ca: None,
            identity: None,
        }),
        leaves: vec![Trace::Chains("KUBE-".to_owned())],
        ..empty("kube-proxy")
    };
    if context.spec.networks.proxy == ProxyMode::Nftables {
        let clean = [layout::program("kube-proxy"), "--cleanup".to_owned()];
        component.leaves.push(Trace::Undo(clean.into()));
    }
    if context.stack.has_conntrack() {
        component.files.push(item("conntrack"));
    }
    component
}
