//! The reference verdict of default deny. A packet that passes here is still checked for isolated ports.

use config::guard::{Expose, IpProtocol, Protocol};

use super::{Packet, Pass, Reason, Verdict};
use crate::policy::Policy;
use crate::policy::inbound::{
    DHCP_PORT, DHCPV6_PORT, DISCOVERY_TYPES, DNS_PORT, ICMP_TIME_EXCEEDED, ICMP_UNREACHABLE,
    ICMPV6_UNREACHABLE, Inbound, Link, link_local, protocol_for, within,
};

/// Judges a packet as it arrives, before DNAT.
pub(super) fn arrival(policy: &Policy, inbound: &Inbound, packet: &Packet) -> Verdict {
    let Packet {
        source,
        destination,
        way,
        ..
    } = *packet;
    if way.link == Link::Internal {
        return Verdict::Pass(Pass::InternalDevice);
    }
    let transport = packet.protocol.transport();
    // Of TCP, only the packet that opens a connection is looked up. The daemon closes the connections that are open.
    let is_tcp_reply = way.is_answer && transport == Some(Protocol::Tcp);
    if !is_tcp_reply && transport.is_some_and(|it| policy.denies(source, it, packet.port)) {
        return Verdict::Drop(Reason::DenyList);
    }
    let node = policy.node_at(source);
    let is_on_path = super::is_on_path(policy, packet);
    let bypasses_tunnel = inbound.required_tunnel().is_some_and(|tunnel| {
        let is_tunnelled =
            way.link == Link::Tunnel || way.is_here && packet.is_to(Protocol::Udp, tunnel.port);
        within(&policy.pods, source) || node.is_some() && !(is_tunnelled && is_on_path)
    });
    if !bypasses_tunnel {
        if let Some(name) = node.filter(|_| is_on_path) {
            return Verdict::Pass(Pass::Node(name.clone()));
        }
        if way.is_from_routed_pod && is_on_path {
            return Verdict::Pass(Pass::RoutedPod);
        }
        if way.is_answer {
            return Verdict::Pass(Pass::Answer);
        }
    }
    if way.is_related && packet.protocol.is_icmp() {
        return Verdict::Pass(Pass::IcmpError);
    }
    if within(&policy.pods, destination) || within(&inbound.services, destination) {
        return Verdict::Drop(Reason::ClusterRange);
    }
    if (way.is_here || way.is_to_group) && is_network_control(packet) {
        return Verdict::Pass(Pass::NetworkControl);
    }
    // Path MTU discovery of untracked traffic. The kernel checks the quoted packet against its sockets.
    if way.is_here && is_unreachable(packet) {
        return Verdict::Pass(Pass::IcmpError);
    }
    let admits = |entry: &Expose| {
        let is_destination = match entry.to.is_empty() {
            true => way.is_here || way.is_to_group && transport.is_none(),
            false => within(&entry.to, destination),
        };
        is_destination
            && protocol_for(entry, source) == packet.protocol
            && transport.is_none_or(|it| entry.covers(it, packet.port))
            && within(&entry.from, source)
    };
    if let Some(entry) = inbound.openings().into_iter().find(admits) {
        return Verdict::Pass(Pass::Exposed(
            entry.name.unwrap_or_else(|| "expose".to_owned()),
        ));
    }
    if bypasses_tunnel {
        return Verdict::Drop(Reason::Plaintext);
    }
    if way.is_here {
        if let Some(router) = super::router(policy, packet) {
            return Verdict::Pass(router);
        }
        if transport.is_some_and(|it| policy.isolates_here(it, packet.port)) {
            return Verdict::Drop(node.map_or(Reason::Stranger, |_| Reason::Spoofed));
        }
    } else if !way.is_to_group
        && (within(&policy.gateway_for, source) || within(&policy.gateway_for, destination))
    {
        return Verdict::Pass(Pass::Gateway);
    }
    unless_auditing(inbound, Reason::Unlisted)
}

/// Judges a forwarded packet by its final destination; `None` if that is open. The source is
/// ignored, because a pod that goes through another node's NodePort has its own node's address.
pub(super) fn egress(policy: &Policy, inbound: &Inbound, packet: &Packet) -> Option<Verdict> {
    let to = |ranges: &[_]| within(ranges, packet.destination);
    let is_dns = packet.is_to(Protocol::Udp, DNS_PORT) || packet.is_to(Protocol::Tcp, DNS_PORT);
    let is_exempt = packet.way.is_answer
        || policy.node_at(packet.destination).is_some()
        || to(&policy.pods)
        || to(&inbound.services)
        || to(&inbound.allow)
        || is_dns && to(&inbound.name_servers)
        || is_discovery(packet);
    if is_exempt {
        None
    } else if to(&inbound.deny) {
        Some(Verdict::Drop(Reason::Egress))
    } else {
        to(&link_local()).then(|| unless_auditing(inbound, Reason::Egress))
    }
}

fn unless_auditing(inbound: &Inbound, reason: Reason) -> Verdict {
    match inbound.enforces() {
        true => Verdict::Drop(reason),
        false => Verdict::Pass(Pass::Audited(reason)),
    }
}

fn is_network_control(packet: &Packet) -> bool {
    if packet.destination.is_ipv4() {
        packet.protocol == IpProtocol::IGMP || packet.is_to(Protocol::Udp, DHCP_PORT)
    } else {
        is_discovery(packet)
            || packet.is_to(Protocol::Udp, DHCPV6_PORT) && within(&link_local(), packet.destination)
    }
}

fn is_unreachable(packet: &Packet) -> bool {
    if packet.destination.is_ipv4() {
        packet.protocol == IpProtocol::ICMP
            && [ICMP_UNREACHABLE, ICMP_TIME_EXCEEDED]
                .map(u16::from)
                .contains(&packet.port)
    } else {
        packet.protocol == IpProtocol::ICMPV6
            && ICMPV6_UNREACHABLE.map(u16::from).contains(&packet.port)
    }
}

fn is_discovery(packet: &Packet) -> bool {
    packet.destination.is_ipv6()
        && packet.protocol == IpProtocol::ICMPV6
        && DISCOVERY_TYPES.map(u16::from).contains(&packet.port)
}
