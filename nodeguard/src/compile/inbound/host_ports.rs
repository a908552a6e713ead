//! Keeps a `hostPort` or a Service from taking over the port of one of the host's own daemons.
//!
//! The kernel applies only the first DNAT of a connection, whether nftables or iptables-legacy asks for it. These chains run
//! before kube-proxy's and translate the destination to itself.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use config::guard::Protocol::{self, Tcp, Udp};
use config::ports;

use super::super::sets::port_set;
use super::super::{chain, goto, port_in, rule};
use super::{is, is_port, to};
use crate::policy::Policy;
use crate::policy::inbound::{DHCP_PORT, DHCPV6_PORT, Inbound};
use crate::ruleset::{Base, Chain, Family, Hook, Kind, Match, Set, Verdict};

/// After connection tracking (-200), and before the DNAT of iptables (-100) and of kube-proxy's nftables mode.
const PRIORITY: i32 = -150;

/// What a worker uses on the masters. On the worker itself, pods may claim these ports.
const MASTER_PORTS: [(Protocol, u16); 2] = [(Tcp, ports::ETCD_CLIENT), (Tcp, ports::API_SERVER)];

pub(super) fn set(policy: &Policy, inbound: &Inbound) -> Set {
    port_set("host_ports", &host_ports(policy, inbound))
}

pub(super) fn master_set() -> Set {
    port_set("control_plane_ports", &MASTER_PORTS.into())
}

/// Tells whether a destination is a node's, and a new connection to it would be protected from DNAT.
pub fn pinned(policy: &Policy, inbound: &Inbound) -> impl Fn(Protocol, SocketAddr) -> bool {
    let host_ports = host_ports(policy, inbound);
    move |protocol, to| {
        let port = (protocol, to.port());
        let is_remote = || policy.own_addresses().all(|it| it != to.ip());
        policy.role.is_worker()
            && (host_ports.contains(&port) || MASTER_PORTS.contains(&port) && is_remote())
            && policy.node_at(to.ip()).is_some()
    }
}

fn host_ports(policy: &Policy, inbound: &Inbound) -> BTreeSet<(Protocol, u16)> {
    let kubernetes = ports::of(policy.role).map(|it| it.port);
    let kubernetes =
        kubernetes.filter(|it| ![ports::INGRESS_HTTP, ports::INGRESS_HTTPS].contains(it));
    let tcp = inbound
        .access
        .ssh
        .ports
        .iter()
        .chain(&inbound.metrics_ports);
    let mut all = BTreeSet::from_iter(tcp.copied().chain(kubernetes).map(|it| (Tcp, it)));
    all.extend([DHCP_PORT, DHCPV6_PORT, ports::FLANNEL_VXLAN].map(|it| (Udp, it)));
    all.extend(inbound.tunnel.as_ref().map(|it| (Udp, it.port)));
    all
}

pub(super) fn chains() -> [Chain; 4] {
    let pin = vec![
        rule("pin-v4", [], Verdict::Pin(Family::V4)),
        rule("pin-v6", [], Verdict::Pin(Family::V6)),
    ];
    // With IPVS, Service addresses are local.
    let mut rules = Vec::from(to(
        ["host-port-cluster-v4", "host-port-cluster-v6"],
        ["cluster4", "cluster6"],
        Verdict::Accept,
    ));
    // The sending node translates `externalIPs` too.
    rules.extend(to(
        ["host-port-node-v4", "host-port-node-v6"],
        ["nodes4", "nodes6"],
        goto("pin"),
    ));
    rules.extend([
        rule("host-port-here", [Match::DestinationIsLocal], goto("pin")),
        rule(
            "host-port-broadcast",
            [is(Udp), is_port(DHCP_PORT), Match::DestinationIsNotForeign],
            goto("pin"),
        ),
    ]);
    let base = |name, to_master, hook| {
        let base = Base {
            kind: Kind::Nat,
            hook,
            priority: PRIORITY,
        };
        chain(
            name,
            Some(base),
            vec![
                rule(name, [port_in("host_ports")], goto("host-port")),
                rule(
                    to_master,
                    [port_in("control_plane_ports"), Match::DestinationIsForeign],
                    goto("host-port"),
                ),
            ],
        )
    };
    [
        chain("pin", None, pin),
        chain("host-port", None, rules),
        base(
            "prerouting-host-port",
            "prerouting-master-port",
            Hook::Prerouting,
        ),
        base("output-host-port", "output-master-port", Hook::Output),
    ]
}
