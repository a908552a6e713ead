//! Caches the verdict on an established flow in its conntrack label.
//!
//! Only rules that depend on nothing but the ruleset, the flow's addresses and ports, its direction and the device may use the
//! cache. The label stands for the ruleset, the direction and the device, so after any change a flow's next packet is judged again.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::super::{chain, goto, is_numbered, is_to_loopback, rule};
use super::NODE_WAY;
use crate::policy::Policy;
use crate::ruleset::{Datum, Field, Label, Match, Ruleset, Verdict};
use crate::surroundings::Surroundings;

/// Accepts the packet and caches that.
pub(super) const ACCEPT: Verdict = Verdict::Goto("cache");
/// The same, unless the rules for isolated ports must judge it too.
pub(super) const ADMIT: Verdict = Verdict::Goto("cache-admitted");

/// Completes a ruleset with default deny.
pub(in super::super) fn add(ruleset: &mut Ruleset, policy: &Policy, around: &Surroundings) {
    let device = uplink(policy, around);
    let on_uplink = || Match::Is(Field::Device, Datum::Device(device));
    let hash = hash(ruleset, device);
    let (mut reads, mut writes) = (Vec::new(), Vec::new());
    for (read, write, direction, number) in [
        ("cached-original", "cache-original", Match::Original, hash),
        ("cached-reply", "cache-reply", Match::Answer, hash ^ 1),
    ] {
        let label = Label::new(number);
        let is_cached = [Match::Labelled(label), on_uplink(), direction.clone()];
        reads.push(rule(read, is_cached, Verdict::Accept));
        // An ICMP error shares the entry of the flow that it quotes, and must not vouch for it.
        let is_cacheable = [on_uplink(), direction, Match::Established];
        writes.push(rule(write, is_cacheable, Verdict::Label(label)));
    }
    let admitted = vec![
        rule("admitted-isolated-port", [is_numbered()], goto("isolated")),
        rule(
            "admitted-to-loopback",
            [is_to_loopback()],
            goto("loopback-address"),
        ),
        rule("admitted-cacheable", [], ACCEPT),
    ];
    let index = |name| {
        let found = ruleset.chains.iter().position(|it| it.name == name);
        found.expect("default deny has this chain")
    };
    let (base, first) = (index("prerouting"), index("admitted"));
    // The rules before these accept untracked traffic and that of pods, which would only miss the cache.
    let rules = &mut ruleset.chains[base].rules;
    let start = rules
        .iter()
        .position(|it| it.name == NODE_WAY[0])
        .expect("default deny has this rule");
    rules.splice(start..start, reads);
    let chains = [
        chain("cache", None, writes),
        chain("cache-admitted", None, admitted),
    ];
    ruleset.chains.splice(first..first, chains);
}

/// The index of the device that leads to the first peer, or 0, which no device has. Each further device would add two rules
/// to the path of every uncached packet.
fn uplink(policy: &Policy, around: &Surroundings) -> u32 {
    let nodes = policy
        .node_addresses()
        .filter(|it| policy.own_addresses().all(|own| own != *it));
    let routers = policy.routers.values().flatten().map(|it| it.base());
    nodes
        .chain(routers)
        .find_map(|it| around.routes.ways_to(it).next())
        .unwrap_or(0)
}

fn hash(ruleset: &Ruleset, device: u32) -> u64 {
    let mut hasher = DefaultHasher::new();
    (device, format!("{:?}", ruleset.chains)).hash(&mut hasher);
    for set in &ruleset.sets {
        (set.name, &set.elements).hash(&mut hasher);
    }
    hasher.finish()
}
