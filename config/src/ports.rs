//! The port table of the node guard: the one place where these eleven ports stand.

use crate::guard::Role;

/// A port that only the cluster's own nodes and the routers may reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IsolatedPort {
    /// The port; the guard isolates it for TCP, UDP and SCTP.
    pub port: u16,
    /// Short name for rules, counters and reports.
    pub name: &'static str,
    /// What listens there.
    pub listener: &'static str,
}

/// etcd, its clients.
pub const ETCD_CLIENT: u16 = 2379;
/// etcd, its other members.
pub const ETCD_PEER: u16 = 2380;
/// kube-apiserver: where `api-*` names lead.
pub const API_SERVER: u16 = 8443;
/// kube-controller-manager.
pub const CONTROLLERS: u16 = 10257;
/// kube-scheduler.
pub const SCHEDULER: u16 = 10259;
/// kubelet.
pub const KUBELET: u16 = 10250;
/// kube-proxy's health.
pub const KUBE_PROXY: u16 = 10256;
/// The ports that Kubernetes assigns to Services of type NodePort.
pub const NODE_PORTS: std::ops::RangeInclusive<u16> = 30_000..=32_767;
/// The ingress' NodePort for plain HTTP.
pub const INGRESS_HTTP: u16 = 31380;
/// The ingress' NodePort for HTTPS.
pub const INGRESS_HTTPS: u16 = 31390;
/// flannel's VXLAN (UDP). Unauthenticated, so isolated where flannel is the network; not one of
/// the eleven.
pub const FLANNEL_VXLAN: u16 = 8472;
/// WireGuard between a cluster's nodes (UDP).
pub const WIREGUARD: u16 = 51820;
/// Where masters read a worker's volumes for scheduled backups, by mutual TLS.
pub const VOLUME_EXPORT: u16 = 10270;
/// On a master's loopback: the relay from which its API server gets the OIDC provider's keys.
pub const OIDC_RELAY: u16 = 10271;
/// Where routers reach a worker's LoadBalancer Services, by mutual TLS.
pub const TCP_RELAY: u16 = 10272;
/// Where masters store the second copy of their scheduled backups, by mutual TLS.
pub const BACKUP_COPY: u16 = 10273;
/// Where masters renew a worker's certificates, by mutual TLS.
pub const CERTIFICATE_RENEWAL: u16 = 10274;

/// The port of an SSH server, unless `ssh.port` or the host reports another.
pub const SSH: u16 = 22;
/// The name server of an edge host, for UDP and TCP.
pub const DNS: u16 = 53;
/// The route registry's API on a platform's hosts.
pub const REGISTRY: u16 = 8444;
/// The broker's API on a platform's hosts.
pub const BROKER: u16 = 8445;
/// The port at which a platform's brokers copy backups from each other.
pub const BROKER_REPLICATION: u16 = 8446;
/// The router's admin page, on the loopback address of a platform's hosts.
pub const ROUTER_ADMIN: u16 = 9180;
/// The broker's fleet page, on the loopback address of a platform's hosts.
pub const BROKER_ADMIN: u16 = 9445;

/// The isolated ports that routers connect to.
pub const ROUTED: [u16; 3] = [API_SERVER, INGRESS_HTTP, INGRESS_HTTPS];

/// Ports of a master.
pub const MASTER: [IsolatedPort; 7] = [
    entry(ETCD_CLIENT, "etcd-client", "etcd, clients"),
    entry(ETCD_PEER, "etcd-peer", "etcd, peers"),
    entry(API_SERVER, "apiserver", "kube-apiserver"),
    // Gone since Kubernetes 1.23, and still shut: nothing else may take their place.
    entry(
        10251,
        "scheduler-http",
        "kube-scheduler, plain HTTP before 1.23",
    ),
    entry(
        10252,
        "controllers-http",
        "kube-controller-manager, plain HTTP before 1.23",
    ),
    entry(CONTROLLERS, "controllers", "kube-controller-manager"),
    entry(SCHEDULER, "scheduler", "kube-scheduler"),
];

/// Ports of a worker.
pub const WORKER: [IsolatedPort; 4] = [
    entry(KUBELET, "kubelet", "kubelet"),
    entry(KUBE_PROXY, "kube-proxy", "kube-proxy, health"),
    entry(INGRESS_HTTP, "ingress-http", "ingress NodePort, plain HTTP"),
    entry(INGRESS_HTTPS, "ingress-https", "ingress NodePort, HTTPS"),
];

/// The isolated ports of an edge host: those of etcd.
pub const EDGE: [IsolatedPort; 2] = [MASTER[0], MASTER[1]];

/// The ports of a role, masters' before workers'.
pub fn of(role: impl Into<Role>) -> impl Iterator<Item = &'static IsolatedPort> {
    let role = role.into();
    let masters = if role.is_master() { &MASTER[..] } else { &[] };
    let workers = if role.is_worker() { &WORKER[..] } else { &[] };
    let edge = if role == Role::Edge { &EDGE[..] } else { &[] };
    masters.iter().chain(workers).chain(edge)
}

const fn entry(port: u16, name: &'static str, listener: &'static str) -> IsolatedPort {
    IsolatedPort {
        port,
        name,
        listener,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(role: Role) -> Vec<u16> {
        of(role).map(|entry| entry.port).collect()
    }

    #[test]
    fn the_published_table() {
        assert_eq!(
            numbers(Role::Master),
            [2379, 2380, 8443, 10251, 10252, 10257, 10259]
        );
        assert_eq!(numbers(Role::Worker), [10250, 10256, 31380, 31390]);
    }

    #[test]
    fn a_single_node_has_all_eleven_once() {
        let mut all = numbers(Role::Single);
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 11);
    }
}
