//! Drops the packets of sources on the deny list.
//!
//! Only a TCP SYN or a UDP datagram to a public port is looked up, so the length of the list does not matter to an open TCP
//! connection. The lookup comes before every rule that accepts, the cache included.

use config::guard::Protocol::{Tcp, Udp};

use super::super::sets::range_sets;
use super::super::{chain, goto, in_set, is_to_loopback, rule};
use super::sets::port_ranges;
use super::{deny, from, is, is_internal, pair, rules};
use crate::policy::inbound::Inbound;
use crate::ruleset::{Chain, Field, Match, Rule, Set, Verdict};
use crate::verdict::Reason;

const LOOKUP: Verdict = Verdict::Jump("deny-list-lookup");

pub(super) fn sets(inbound: &Inbound) -> Vec<Set> {
    if inbound.deny_list.is_empty() {
        return Vec::new();
    }
    let mut sets = Vec::from(range_sets(
        pair!("denied_sources"),
        inbound.deny_list.ranges(),
    ));
    sets.extend([
        port_ranges("deny_list_tcp", &inbound.deny_list_ports(Tcp)),
        port_ranges("deny_list_udp", &inbound.deny_list_ports(Udp)),
    ]);
    sets
}

/// The first rules of `prerouting`.
pub(super) fn entry_rules(inbound: &Inbound) -> Vec<Rule> {
    if inbound.deny_list.is_empty() {
        return Vec::new();
    }
    let to = |set| in_set([Field::DestinationPort], set);
    vec![
        rule("public-syn", [Match::Syn, to("deny_list_tcp")], LOOKUP),
        rule("public-datagram", [is(Udp), to("deny_list_udp")], LOOKUP),
    ]
}

pub(super) fn chains(inbound: &Inbound) -> Vec<Chain> {
    if inbound.deny_list.is_empty() {
        return Vec::new();
    }
    let mut denied = vec![
        rule("spared-loopback", [Match::LoopbackDevice], Verdict::Return),
        rule(
            "denied-to-loopback",
            [is_to_loopback()],
            goto("loopback-address"),
        ),
        rule("spared-internal", [is_internal()], Verdict::Return),
    ];
    for (names, sets) in [
        (rules!("spared-node"), pair!("nodes")),
        (rules!("spared-router"), pair!("routers")),
        (rules!("spared-router-range"), pair!("router_ranges")),
    ] {
        denied.extend(from(names, sets, Verdict::Return));
    }
    denied.push(rule("denied-other", [], deny(Reason::DenyList)));
    let lookup = from(
        rules!("denied-source"),
        pair!("denied_sources"),
        goto("denied-source"),
    );
    vec![
        chain("denied-source", None, denied),
        chain("deny-list-lookup", None, lookup.into()),
    ]
}
