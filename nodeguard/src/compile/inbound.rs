//! The rules of default deny. They run first, and hand what they admit to the rules for isolated ports.
//!
//! They run right after connection tracking has looked a packet up. A dropped packet's entry is never confirmed, so
//! a flood adds nothing to the table. Fragments have been reassembled by then.

pub(super) mod cache;
mod deny_list;
mod expose;
mod host_ports;
mod sets;
mod tunnels;
mod untracked;

use config::guard::{IpProtocol, Protocol, Role, Tunnel};
use config::net::IpRange;
use config::pod_network::BRIDGE;

pub use host_ports::pinned;
pub(super) use sets::sets;
pub use untracked::Untracked;

use super::{by_ways, chain, goto, in_set, is_numbered, is_to_loopback, port_in, rule};
use crate::policy::Policy;
use crate::policy::inbound::{DHCP_PORT, DHCPV6_PORT, Inbound, Link, link_local};
use crate::ruleset::{Chain, Datum, Family, Field, Match, Remembrance, Rule, Verdict};
use crate::surroundings::Surroundings;
use crate::verdict::Reason;

/// The names of a rule for IPv4 and IPv6.
macro_rules! rules {
    ($($part:literal)+) => { [concat!($($part,)+ "-v4"), concat!($($part,)+ "-v6")] };
}

/// The names of a set or counter for IPv4 and IPv6.
macro_rules! pair {
    ($($part:literal)+) => { [concat!($($part,)+ "4"), concat!($($part,)+ "6")] };
}
use {pair, rules};

macro_rules! denial {
    ($reason:expr, $name:literal) => {
        Denial {
            reason: $reason,
            counters: pair!($name),
            logged: pair!("told_" $name),
            count_rules: rules!("count-" $name),
            log_rules: rules!("tell-" $name),
            drop_rule: concat!("drop-", $name),
        }
    };
}

type Pair = [&'static str; 2];

const SOURCE: [Field; 2] = [Field::SourceV4, Field::SourceV6];
const DESTINATION: [Field; 2] = [Field::DestinationV4, Field::DestinationV6];
const ADMIT: Verdict = Verdict::Goto("admitted");
/// The first rules of `prerouting` whose verdict is cached.
const NODE_WAY: Pair = rules!("node-way");

/// The counter of packets that audit mode accepted.
pub const AUDIT_COUNTER: &str = "audited";

/// Where the drops of one reason are recorded. Its chain has the reason's name.
pub struct Denial {
    /// The reason.
    pub reason: Reason,
    /// Its counters, for IPv4 and IPv6.
    pub counters: Pair,
    /// Its sets of recent drops, for IPv4 and IPv6.
    pub logged: Pair,
    count_rules: Pair,
    log_rules: Pair,
    drop_rule: &'static str,
}

/// The reasons of default deny. They are not counted by port, which the sender chooses.
pub const DENIALS: [Denial; 5] = [
    denial!(Reason::Unlisted, "unlisted"),
    denial!(Reason::ClusterRange, "cluster_range"),
    denial!(Reason::Plaintext, "plaintext"),
    denial!(Reason::Egress, "closed"),
    denial!(Reason::DenyList, "deny_list"),
];

pub(super) fn counters() -> impl Iterator<Item = &'static str> {
    DENIALS
        .iter()
        .flat_map(|it| it.counters)
        .chain([AUDIT_COUNTER])
}

