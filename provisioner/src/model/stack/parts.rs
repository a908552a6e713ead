//! Each part of a cluster, once.

use config::cluster::{ClusterSpec, Ingress, Runtime};
use config::ports;
use config::roles::Role;

use super::mutual_tls;

/// A part of a cluster, as each host of its role has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// Its component's name.
    pub name: &'static str,
    /// Which hosts have it.
    pub hosts: Hosts,
    /// The runtime that it belongs to; both when absent.
    pub runtime: Option<Runtime>,
    /// What it needs of the bundle.
    pub items: &'static [&'static str],
    /// Ports of [`config::ports`] that it listens on.
    pub ports: &'static [u16],
}

/// Which hosts have a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hosts {
    /// Every one.
    All,
    /// Those that run the control plane.
    Masters,
    /// Those that run pods.
    Workers,
    /// Those that run pods and no control plane.
    WorkersAlone,
}

impl Part {
    /// Whether hosts of this role have it.
    #[must_use]
    pub fn belongs(&self, spec: &ClusterSpec, runtime: Runtime, role: Role) -> bool {
        let wanted = match self.name {
            "nodeguard" => spec.components.nodeguard,
            "backup" => spec.backup.is_some(),
            "oidc-relay" => spec.has_token_issuer(),
            "volumes" => spec.volumes.is_some(),
            "ingress-certificate" => mutual_tls::announces_ingress(spec),
            // On a worker it has nothing to announce but the ingress.
            "registrar" => {
                spec.components.registrar
                    && spec.registry.is_some()
                    && (role.is_master() || spec.components.ingress != Ingress::Off)
            }
            _ => true,
        };
        let here = match self.hosts {
            Hosts::All => true,
            Hosts::Masters => role.is_master(),
            Hosts::Workers => role.is_worker(),
            Hosts::WorkersAlone => role == Role::Worker,
        };
        wanted && here && self.runtime.is_none_or(|only| only == runtime)
    }
}

const fn part(name: &'static str, hosts: Hosts, items: &'static [&'static str]) -> Part {
    Part {
        name,
        hosts,
        runtime: None,
        items,
        ports: &[],
    }
}

/// Every part other than those of add-ons, in the order in which a host starts them.
pub const TABLE: [Part; 28] = [
    part("nodeguard", Hosts::All, &["nodeguard"]),
    Part {
        ports: &[ports::ETCD_CLIENT, ports::ETCD_PEER],
        ..part("etcd", Hosts::Masters, &["etcd", "etcdctl", "etcdutl"])
    },
    part("egress-proxy", Hosts::Masters, &[agent::binary::NAME]),
    part("oidc-relay", Hosts::Masters, &[agent::binary::NAME]),
    Part {
        ports: &[ports::API_SERVER],
        ..part("kube-apiserver", Hosts::Masters, &["kube-apiserver"])
    },
    part("admin", Hosts::Masters, &["kubectl"]),
    Part {
        ports: &[ports::CONTROLLERS],
        ..part(
            "kube-controller-manager",
            Hosts::Masters,
            &["kube-controller-manager"],
        )
    },
    Part {
        ports: &[ports::SCHEDULER],
        ..part("kube-scheduler", Hosts::Masters, &["kube-scheduler"])
    },
    part("ingress-guard", Hosts::Masters, &[agent::binary::NAME]),
    part("backup", Hosts::Masters, &["provisioner"]),
    part("masters", Hosts::WorkersAlone, &[agent::binary::NAME]),
    part("masters-etcd", Hosts::WorkersAlone, &[agent::binary::NAME]),
    part("pod-addresses", Hosts::Workers, &[agent::binary::NAME]),
    part("flannel", Hosts::All, &["flanneld"]),
    Part {
        runtime: Some(Runtime::Containerd),
        ..part(
            "containerd",
            Hosts::Workers,
            &["containerd", "containerd-shim-runc-v2", "ctr", "runc"],
        )
    },
    Part {
        runtime: Some(Runtime::Docker),
        ..part(
            "docker",
            Hosts::Workers,
            &[
                "dockerd",
                "docker",
                "docker-proxy",
                "containerd",
                "containerd-shim-runc-v2",
                "ctr",
                "runc",
            ],
        )
    },
    part("images", Hosts::Workers, &["images/pause.tar"]),
    part("volumes", Hosts::Workers, &[]),
    part("network-policy", Hosts::Workers, &["nodeguard"]),
    Part {
        ports: &[ports::KUBELET],
        ..part(
            "kubelet",
            Hosts::Workers,
            &[
                "kubelet",
                "cni/bridge",
                "cni/host-local",
                "cni/loopback",
                "cni/portmap",
            ],
        )
    },
    Part {
        // The NodePorts of the ingress are its doing, too.
        ports: &[ports::KUBE_PROXY, ports::INGRESS_HTTP, ports::INGRESS_HTTPS],
        ..part("kube-proxy", Hosts::Workers, &["kube-proxy", "conntrack"])
    },
    part("storage", Hosts::Workers, &[agent::binary::NAME]),
    part("ingress-certificate", Hosts::Workers, &[]),
    part("tcp-relay", Hosts::Workers, &[agent::binary::NAME]),
    part("load-balancer", Hosts::Masters, &[agent::binary::NAME]),
    part("registrar", Hosts::All, &["router"]),
    part("renewal", Hosts::Masters, &[agent::binary::NAME]),
    part(
        "renewal-server",
        Hosts::WorkersAlone,
        &[agent::binary::NAME],
    ),
];
