//! Exempts listed traffic from connection tracking, so that it neither fills the table nor needs room there.
//!
//! The `notrack` chains admit nothing: `prerouting` still judges every packet.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use config::guard::Protocol::{self, Tcp, Udp};
use config::guard::{Expose, PortRange, Role};
use config::ports;

use super::super::sets::datum;
use super::super::{chain, filter, goto, in_set, is_to_loopback, rule};
use super::sets::{ADDRESS, port_ranges};
use super::{DESTINATION, both, is, pair, rules, tunnels};
use crate::policy::Policy;
use crate::policy::inbound::{Inbound, contains, without};
use crate::ruleset::Verdict::{Accept, Untrack};
use crate::ruleset::{Chain, Datum, Field, Hook, KeyPart, Match, Rule, Set};
use crate::surroundings::{OtherFirewall, Surroundings};

/// `raw`: after defragmentation (-400), and before connection tracking (-200).
const PRIORITY: i32 = -300;

/// What a host does not track.
#[derive(Debug, Default)]
pub struct Untracked {
    /// Ports of its TCP servers.
    tcp: Vec<PortRange>,
    /// Ports of its UDP servers.
    udp: Vec<PortRange>,
    /// Source ports of its own TCP connections.
    clients: Vec<PortRange>,
    has_tunnels: bool,
    has_loopback: bool,
    addresses: BTreeSet<IpAddr>,
}

impl Untracked {
    /// What a policy exempts on a host.
    #[must_use]
    pub fn of(policy: &Policy, around: &Surroundings) -> Self {
        let (Some(inbound), OtherFirewall::Absent) = (&policy.inbound, &around.other_firewall)
        else {
            return Self::default();
        };
        let is_edge = policy.role == Role::Edge;
        let exposed = |protocol: Protocol, is_tracked: bool| {
            let entries = inbound.expose.iter().filter(|it| {
                it.protocol == protocol.into()
                    && it.can_be_untracked()
                    && it.track.unwrap_or(!is_edge) == is_tracked
            });
            Vec::from_iter(entries.flat_map(|entry| {
                // The host's own connections use ephemeral ports too, and their replies come from any source.
                if is_tracked || entry.track.is_some() || is_open_to_all(entry, policy) {
                    entry.ports.clone()
                } else {
                    without(&entry.ports, around.ephemeral_ports.as_slice())
                }
            }))
        };
        let mut tcp = exposed(Tcp, false);
        // A Service may lead to a node's SSH port, which takes NAT. That matters less than a lockout.
        if is_edge || around.is_conntrack_full {
            tcp.extend(
                inbound
                    .access
                    .ssh
                    .ports
                    .iter()
                    .copied()
                    .map(PortRange::single),
            );
        }
        let mut clients = Vec::new();
        if is_edge {
            tcp.extend(ports::EDGE.map(|it| PortRange::single(it.port)));
            // The reply rule would keep a removed source's connections to these ports open.
            let isolated = policy.ports.iter().map(|it| it.port);
            let mut servers = Vec::from_iter(
                isolated
                    .chain(inbound.router_ports.clone())
                    .map(PortRange::single),
            );
            let openings = inbound.openings().into_iter();
            servers.extend(
                openings
                    .filter(|it| it.protocol == Tcp.into())
                    .flat_map(|it| it.ports),
            );
            clients = without(around.ephemeral_ports.as_slice(), &servers);
        }
        Self {
            // Where entries disagree, NAT keeps working.
            tcp: without(&tcp, &exposed(Tcp, true)),
            udp: without(&exposed(Udp, false), &exposed(Udp, true)),
            clients,
            has_tunnels: true,
            has_loopback: is_edge,
            addresses: around.addresses.clone(),
        }
    }

    /// Whether a connection between these ends bypasses tracking because of its local port.
    #[must_use]
    pub fn covers(&self, protocol: Protocol, ends: [SocketAddr; 2]) -> bool {
        let mut local = ends.iter().filter(|it| self.addresses.contains(&it.ip()));
        local.any(|it| {
            self.serves(protocol, it.port())
                || protocol == Tcp && contains(&self.clients, it.port())
        })
    }

    /// Whether the two exempt different TCP ports.
    #[must_use]
    pub fn has_other_ports(&self, other: &Self) -> bool {
        (&self.tcp, &self.clients) != (&other.tcp, &other.clients)
    }

    fn serves(&self, protocol: Protocol, port: u16) -> bool {
        match protocol {
            Tcp => contains(&self.tcp, port),
            Udp => contains(&self.udp, port),
            Protocol::Sctp => false,
        }
    }