/// The base chain of `prerouting`. The `way` rules are fast paths: later rules would admit the same packets.
pub(super) fn prerouting(policy: &Policy, inbound: &Inbound) -> Vec<Rule> {
    let has_ipv6 = policy.own_addresses().any(|it| it.is_ipv6());
    let used = |rules: [Rule; 2]| rules.into_iter().take(1 + usize::from(has_ipv6));
    let by_port = |it: usize| {
        let key = [
            SOURCE[it],
            DESTINATION[it],
            Field::Device,
            Field::Protocol,
            Field::DestinationPort,
        ];
        in_set(key, pair!("ways_ports")[it])
    };
    let mut rules = deny_list::entry_rules(inbound);
    if policy.role == Role::Edge {
        rules.extend(untracked::edge_rules());
    }
    // Most of a worker's packets are those of its pods, inside or outside a tunnel.
    if policy.role.is_worker() {
        rules.extend(used(both(rules!("tunnel-way"), Verdict::Accept, |it| {
            vec![is(Protocol::Udp), by_port(it)]
        })));
        for (name, device) in [("pod-way-bridge", BRIDGE), ("pod-way-vxlan", "flannel.1")] {
            if inbound.link(device) == Link::Internal {
                rules.push(rule(name, [Match::DeviceNamed(device.to_owned())], ADMIT));
            }
        }
    }
    rules.extend(used(by_ways(NODE_WAY).map(|way| Rule {
        verdict: Some(cache::ACCEPT),
        ..way
    })));
    // Only a required tunnel makes the source of a reply matter.
    if inbound.required_tunnel().is_none() {
        rules.push(rule("any-reply", [Match::Answer], cache::ADMIT));
    }
    rules.extend(used(both(rules!("port-way"), cache::ACCEPT, |it| {
        vec![by_port(it)]
    })));
    rules.push(rule(
        "from-loopback",
        [Match::LoopbackDevice],
        Verdict::Accept,
    ));
    rules.extend(expose::fast_rules(inbound));
    rules.push(rule("from-internal", [is_internal()], ADMIT));
    rules.push(rule("from-uplink", [], goto("uplink")));
    rules
}

/// The first rules of the base chain of `forward`.
pub(super) fn forward(policy: &Policy, inbound: &Inbound) -> Vec<Rule> {
    // Most forwarded packets are for a pod. No later rule drops those, unless a node has an address in the pods' range.
    let is_only_pods = |range: &&IpRange| policy.node_addresses().all(|it| !range.contains(it));
    let mut rules = Vec::new();
    for (family, name) in rules!("to-pod-way").into_iter().enumerate() {
        let mut ranges = policy.pods.iter().filter(is_only_pods);
        let range = ranges.find(|it| usize::from(it.base().is_ipv6()) == family);
        rules.extend(range.map(|it| rule(name, [Match::DestinationIn(*it)], Verdict::Accept)));
    }
    rules.extend(both(rules!("to-link-local"), goto("restricted"), |it| {
        vec![Match::DestinationIn(link_local()[it])]
    }));
    if !inbound.deny.is_empty() {
        rules.extend(to(rules!("to-denied"), pair!("deny"), goto("restricted")));
    }
    rules
}

/// The chains behind both. `admitted` is what `prerouting` holds without default deny.
pub(super) fn chains(
    policy: &Policy,
    inbound: &Inbound,
    around: &Surroundings,
    admitted: Vec<Rule>,
) -> Vec<Chain> {
    let mut checked = Vec::new();
    if policy.reverse_path {
        checked.push(rule(
            "off-path",
            [Match::ReversePathMissing],
            goto("public"),
        ));
    }
    checked.push(rule("on-path", [], ADMIT));
    let mut own_port = Vec::from(from(
        rules!("off-path-node"),
        pair!("nodes"),
        goto("spoofed"),
    ));
    own_port.push(rule("unlisted-source", [], goto("stranger")));
    let chains = [
        ("admitted", admitted),
        ("audit", audit()),
        ("unlisted-isolated", own_port),
        ("public", public(policy, inbound)),
        ("checked", checked),
        ("node", node(policy, inbound.tunnel.as_ref())),
        ("uplink", uplink(inbound)),
        ("restricted", restricted(inbound)),
    ];
    let chains = chains.map(|(name, rules)| chain(name, None, rules));
    let mut all = Vec::from_iter(DENIALS.iter().map(Denial::chain).chain(chains));
    all.extend(deny_list::chains(inbound));
    if policy.role.is_worker() {
        all.extend(host_ports::chains());
    }
    all.extend(Untracked::of(policy, around).chains(policy, around));
    all
}

/// The reverse path check at isolated ports, for nodes that may use the tunnel and the uplink alike.
pub(super) fn known_node() -> Chain {
    let rules = vec![
        rule(
            "node-from-internal",
            [is_internal(), Match::ReversePathMissing],
            goto("spoofed"),
        ),
        rule("node-from-here", [Match::SourceIsLocal], goto("spoofed")),
    ];
    chain("known-node", None, rules)
}

fn uplink(inbound: &Inbound) -> Vec<Rule> {
    let mut rules = Vec::from(from(rules!("uplink-node"), pair!("nodes"), goto("node")));
    if inbound.required_tunnel().is_some() {
        rules.extend(from(rules!("uplink-pod"), pair!("pods"), goto("public")));
        rules.push(rule("reply", [Match::Answer], cache::ADMIT));
    } else {
        rules.extend(from(
            rules!("routed-pod"),
            pair!("ways_pods"),
            goto("checked"),
        ));
    }
    rules.push(rule("uplink-other", [], goto("public")));
    rules
}

