//! The reference verdict: what has to become of a packet, said without nftables and without BPF.
//!
//! `nodeguard explain` shows it, the isolation matrix expects it, and the property tests hold both
//! planes against it.

mod inbound;

use std::fmt;
use std::net::IpAddr;

use config::guard::{IpProtocol, Protocol};
use config::net::IpRange;
use serde::{Deserialize, Serialize};

use crate::policy::inbound::{Link, within};
use crate::policy::{Owner, Policy};

/// What the decision is made from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// Who claims to have sent it.
    pub source: IpAddr,
    /// Whom it is for.
    pub destination: IpAddr,
    /// Its protocol above IP.
    pub protocol: IpProtocol,
    /// Its destination port or ICMP type; ignored for other protocols.
    pub port: u16,
    /// How it came and where it goes, which the addresses do not say.
    pub way: Way,
}

impl Packet {
    fn is_to(&self, protocol: Protocol, port: u16) -> bool {
        (self.protocol, self.port) == (protocol.into(), port)
    }
}

/// What only the node that a packet is on knows about it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Way {
    /// It came in by the loopback device: the node talks to itself.
    pub by_loopback: bool,
    /// Its destination is an address of this node, be it in a file or not.
    pub is_here: bool,
    /// An answer could leave by the device that it came by.
    pub reverse_path: bool,
    /// It answers a connection that was opened from here.
    pub is_answer: bool,
    /// A bridge of this node carries it from one port to another.
    pub is_bridged: bool,
    /// The kind of device that it arrived on.
    pub link: Link,
    /// Its destination is a broadcast or multicast address.
    pub is_to_group: bool,
    /// Its source is an address of this node.
    pub is_from_here: bool,
    /// Its source is in a pod subnet whose next hop is a node, as with flannel's host-gw backend.
    pub is_from_routed_pod: bool,
    /// Connection tracking relates it to an accepted connection, as it does an ICMP error.
    pub is_related: bool,
}

/// What becomes of a packet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case", tag = "verdict", content = "because")]
pub enum Verdict {
    /// The guard lets it through.
    Pass(Pass),
    /// The guard drops it.
    Drop(Reason),
}

/// Why a packet passes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pass {
    /// The node talks to itself.
    Loopback,
    /// The port is isolated nowhere.
    NotIsolated,
    /// The port is isolated, but the destination does not have it: another role's, or no node of
    /// this cluster.
    NotIsolatedThere,
    /// It answers a connection that was opened from here, be it by the node or by a pod.
    Answer,
    /// From a node of the cluster.
    Node(String),
    /// From a router.
    Router(String),
    /// From a pod of the cluster, to a port that pods may reach.
    AllowedPod(IpRange),
    /// It did not arrive on an uplink.
    InternalDevice,
    /// From a pod of another node, without encapsulation.
    RoutedPod,
    /// An ICMP error about an accepted connection, or possibly about an untracked one.
    IcmpError,
    /// Neighbour discovery, multicast group management or DHCP.
    NetworkControl,
    /// SSH, the metrics page or an `expose` entry, by name.
    Exposed(String),
    /// Routed from or to a range in `gateway_for`.
    Gateway,
    /// Only because of audit mode.
    Audited(Reason),
}

/// Why a packet is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// Its source is neither a node of the cluster nor a router.
    Stranger,
    /// Its source is a pod of the cluster, and pods may not reach the port.
    Pod,
    /// It comes by a way on which a peer's address proves nothing, and not from a pod: forwarded, or
    /// with a destination that was changed here, or to an address of this node that is in no file.
    /// Peers send straight to the address that the files name.
    Relayed,
    /// Its source is let in, but does not send by this way: somebody borrowed the address.
    Spoofed,
    /// It came from outside for 127.0.0.0/8.
    Loopback,
    /// It arrived on an uplink, and no rule allows it.
    Unlisted,
    /// It is from outside the cluster, for a pod or Service address.
    ClusterRange,
    /// It has the address of a node or pod, and bypassed the required tunnel.
    Plaintext,
    /// It is forwarded to a destination that is closed to pods.
    #[serde(rename = "pod-egress")]
    Egress,
    /// It is for a public port, from a source on the deny list.
    DenyList,
}

impl Reason {
    /// Every one.
    pub const ALL: [Self; 10] = [
        Self::Stranger,
        Self::Pod,
        Self::Relayed,
        Self::Spoofed,
        Self::Loopback,
        Self::Unlisted,
        Self::ClusterRange,
        Self::Plaintext,
        Self::Egress,
        Self::DenyList,
    ];