    /// `own` are the addresses that get a fast path.
    pub(super) fn sets(&self, inbound: &Inbound, own: &[IpAddr]) -> Vec<Set> {
        let mut sets = vec![
            port_ranges("notrack_tcp", &self.tcp),
            port_ranges("notrack_udp", &self.udp),
            port_ranges("notrack_clients", &self.clients),
            port_ranges(
                "notrack_tcp_sources",
                &[&self.tcp[..], &self.clients].concat(),
            ),
        ];
        for family in [0, 1] {
            let is_of_family = |it: &IpAddr| usize::from(it.is_ipv6()) == family;
            let mut public = Vec::new();
            for entry in inbound.expose.iter().filter(|it| it.can_be_untracked()) {
                let is_public = entry
                    .from
                    .iter()
                    .any(|it| it.prefix() == 0 && is_of_family(&it.base()));
                let Some(protocol) = entry.protocol.transport().filter(|_| is_public) else {
                    continue;
                };
                // The rest of a range takes the slower rules.
                for port in entry
                    .ports
                    .iter()
                    .map(|it| it.first)
                    .filter(|it| self.serves(protocol, *it))
                {
                    let addresses = own.iter().copied().filter(is_of_family);
                    public.extend(
                        addresses.map(|it| {
                            vec![datum(it), Datum::Protocol(protocol), Datum::Port(port)]
                        }),
                    );
                }
            }
            let key = [ADDRESS[family], KeyPart::Protocol, KeyPart::Port];
            sets.push(Set::of(pair!("ways_public")[family], &key, public));
        }
        sets
    }

    /// Always the same chains, with only the rules that can match.
    pub(super) fn chains(&self, policy: &Policy, around: &Surroundings) -> [Chain; 3] {
        let to = |set| in_set([Field::DestinationPort], set);
        let from = |set| in_set([Field::SourcePort], set);
        let (mut incoming, mut outgoing, mut replies) = (Vec::new(), Vec::new(), Vec::new());
        if !self.clients.is_empty() {
            incoming.extend(both(rules!("notrack-public"), Untrack, |it| {
                vec![is_public(it)]
            }));
            incoming.push(rule(
                "notrack-client",
                [is(Tcp), to("notrack_clients")],
                goto("notrack-reply"),
            ));
            // Replies to masqueraded containers arrive at the same ports. They have no socket here, or only an unrelated listener.
            replies.extend([
                rule(
                    "notrack-connected",
                    [Match::SocketIsWildcard(false)],
                    Untrack,
                ),
                rule(
                    "notrack-except-listener",
                    [Match::SocketIsWildcard(true)],
                    Accept,
                ),
                rule("notrack-closing", [Match::HasSocket], Untrack),
            ]);
        }
        if !self.tcp.is_empty() {
            incoming.push(rule(
                "notrack-to-tcp",
                [is(Tcp), to("notrack_tcp"), Match::DestinationIsLocal],
                Untrack,
            ));
            outgoing.push(rule(
                "notrack-from-tcp",
                [is(Tcp), from("notrack_tcp_sources")],
                Untrack,
            ));
        }
        if !self.udp.is_empty() {
            incoming.push(rule(
                "notrack-to-udp",
                [is(Udp), to("notrack_udp"), Match::DestinationIsLocal],
                Untrack,
            ));
            outgoing.push(rule(
                "notrack-from-udp",
                [is(Udp), from("notrack_udp")],
                Untrack,
            ));
        }
        if self.has_loopback {
            outgoing.push(rule("notrack-loopback", [Match::ToLoopbackDevice], Untrack));
        }
        if self.has_tunnels {
            incoming.extend(tunnels::untracking(policy, around, &tunnels::INCOMING));
            outgoing.extend(tunnels::untracking(policy, around, &tunnels::OUTGOING));
        }
        [
            chain("notrack-reply", None, replies),
            chain("notrack-in", filter(Hook::Prerouting, PRIORITY), incoming),
            chain("notrack-out", filter(Hook::Output, PRIORITY), outgoing),
        ]
    }
}

/// The first rules of an edge host's `prerouting`: visitors, and replies on its own connections.
pub(super) fn edge_rules() -> Vec<Rule> {
    let mut rules = Vec::from(both(rules!("public-way"), Accept, |it| vec![is_public(it)]));
    // Loopback addresses count as local.
    rules.push(rule(
        "untracked-to-loopback",
        [is_to_loopback()],
        goto("loopback-address"),
    ));
    let is_reply = [
        Match::Untracked,
        Match::AckOrReset,
        in_set([Field::DestinationPort], "notrack_clients"),
        Match::DestinationIsLocal,
    ];
    rules.push(rule("untracked-reply", is_reply, Accept));
    rules
}

/// Whether it is for an untracked port that is open to any source.
fn is_public(family: usize) -> Match {
    in_set(
        [DESTINATION[family], Field::Protocol, Field::DestinationPort],
        pair!("ways_public")[family],
    )
}

fn is_open_to_all(entry: &Expose, policy: &Policy) -> bool {
    let is_open = |own| {
        entry
            .from
            .iter()
            .any(|range| range.prefix() == 0 && range.contains(own))
    };
    policy.own_addresses().all(is_open)
}