/// For packets with a node's source address.
fn node(policy: &Policy, tunnel: Option<&Tunnel>) -> Vec<Rule> {
    let Some(tunnel) = tunnel else {
        return vec![rule("node-direct", [], goto("checked"))];
    };
    let mut rules = Vec::new();
    if policy.reverse_path {
        rules.push(rule("own-source", [Match::SourceIsLocal], goto("public")));
    }
    if tunnel.required {
        let outer = [
            is(Protocol::Udp),
            is_port(tunnel.port),
            Match::DestinationIsLocal,
        ];
        rules.extend([
            rule(
                "tunnel-device",
                [Match::DeviceNamed(tunnel.device.clone())],
                ADMIT,
            ),
            rule("tunnel-port", outer, ADMIT),
            rule("node-outside-tunnel", [], goto("public")),
        ]);
    } else {
        rules.push(rule("node-either-path", [], ADMIT));
    }
    rules
}

/// What is open to sources outside the cluster.
fn public(policy: &Policy, inbound: &Inbound) -> Vec<Rule> {
    use Match::{DestinationIsLocal as Local, DestinationIsNotForeign as OnLink};
    let mut rules = vec![
        rule(
            "uplink-to-loopback",
            [is_to_loopback()],
            goto("loopback-address"),
        ),
        rule(
            "icmp-error",
            [in_set([Field::Protocol], "icmp_protocols"), Match::Related],
            ADMIT,
        ),
    ];
    rules.extend(to(
        rules!("to-cluster-range"),
        pair!("cluster"),
        deny(Reason::ClusterRange),
    ));
    rules.extend(expose::open_rules(inbound));
    let [_, link_local6] = link_local().map(Match::DestinationIn);
    rules.extend([
        rule("unreachable-v4", [Match::IcmpUnreachable, Local], ADMIT),
        rule("time-exceeded-v4", [Match::IcmpTimeExceeded, Local], ADMIT),
        rule(
            "unreachable-v6",
            [in_set([Field::IcmpV6Type], "unreachable_types"), Local],
            ADMIT,
        ),
        rule("discovery", [is_discovery(), OnLink], ADMIT),
        rule("igmp", [is_family(0), is(IpProtocol::IGMP), OnLink], ADMIT),
        rule(
            "dhcp-v4",
            [is_family(0), is(Protocol::Udp), is_port(DHCP_PORT), OnLink],
            ADMIT,
        ),
        rule(
            "dhcp-v6",
            [link_local6, is(Protocol::Udp), is_port(DHCPV6_PORT), OnLink],
            ADMIT,
        ),
    ]);
    if inbound.required_tunnel().is_some() {
        let plaintext = deny(Reason::Plaintext);
        rules.extend(from(rules!("plaintext-node"), pair!("nodes"), plaintext));
        rules.extend(from(rules!("plaintext-pod"), pair!("pods"), plaintext));
    }
    for (names, sets) in [
        (rules!("router"), pair!("routers")),
        (rules!("router-range"), pair!("router_ranges")),
    ] {
        rules.extend(both(names, ADMIT, |it| {
            vec![
                in_set([SOURCE[it]], sets[it]),
                port_in("router_ports"),
                Local,
            ]
        }));
    }
    if !policy.gateway_for.is_empty() {
        for (names, fields) in [
            (rules!("gateway-from"), SOURCE),
            (rules!("gateway-to"), DESTINATION),
        ] {
            rules.extend(both(names, ADMIT, |it| {
                vec![
                    in_set([fields[it]], pair!("behind")[it]),
                    Match::DestinationIsForeign,
                ]
            }));
        }
    }
    rules.extend([
        rule(
            "unlisted-isolated",
            [port_in("own_ports"), Local],
            goto("unlisted-isolated"),
        ),
        rule("unlisted", [], unless_auditing(inbound, Reason::Unlisted)),
    ]);
    rules
}