    /// Its name in metrics and logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stranger => "stranger",
            Self::Pod => "pod",
            Self::Relayed => "relayed",
            Self::Spoofed => "spoofed",
            Self::Loopback => "loopback",
            Self::Unlisted => "unlisted",
            Self::ClusterRange => "cluster-range",
            Self::Plaintext => "plaintext",
            Self::Egress => "pod-egress",
            Self::DenyList => "deny-list",
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Where a node asks: first when a packet arrives, then once more with the destination that it
/// has in the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// As it arrives, before anybody changes its destination.
    Arrival,
    /// It is for this node, as it was from the beginning.
    Delivery,
    /// It is for this node since its destination was changed here (kube-proxy's DNAT).
    ChangedDelivery,
    /// This node passes it on to another.
    Forwarding,
    /// This node passes it on to another since its destination was changed here.
    ChangedForwarding,
}

/// Judges a packet at one stage.
#[must_use]
pub fn judge(policy: &Policy, packet: &Packet, stage: Stage) -> Verdict {
    if packet.way.by_loopback {
        return Verdict::Pass(Pass::Loopback);
    }
    let is_loopback = matches!(packet.destination, IpAddr::V4(it) if it.is_loopback());
    if is_loopback && stage == Stage::Arrival {
        return Verdict::Drop(Reason::Loopback);
    }
    let default_deny = policy.inbound.as_ref().and_then(|it| match stage {
        Stage::Arrival => Some(inbound::arrival(policy, it, packet)),
        Stage::Forwarding | Stage::ChangedForwarding => inbound::egress(policy, it, packet),
        Stage::Delivery | Stage::ChangedDelivery => None,
    });
    match (default_deny, judge_port(policy, packet, stage)) {
        (Some(verdict @ Verdict::Drop(_)), _)
        | (Some(verdict @ Verdict::Pass(Pass::Audited(_))), Verdict::Pass(_))
        | (Some(verdict), Verdict::Pass(Pass::NotIsolated | Pass::NotIsolatedThere))
        | (_, verdict) => verdict,
    }
}

/// The verdict of the isolated ports alone.
fn judge_port(policy: &Policy, packet: &Packet, stage: Stage) -> Verdict {
    let isolated = policy.isolated();
    let transport = packet.protocol.transport();
    let Some(owners) = transport.and_then(|it| isolated.get(&(it, packet.port))) else {
        return Verdict::Pass(Pass::NotIsolated);
    };
    // Only where connections are tracked anyway does anybody know.
    let is_passed_on = matches!(stage, Stage::Forwarding | Stage::ChangedForwarding);
    if packet.way.is_answer && !is_passed_on && policy.tracks_connections() {
        return Verdict::Pass(Pass::Answer);
    }
    if stage == Stage::ChangedDelivery && !policy.checks_delivery() {
        return Verdict::Pass(Pass::NotIsolatedThere);
    }
    let covered = |role| owners.iter().any(|owner: &Owner| owner.covers(role));
    let is_listed = policy
        .holders()
        .any(|(_, node)| node.addresses.contains(&packet.destination) && covered(node.role));
    let is_here = (packet.way.is_here || packet.way.is_to_group) && covered(policy.role);
    if !is_listed && !is_here {
        return Verdict::Pass(Pass::NotIsolatedThere);
    }
    let is_relayed = match stage {
        Stage::Arrival => !is_listed && !packet.way.is_to_group,
        Stage::Delivery => false,
        // Tenants have no say in what a mere master does with a destination.
        Stage::ChangedDelivery => policy.role.is_worker(),
        Stage::ChangedForwarding if policy.role.is_worker() => true,
        Stage::Forwarding | Stage::ChangedForwarding => {
            let is_behind = |it| policy.gateway_for.iter().any(|range| range.contains(it));
            let is_gateway = is_behind(packet.source) || is_behind(packet.destination);
            !packet.way.is_bridged && !is_gateway
        }
    };
    let verdict = match peer(policy, packet).filter(|_| !is_relayed) {
        Some(peer) => Verdict::Pass(peer),
        None => pod_or(
            policy,
            packet,
            if is_relayed {
                Reason::Relayed
            } else {
                Reason::Stranger
            },
        ),
    };
    match verdict {
        Verdict::Pass(_) if !is_on_path(policy, packet) => Verdict::Drop(Reason::Spoofed),
        verdict => verdict,
    }
}

