//! Keeps a `hostPort` or a Service from taking over the port of one of the host's own daemons.
//!
//! The kernel applies only the first DNAT of a connection, whether nftables or iptables-legacy asks for it. These chains run
//! before kube-proxy's and translate the destination to itself.

use std::collections::BTreeSet;

use config::guard::Protocol::{Tcp, Udp};
use config::ports;

use super::super::sets::port_set;
use super::super::{chain, goto, port_in, rule};
use super::{is, is_port, to};
use crate::policy::Policy;
use crate::policy::inbound::{DHCP_PORT, DHCPV6_PORT, Inbound};
use crate::ruleset::{Base, Chain, Family, Hook, Kind, Match, Set, Verdict};

/// After connection tracking (-200), and before the DNAT of iptables (-100) and of kube-proxy's nftables mode.
const PRIORITY: i32 = -150;

pub(super) fn set(policy: &Policy, inbound: &Inbound) -> Set {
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
    port_set("host_ports", &all)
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
    let base = |name, hook| {
        let base = Base {
            kind: Kind::Nat,
            hook,
            priority: PRIORITY,
        };
        chain(
            name,
            Some(base),
            vec![rule(name, [port_in("host_ports")], goto("host-port"))],
        )
    };
    [
        chain("pin", None, pin),
        chain("host-port", None, rules),
        base("prerouting-host-port", Hook::Prerouting),
        base("output-host-port", Hook::Output),
    ]
}