/// For forwarded packets to a link-local or denied destination.
fn restricted(inbound: &Inbound) -> Vec<Rule> {
    let exempt = goto("towards");
    let mut rules = vec![
        rule("egress-reply", [Match::Answer], exempt),
        // With br_netfilter, neighbour discovery between the pods on a bridge passes this hook.
        rule("egress-discovery", [is_discovery()], exempt),
    ];
    rules.extend(to(rules!("egress-node"), pair!("nodes"), exempt));
    rules.extend(to(rules!("egress-allowed"), pair!("allow"), exempt));
    rules.extend(both(rules!("egress-dns"), exempt, |it| {
        vec![
            in_set([DESTINATION[it]], pair!("name_servers")[it]),
            port_in("dns_ports"),
        ]
    }));
    rules.extend(to(
        rules!("egress-denied"),
        pair!("deny"),
        deny(Reason::Egress),
    ));
    rules.push(rule(
        "egress-link-local",
        [],
        unless_auditing(inbound, Reason::Egress),
    ));
    rules
}

/// Records a packet that `enforce` would drop. A full set records nothing, and the packet goes on.
fn audit() -> Vec<Rule> {
    let mut rules = vec![count("count-audited", Vec::new(), AUDIT_COUNTER)];
    for (it, source) in SOURCE.into_iter().enumerate() {
        let key = [source, Field::Protocol, Field::DestinationPort];
        rules.extend([
            Rule {
                matches: vec![in_set([Field::Protocol], "with_ports")],
                ..record(
                    rules!("audit-port")[it],
                    &key,
                    pair!("audit_ports")[it],
                    true,
                )
            },
            Rule {
                matches: Protocol::ALL
                    .map(|it| Match::IsNot(Field::Protocol, Datum::Protocol(it)))
                    .into(),
                ..record(
                    rules!("audit-other")[it],
                    &key[..2],
                    pair!("audit_others")[it],
                    true,
                )
            },
        ]);
    }
    rules.push(rule(
        "audited-isolated-port",
        [is_numbered()],
        goto("towards"),
    ));
    rules
}

impl Denial {
    fn chain(&self) -> Chain {
        let mut rules = Vec::new();
        for it in [0, 1] {
            let key = [
                SOURCE[it],
                DESTINATION[it],
                Field::Protocol,
                Field::DestinationPort,
            ];
            rules.extend([
                count(self.count_rules[it], vec![is_family(it)], self.counters[it]),
                record(self.log_rules[it], &key, self.logged[it], false),
            ]);
        }
        rules.push(rule(self.drop_rule, [], Verdict::Drop));
        chain(self.reason.as_str(), None, rules)
    }
}

fn deny(reason: Reason) -> Verdict {
    goto(reason.as_str())
}

fn unless_auditing(inbound: &Inbound, reason: Reason) -> Verdict {
    if inbound.enforces() {
        deny(reason)
    } else {
        goto("audit")
    }
}

fn count(name: &'static str, matches: Vec<Match>, counter: &'static str) -> Rule {
    Rule {
        name,
        matches,
        counter: Some(counter),
        remembers: None,
        verdict: None,
    }
}

fn record(name: &'static str, key: &[Field], set: &'static str, renews: bool) -> Rule {
    let fields = key.to_vec();
    Rule {
        name,
        matches: Vec::new(),
        counter: None,
        remembers: Some(Remembrance {
            fields,
            set,
            renews,
        }),
        verdict: None,
    }
}

/// One rule for each family. `matches` gets the family's index in a [`Pair`].
fn both(names: Pair, verdict: Verdict, matches: impl Fn(usize) -> Vec<Match>) -> [Rule; 2] {
    [0, 1].map(|it| rule(names[it], matches(it), verdict))
}

fn from(names: Pair, sets: Pair, verdict: Verdict) -> [Rule; 2] {
    both(names, verdict, |it| vec![in_set([SOURCE[it]], sets[it])])
}

fn to(names: Pair, sets: Pair, verdict: Verdict) -> [Rule; 2] {
    both(names, verdict, |it| {
        vec![in_set([DESTINATION[it]], sets[it])]
    })
}

fn is(protocol: impl Into<IpProtocol>) -> Match {
    Match::Is(Field::Protocol, protocol.into().into())
}

fn is_port(port: u16) -> Match {
    Match::Is(Field::DestinationPort, Datum::Port(port))
}

fn is_family(index: usize) -> Match {
    Match::Is(
        Field::Family,
        Datum::Family([Family::V4, Family::V6][index]),
    )
}

fn is_internal() -> Match {
    in_set([Field::DeviceName], "internal_devices")
}

fn is_discovery() -> Match {
    in_set([Field::IcmpV6Type], "discovery_types")
}
