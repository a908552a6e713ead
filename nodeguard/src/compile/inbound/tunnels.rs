//! Exempts VXLAN and WireGuard between nodes from connection tracking.
//!
//! Each packet between two workers meets these rules four times, so they compare before they look anything up.

use std::collections::BTreeSet;

use config::guard::Protocol::Udp;

use super::super::{in_set, rule};
use super::{DESTINATION, Pair, SOURCE, is_port, pair, rules};
use crate::policy::Policy;
use crate::ruleset::Verdict::{Accept, Untrack};
use crate::ruleset::{Datum, Field, Match, Rule};
use crate::surroundings::Surroundings;

/// Where the packets of one direction have their peer and device, and the names of their rules.
pub(super) struct Direction {
    peer: [Field; 2],
    device: Field,
    not_udp_rule: &'static str,
    nested_rule: &'static str,
    tunnel_rules: Pair,
    vxlan_rules: Pair,
}

pub(super) const INCOMING: Direction = Direction {
    peer: SOURCE,
    device: Field::Device,
    not_udp_rule: "notrack-not-udp-in",
    nested_rule: "notrack-nested-in",
    tunnel_rules: rules!("notrack-tunnel-in"),
    vxlan_rules: rules!("notrack-vxlan-in"),
};

pub(super) const OUTGOING: Direction = Direction {
    peer: DESTINATION,
    device: Field::OutputDevice,
    not_udp_rule: "notrack-not-udp-out",
    nested_rule: "notrack-nested-out",
    tunnel_rules: rules!("notrack-tunnel-out"),
    vxlan_rules: rules!("notrack-vxlan-out"),
};

/// The last rules of a `notrack` chain. The destination port alone could be one that a masquerade has picked, so each rule also
/// requires the tunnel's source port or a VXLAN header.
pub(super) fn untracking(
    policy: &Policy,
    around: &Surroundings,
    direction: &Direction,
) -> Vec<Rule> {
    let vxlan = is_vxlan_port(policy).map(|is_port| vec![is_port, Match::VxlanHeader]);
    let tunnel = policy.tunnel();
    let outer = tunnel.map(|it| vec![Match::BothPortsAre(it.port)]);
    let mut rules = Vec::new();
    // Only nodes are behind the tunnel's device.
    if let (Some(vxlan), Some(&device)) =
        (&vxlan, tunnel.and_then(|it| around.indices.get(&it.device)))
    {
        let is_in_tunnel = Match::Is(direction.device, Datum::Device(device));
        let matches = [&vxlan[..], &[is_in_tunnel]].concat();
        rules.push(rule(direction.nested_rule, matches, Untrack));
    }
    let families = BTreeSet::from_iter(policy.own_addresses().map(|it| usize::from(it.is_ipv6())));
    for (names, signs) in [
        (direction.tunnel_rules, outer),
        (direction.vxlan_rules, vxlan),
    ] {
        let Some(signs) = signs else { continue };
        for &family in &families {
            let is_node = in_set([direction.peer[family]], pair!("nodes")[family]);
            rules.push(rule(
                names[family],
                [&signs[..], &[is_node]].concat(),
                Untrack,
            ));
        }
    }
    if !rules.is_empty() {
        let is_not_udp = Match::IsNot(Field::Protocol, Datum::Protocol(Udp));
        rules.insert(0, rule(direction.not_udp_rule, [is_not_udp], Accept));
    }
    rules
}

/// With several VXLAN ports, this also matches the ports between them.
fn is_vxlan_port(policy: &Policy) -> Option<Match> {
    let first = policy.vxlan_ports().min()?;
    let last = policy.vxlan_ports().max()?;
    Some(if first == last {
        is_port(first)
    } else {
        Match::PortBetween(first, last)
    })
}