/// Judges a packet at its arrival, and where it then goes if nobody changes its destination.
#[must_use]
pub fn judge_direct(policy: &Policy, packet: &Packet) -> Verdict {
    let next = if packet.way.is_here || packet.way.is_to_group {
        Stage::Delivery
    } else {
        Stage::Forwarding
    };
    match judge(policy, packet, Stage::Arrival) {
        Verdict::Pass(_) => judge(policy, packet, next),
        drop => drop,
    }
}

/// The node or router that the source belongs to.
fn peer(policy: &Policy, packet: &Packet) -> Option<Pass> {
    let node = policy.node_at(packet.source).cloned();
    node.map(Pass::Node).or_else(|| router(policy, packet))
}

/// The router that the source belongs to, if routers may reach the port.
fn router(policy: &Policy, packet: &Packet) -> Option<Pass> {
    if let Some(inbound) = &policy.inbound
        && !inbound
            .router_ports
            .iter()
            .any(|it| packet.is_to(Protocol::Tcp, *it))
    {
        return None;
    }
    let (name, _) = policy
        .routers
        .iter()
        .find(|(_, ranges)| within(ranges, packet.source))?;
    Some(Pass::Router(name.clone()))
}

/// The reverse path check. Nodes switch to a tunnel one by one, so their route back proves nothing then.
fn is_on_path(policy: &Policy, packet: &Packet) -> bool {
    let way = packet.way;
    let has_two_paths = policy.tunnel().is_some() && policy.node_at(packet.source).is_some();
    !policy.reverse_path
        || way.reverse_path
        || has_two_paths && way.link != Link::Internal && !way.is_from_here
}

