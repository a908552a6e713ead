//! `networks`.

use serde_json::json;

use crate::cluster::{NetworkBackend, Networks, ProxyMode};
use crate::error::InvalidValue;
use crate::net::IpRange;
use crate::net::kinds::ip_range;
use crate::reader::kinds::{Boolean, Placed, choice, integer, placed};
use crate::reader::{Fields, Mapping};
use crate::roles::Role;
use crate::{pod_network, ports};

/// Every flannel node gets a /24 of the pod network. This leaves room for 15 hosts.
const WIDEST_POD_PREFIX: u8 = 20;

/// `networks:` with the places of its ranges.
pub(super) struct ReadNetworks {
    pods: Placed<IpRange>,
    services: Placed<IpRange>,
    backend: NetworkBackend,
    pub(super) vxlan_port: u16,
    wireguard: Option<bool>,
    pub(super) policies: Option<bool>,
    proxy: ProxyMode,
}

impl Mapping for ReadNetworks {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let pods = f.defaulted(
            "pods",
            "The pod CIDR. For IPv4 it must be /20 or wider, because every node gets a /24 of it.",
            placed(ip_range()),
            json!(pod_network::DEFAULT_RANGE),
        );
        let services = f.defaulted(
            "services",
            "The Service CIDR.",
            placed(ip_range()),
            json!("10.96.0.0/16"),
        );
        let backend = f.defaulted(
            "backend",
            "The flannel backend for pod traffic: VXLAN, or direct routes between hosts on one \
             network segment.",
            choice(&[
                ("vxlan", NetworkBackend::Vxlan),
                ("host-gw", NetworkBackend::HostGw),
            ]),
            json!("vxlan"),
        );
        let vxlan_port = f.defaulted(
            "vxlan_port",
            "The UDP port of VXLAN between hosts. Change it where the platform intercepts 8472, as VMware NSX does.",
            placed(integer(1024..=65_535)),
            json!(ports::FLANNEL_VXLAN),
        );
        if let Some(port) = &vxlan_port
            && (u16::try_from(port.value).is_ok_and(|it| ports::NODE_PORTS.contains(&it))
                || ports::of(Role::Single).any(|it| u64::from(it.port) == port.value))
        {
            let message = format!("port {} is reserved for Kubernetes", port.value);
            let reason = InvalidValue::new(message).help("use a free port, such as 8473");
            f.refuse_item(port, reason);
        }
        let wireguard = f.optional(
            "wireguard",
            "Encrypt all traffic between the nodes with WireGuard, on UDP 51872. Default: on, from when all hosts support it.",
            Boolean,
        );
        let policies = f.optional("policies", "Enforce NetworkPolicies. Default: on with a node guard, except in a cluster that already has NetworkPolicies and does not enforce them.", Boolean);
        let proxy = f.defaulted(
            "proxy",
            "The kube-proxy mode for Services and NodePorts. `nftables` requires Kubernetes 1.31 \
             or newer and serves NodePorts only on a node's own address.",
            choice(&[
                ("iptables", ProxyMode::Iptables),
                ("nftables", ProxyMode::Nftables),
            ]),
            json!("iptables"),
        );
        if let (Some(pods), Some(services)) = (&pods, &services)
            && pods.value.overlaps(&services.value)
        {
            let message = format!("{} overlaps the pod network {}", services.value, pods.value);
            f.refuse_item(services, InvalidValue::new(message));
        }
        if let Some(pods) = &pods
            && pods.value.base().is_ipv4()
            && pods.value.prefix() > WIDEST_POD_PREFIX
        {
            let message = format!("{} is too narrow: every node gets a /24 of it", pods.value);
            f.refuse_item(pods, InvalidValue::new(message).help("use a /20 or wider"));
        }
        if let Some(services) = &services
            && services.value.base().is_ipv4()
            && services.value.prefix() > 24
        {
            let message = format!("{} is too narrow for services", services.value);
            f.refuse_item(
                services,
                InvalidValue::new(message).help("use a /24 or wider"),
            );
        }
        Some(Self {
            pods: pods?,
            services: services?,
            backend: backend?,
            vxlan_port: u16::try_from(vxlan_port?.value).ok()?,
            wireguard: wireguard?,
            policies: policies?,
            proxy: proxy?,
        })
    }
}

impl From<ReadNetworks> for Networks {
    fn from(read: ReadNetworks) -> Self {
        Self {
            pods: read.pods.value,
            services: read.services.value,
            backend: read.backend,
            vxlan_port: read.vxlan_port,
            wireguard: read.wireguard,
            policies: read.policies,
            proxy: read.proxy,
        }
    }
}

/// A host or router within a pod or service network could not be told from a pod or service.
pub(super) fn refuse_addresses_inside(
    f: &mut Fields<'_>,
    networks: &ReadNetworks,
    outside: Vec<Placed<IpRange>>,
) {
    for item in outside {
        for (what, network) in [("pod", &networks.pods), ("service", &networks.services)] {
            if item.value.overlaps(&network.value) {
                let message = format!(
                    "{} overlaps the {what} network {}",
                    item.value, network.value
                );
                f.refuse_item(&item, InvalidValue::new(message));
            }
        }
    }
}

/// flanneld would not start on the hosts for which no subnet is left.
pub(super) fn refuse_too_many_hosts(f: &mut Fields<'_>, networks: &ReadNetworks, hosts: usize) {
    let pods = &networks.pods;
    let room = pod_network::max_hosts(&pods.value);
    if hosts > room && pods.value.prefix() <= WIDEST_POD_PREFIX {
        let message = format!(
            "{} has subnets for {room} hosts, and the cluster has {hosts}",
            pods.value
        );
        let help = "a new cluster needs a wider range; that of a running one cannot change";
        f.refuse_item(pods, InvalidValue::new(message).help(help));
    }
}