fn pod_or(policy: &Policy, packet: &Packet, otherwise: Reason) -> Verdict {
    match policy.pods.iter().find(|it| it.contains(packet.source)) {
        Some(range) if policy.pod_ports.contains(&packet.port) => {
            Verdict::Pass(Pass::AllowedPod(*range))
        }
        Some(_) => Verdict::Drop(Reason::Pod),
        None => Verdict::Drop(otherwise),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::policy::Node;
    use config::guard::Role;

    const HERE: Way = Way {
        by_loopback: false,
        is_here: true,
        reverse_path: true,
        is_answer: false,
        is_bridged: false,
        link: Link::Uplink,
        is_to_group: false,
        is_from_here: false,
        is_from_routed_pod: false,
        is_related: false,
    };
    const ELSEWHERE: Way = Way {
        is_here: false,
        ..HERE
    };

    /// On worker w1 (10.0.0.11) with a master, a router and pods.
    pub(crate) fn policy() -> Policy {
        let mut policy = Policy::shut("acme", "w1", Some(Role::Worker));
        for (name, role, address) in [
            ("m1", Role::Master, "10.0.0.1"),
            ("w1", Role::Worker, "10.0.0.11"),
        ] {
            let addresses = vec![address.parse().unwrap()];
            policy
                .nodes
                .insert(name.to_owned(), Node { role, addresses });
        }
        let edge = vec![IpRange::parse("192.0.2.0/28").unwrap()];
        policy.routers.insert("edge".to_owned(), edge);
        policy.pods.push(IpRange::parse("10.244.0.0/16").unwrap());
        policy.pod_ports.push(8443);
        policy
    }

    fn packet(source: &str, destination: &str, port: u16, way: Way) -> Packet {
        Packet {
            source: source.parse().unwrap(),
            destination: destination.parse().unwrap(),
            protocol: Protocol::Tcp.into(),
            port,
            way,
        }
    }

    #[track_caller]
    fn judged(packet: Packet, stage: Stage, expected: Verdict) {
        assert_eq!(
            judge(&policy(), &packet, stage),
            expected,
            "{packet:?} {stage:?}"
        );
    }

    #[test]
    fn who_is_let_in_on_arrival() {
        let own = "10.0.0.11";
        let pass = |packet, why| judged(packet, Stage::Arrival, Verdict::Pass(why));
        let drop = |packet, why| judged(packet, Stage::Arrival, Verdict::Drop(why));
        pass(
            packet("10.0.0.1", own, 10250, HERE),
            Pass::Node("m1".into()),
        );
        pass(
            packet("192.0.2.3", own, 31390, HERE),
            Pass::Router("edge".into()),
        );
        drop(packet("192.0.2.16", own, 31390, HERE), Reason::Stranger);
        drop(packet("10.244.1.2", own, 10250, HERE), Reason::Pod);
        pass(packet("198.51.100.1", own, 22, HERE), Pass::NotIsolated);
        // etcd's port is a master's: not isolated on a worker, isolated towards a master.
        pass(
            packet("198.51.100.1", own, 2379, HERE),
            Pass::NotIsolatedThere,
        );
        drop(
            packet("10.244.1.2", "10.0.0.1", 2379, ELSEWHERE),
            Reason::Pod,
        );
        pass(
            packet("10.244.1.2", "10.0.0.1", 8443, ELSEWHERE),
            Pass::AllowedPod(IpRange::parse("10.244.0.0/16").unwrap()),
        );
        // By an address that no file names a peer's address proves nothing.
        drop(
            packet("198.51.100.1", "10.244.1.1", 10250, HERE),
            Reason::Relayed,
        );
        drop(
            packet("10.0.0.1", "10.244.1.1", 10250, HERE),
            Reason::Relayed,
        );
        drop(
            packet("198.51.100.1", "127.0.0.1", 22, HERE),
            Reason::Loopback,
        );
        let spoofed = Way {
            reverse_path: false,
            ..HERE
        };
        drop(packet("10.0.0.1", own, 10250, spoofed), Reason::Spoofed);
        drop(
            packet("198.51.100.1", own, 10250, spoofed),
            Reason::Stranger,
        );
        let loopback = Way {
            by_loopback: true,
            ..HERE
        };
        pass(
            packet("127.0.0.1", "127.0.0.1", 10250, loopback),
            Pass::Loopback,
        );
    }

    #[test]
    fn an_answer_passes_where_connections_are_tracked() {
        let way = Way {
            is_answer: true,
            ..HERE
        };
        let answer = packet("198.51.100.1", "10.0.0.11", 10250, way);
        judged(answer, Stage::Arrival, Verdict::Pass(Pass::Answer));
        let mut master = policy();
        master.role = Role::Master;
        let answer = packet("198.51.100.1", "10.0.0.1", 2379, way);
        let verdict = judge(&master, &answer, Stage::Arrival);
        assert_eq!(verdict, Verdict::Drop(Reason::Stranger));
    }

    #[test]
    fn a_gateway_and_a_bridge_pass_on_what_peers_send_and_no_service_has_changed() {
        let mut policy = policy();
        policy.gateway_for = vec![IpRange::parse("192.0.2.8/29").unwrap()];
        let bridged = Way {
            is_bridged: true,
            ..ELSEWHERE
        };
        let edge = Verdict::Pass(Pass::Router("edge".into()));
        let relayed = Verdict::Drop(Reason::Relayed);
        for (source, way, stage, expected) in [
            ("192.0.2.9", ELSEWHERE, Stage::Forwarding, &edge),
            ("192.0.2.9", ELSEWHERE, Stage::ChangedForwarding, &relayed),
            ("192.0.2.3", ELSEWHERE, Stage::Forwarding, &relayed),
            ("192.0.2.3", bridged, Stage::Forwarding, &edge),
            ("192.0.2.3", bridged, Stage::ChangedForwarding, &relayed),
        ] {
            let packet = packet(source, "10.0.0.1", 2379, way);
            assert_eq!(judge(&policy, &packet, stage), *expected, "{packet:?}");
        }
    }

    #[test]
    fn nobody_but_pods_comes_by_way_of_a_node() {
        // A masqueraded packet wears a node's address.
        let walked = packet("10.0.0.1", "10.0.0.1", 2379, ELSEWHERE);
        judged(
            walked,
            Stage::Arrival,
            Verdict::Pass(Pass::Node("m1".into())),
        );
        judged(walked, Stage::Forwarding, Verdict::Drop(Reason::Relayed));
        let turned = packet("10.0.0.1", "10.0.0.11", 10250, HERE);
        judged(
            turned,
            Stage::Delivery,
            Verdict::Pass(Pass::Node("m1".into())),
        );
        judged(
            turned,
            Stage::ChangedDelivery,
            Verdict::Drop(Reason::Relayed),
        );
        let pod = packet("10.244.1.2", "10.0.0.1", 8443, ELSEWHERE);
        let range = IpRange::parse("10.244.0.0/16").unwrap();
        judged(
            pod,
            Stage::Forwarding,
            Verdict::Pass(Pass::AllowedPod(range)),
        );
        assert_eq!(
            judge_direct(&policy(), &walked),
            Verdict::Drop(Reason::Relayed),
            "a node is nobody's gateway"
        );
    }
}
