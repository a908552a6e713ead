//! Policy -> ruleset. Pure, and the one place where the guard's rules stand.
//!
//! A packet is judged when it arrives, before kube-proxy changes its destination (`prerouting`), and once more with the
//! destination that it has in the end (`input`, `forward`), before any masquerade hides who sent it. Each time the question
//! is: is it for an isolated port of a node of this cluster (`towards`), and is its source a peer (`sources`)?
//!
//! Peers send straight to the node they mean. What this node forwards to a node's isolated port, or has turned towards its
//! own, comes by a Service or a route of somebody else's making, and then a node's address proves nothing: a pod's packet to
//! another node's NodePort arrives there with the address of the pod's node. The same holds for an address of this node that
//! is in no file. So only the cluster's own pods may come that way, to the ports that they may reach (`through`).
//!
//! Nearly all that comes to isolated ports comes from peers. One look-up (`ways`) lets them in, and every packet to another
//! port is asked two cheap questions.
//!
//! A connection's state alone admits no peer, so a peer that is removed is cut with its next packet. State says that a packet
//! answers somebody here, or that this very ruleset has accepted its flow before (`inbound/cache`).

mod inbound;
mod sets;

use config::guard::Protocol;
use config::net::IpRange;

pub use inbound::{AUDIT_COUNTER, DENIALS, Untracked, pinned};
pub use sets::TOLD_SETS;

use crate::policy::Policy;
use crate::ruleset::{Base, Chain, Field, Hook, Kind, Match, Remembrance, Rule, Ruleset, Verdict};
use crate::surroundings::Surroundings;

/// Before `raw` (-300), connection tracking (-200) and kube-proxy's DNAT (-100); before defragmentation (-400), too, which is
/// why only first fragments are judged there: without them nothing is ever delivered (RFC 791, section 3.2).
const FIRST: i32 = -450;

/// Right behind connection tracking, which knows what is an answer. Still before DNAT.
const TRACKED: i32 = -190;

/// Behind IPVS (99, `ip_vs_ops4` of the kernel's ip_vs_core.c).
const REDIRECTED: i32 = 101;

/// The rules that let peers in where packets are delivered.
const OWN_WAYS: [&str; 2] = ["own-way-v4", "own-way-v6"];

/// The counter of packets to 127.0.0.0/8 that came from outside.
pub const LOOPBACK_COUNTER: &str = "loopback";

/// The sets whose elements count drops: one for each reason.
pub const COUNTED_SETS: [&str; 4] = ["stranger", "pod", "relayed", "spoofed"];

/// The ruleset of a policy on a node.
#[must_use]
pub fn compile(policy: &Policy, around: &Surroundings) -> Ruleset {
    let mut sets = sets::sets(policy, around);
    sets.extend(sets::more_sets(policy, around));
    let mut counters = vec![LOOPBACK_COUNTER];
    if let Some(it) = &policy.inbound {
        sets.extend(inbound::sets(policy, it, around));
        counters.extend(inbound::counters());
    }
    let mut ruleset = Ruleset {
        counters,
        sets,
        chains: chains(policy, around),
    };
    if policy.inbound.is_some() {
        inbound::cache::add(&mut ruleset, policy, around);
    }
    ruleset
}

fn chains(policy: &Policy, around: &Surroundings) -> Vec<Chain> {
    let has_services = policy.role.is_worker();
    let is_tracked = policy.tracks_connections();
    let mut chains = drops();
    chains.extend(has_two_paths(policy).then(inbound::known_node));
    chains.extend([
        chain("known", None, known(policy, around)),
        chain(
            "pods",
            None,
            vec![
                rule("pod-allowed", [port_in("pod_ports")], goto("known")),
                rule("pod-other", [], goto("pod")),
            ],
        ),
        chain("through", None, through()),
        chain("senders", None, senders(policy)),
        chain("passed-on", None, passed_on(policy, around)),
        chain(
            "sources",
            None,
            vec![
                rule("forwarded", [Match::Forwarded], goto("passed-on")),
                rule("sent-here", [], goto("senders")),
            ],
        ),
        chain("towards", None, towards()),
        chain(
            "loopback-address",
            None,
            vec![
                rule("loopback-device", [Match::LoopbackDevice], Verdict::Accept),
                // With route_localnet, which kube-proxy switches on, the kernel would deliver it (CVE-2020-8558).
                Rule {
                    counter: Some(LOOPBACK_COUNTER),
                    ..rule("loopback-outside", [], Verdict::Drop)
                },
            ],
        ),
        chain("isolated", None, isolated(is_tracked)),
    ]);
    // Two comparisons spare most packets the lookup.
    let numbers = || policy.ports.iter().map(|it| it.port);
    let bounds = numbers()
        .min()
        .zip(numbers().max())
        .filter(|_| policy.inbound.is_some());
    let mut is_isolated =
        Vec::from_iter(bounds.map(|(first, last)| Match::PortBetween(first, last)));
    is_isolated.push(is_numbered());
    let mut prerouting = vec![
        rule("isolated-port", is_isolated.clone(), goto("isolated")),
        rule("to-loopback", [is_to_loopback()], goto("loopback-address")),
    ];
    let mut forward = Vec::new();
    if let Some(it) = &policy.inbound {
        chains.extend(inbound::chains(policy, it, around, prerouting));
        (prerouting, forward) = (
            inbound::prerouting(policy, it),
            inbound::forward(policy, it),
        );
    }
    forward.push(rule("forward-isolated-port", is_isolated, goto("towards")));
    chains.extend([
        chain(
            "prerouting",
            filter(Hook::Prerouting, if is_tracked { TRACKED } else { FIRST }),
            prerouting,
        ),
        chain("delivered", None, delivered(has_services)),
        chain("own", None, own(has_services)),
        chain(
            "input",
            // Whether a Service has turned it here is settled with the first packet of a connection. Where there are no
            // Services and no default deny, connection tracking is spared.
            Some(Base {
                kind: if is_tracked { Kind::Nat } else { Kind::Filter },
                hook: Hook::Input,
                priority: if is_tracked { 0 } else { FIRST },
            }),
            vec![rule("input-isolated-port", [is_numbered()], goto("own"))],
        ),
        chain("forward", filter(Hook::Forward, FIRST), forward),
    ]);
    if !policy.checks_delivery() {
        chains.retain(|it| !["input", "own", "delivered"].contains(&it.name));
    }
    if around.has_ipvs {
        chains.extend(redirected());
    }
    chains
}

/// What comes to the number of an isolated port.
fn isolated(is_tracked: bool) -> Vec<Rule> {
    let mut rules = Vec::from(by_ways(["way-v4", "way-v6"]));
    rules.extend([
        rule(
            "isolated-loopback-device",
            [Match::LoopbackDevice],
            Verdict::Accept,
        ),
        rule(
            "isolated-to-loopback",
            [is_to_loopback()],
            goto("loopback-address"),
        ),
    ]);
    // A masquerade may choose any port from 1024 up, and the answer comes to it. So may a host with a wide ephemeral
    // port range.
    if is_tracked {
        rules.push(rule("answer", [Match::Answer], Verdict::Accept));
    }
    rules.push(rule("isolated-other", [], goto("towards")));
    rules
}

/// Peers who send straight to an address that the files name, by a device that an answer could leave by.
fn by_ways(names: [&'static str; 2]) -> [Rule; 2] {
    use Field::{DestinationV4, DestinationV6, Device, SourceV4, SourceV6};
    let [v4, v6] = names;
    let by = |name, fields: [Field; 3], set| rule(name, [in_set(fields, set)], Verdict::Accept);
    [
        by(v4, [SourceV4, DestinationV4, Device], "ways4"),
        by(v6, [SourceV6, DestinationV6, Device], "ways6"),
    ]
}

/// What comes to this node.
fn own(has_services: bool) -> Vec<Rule> {
    // Without Services, every packet of a peer comes here, and not only the first of a connection.
    let mut rules = if has_services {
        Vec::new()
    } else {
        Vec::from(by_ways(OWN_WAYS))
    };
    rules.extend([
        rule(
            "own-loopback-device",
            [Match::LoopbackDevice],
            Verdict::Accept,
        ),
        rule("own-port", [port_in("own_ports")], goto("delivered")),
    ]);
    rules
}

/// What is delivered to an isolated port of this node. Its destination may be everybody's, or an address that has become this
/// node's since the packet arrived.
fn delivered(has_services: bool) -> Vec<Rule> {
    let mut rules = Vec::new();
    // Where pods run, kube-proxy runs, and tenants decide what it does.
    if has_services {
        rules.push(rule(
            "changed",
            [Match::DestinationChanged],
            goto("through"),
        ));
        rules.extend(by_ways(OWN_WAYS));
    }
    rules.push(rule("straight", [], goto("senders")));
    rules
}

/// Is it for a node of this cluster that has this port? What is not, passes.
fn towards() -> Vec<Rule> {
    let mut rules = Vec::from(to_nodes(
        [
            "to-master-v4",
            "to-master-v6",
            "to-worker-v4",
            "to-worker-v6",
            "to-node-v4",
            "to-node-v6",
        ],
        "sources",
    ));
    rules.extend([
        // An address of this node that is in no file. No other node knows that it is one, and so
        // lets its pods' packets pass, and masquerades them.
        rule(
            "to-here",
            [port_in("own_ports"), Match::DestinationIsLocal],
            goto("through"),
        ),
        // Also an address that leads nowhere, as this node's own does until it has it: the kernel would answer that.
        rule(
            "to-everybody",
            [port_in("own_ports"), Match::DestinationIsNotForeign],
            goto("senders"),
        ),
    ]);
    rules
}

/// A pod's packet to another node would arrive there masqueraded, with the address of this node: it has to be stopped here.
fn to_nodes(names: [&'static str; 6], chain: &'static str) -> [Rule; 6] {
    use Field::{DestinationV4, DestinationV6};
    let [master4, master6, worker4, worker6, node4, node6] = names;
    let to = |name, field, nodes, ports| {
        rule(name, [in_set([field], nodes), port_in(ports)], goto(chain))
    };
    [
        to(master4, DestinationV4, "masters4", "master_ports"),
        to(master6, DestinationV6, "masters6", "master_ports"),
        to(worker4, DestinationV4, "workers4", "worker_ports"),
        to(worker6, DestinationV6, "workers6", "worker_ports"),
        to(node4, DestinationV4, "nodes4", "extra_ports"),
        to(node6, DestinationV6, "nodes6", "extra_ports"),
    ]
}

/// Who sent it? Whoever is not let in by name here, is not let in.
fn senders(policy: &Policy) -> Vec<Rule> {
    use Field::{SourceV4, SourceV6};
    let known = if has_two_paths(policy) {
        "known-node"
    } else {
        "known"
    };
    let node = |name, field, set| rule(name, [in_set([field], set)], goto(known));
    let router = |name, field, set| {
        let mut matches = vec![in_set([field], set)];
        matches.extend(policy.inbound.as_ref().map(|_| port_in("router_ports")));
        rule(name, matches, goto("known"))
    };
    let mut rules = vec![
        node("from-node-v4", SourceV4, "nodes4"),
        node("from-node-v6", SourceV6, "nodes6"),
        router("from-router-v4", SourceV4, "routers4"),
        router("from-router-v6", SourceV6, "routers6"),
        router("from-router-range-v4", SourceV4, "router_ranges4"),
        router("from-router-range-v6", SourceV6, "router_ranges6"),
    ];
    rules.extend(pods(["from-pod-v4", "from-pod-v6"]));
    rules.push(rule("from-stranger", [], goto("stranger")));
    rules
}

/// Whether the reverse path check must allow for a tunnel.
fn has_two_paths(policy: &Policy) -> bool {
    policy.reverse_path && policy.tunnel().is_some()
}

/// On its way to another node. Whose gateway this node is, by its files or by its bridge, is judged by who sent it.
fn passed_on(policy: &Policy, around: &Surroundings) -> Vec<Rule> {
    use Field::{DestinationV4, DestinationV6, SourceV4, SourceV6};
    let mut rules = Vec::new();
    let has_bridges = !sets::bridges(policy, around).is_empty();
    if policy.role.is_worker() && (has_bridges || !policy.gateway_for.is_empty()) {
        rules.push(rule(
            "passed-on-changed",
            [Match::DestinationChanged],
            goto("through"),
        ));
    }
    if !policy.gateway_for.is_empty() {
        let behind = |name, field, set| rule(name, [in_set([field], set)], goto("senders"));
        rules.extend([
            behind("from-behind-v4", SourceV4, "behind4"),
            behind("from-behind-v6", SourceV6, "behind6"),
            behind("to-behind-v4", DestinationV4, "behind4"),
            behind("to-behind-v6", DestinationV6, "behind6"),
        ]);
    }
    if has_bridges {
        // br_netfilter shows frames that the bridge carries from one port to another. Those bear a card of somebody else,
        // and still the address of whoever sent them.
        rules.extend([
            rule(
                "to-a-card-here",
                [in_set([Field::FrameDestination], "cards")],
                goto("through"),
            ),
            rule(
                "by-bridge",
                [in_set([Field::Device], "bridges")],
                goto("senders"),
            ),
        ]);
    }
    rules.push(rule("passed-on-other", [], goto("through")));
    rules
}

/// What came by a way on which a peer's address proves nothing: the cluster's pods or nobody.
fn through() -> Vec<Rule> {
    let mut rules = Vec::from(pods(["through-pod-v4", "through-pod-v6"]));
    rules.push(rule("through-other", [], goto("relayed")));
    rules
}

/// The cluster's pods, whose ports decide.
fn pods(names: [&'static str; 2]) -> [Rule; 2] {
    let [v4, v6] = names;
    let from = |name, field, set| rule(name, [in_set([field], set)], goto("pods"));
    [
        from(v4, Field::SourceV4, "pods4"),
        from(v6, Field::SourceV6, "pods6"),
    ]
}

/// Whoever was let in by name: does an answer find the way that the packet came by?
fn known(policy: &Policy, around: &Surroundings) -> Vec<Rule> {
    if !policy.reverse_path {
        return Vec::new();
    }
    let mut rules = Vec::new();
    if !sets::many_ways(policy, around).0.is_empty() {
        let many = |name, field, set| {
            let device = in_set([Field::Device], "many_ways_devices");
            rule(name, [in_set([field], set), device], Verdict::Accept)
        };
        rules.extend([
            many("many-ways-v4", Field::SourceV4, "many_ways4"),
            many("many-ways-v6", Field::SourceV6, "many_ways6"),
        ]);
    }
    rules.push(rule(
        "reverse-path",
        [Match::ReversePathMissing],
        goto("spoofed"),
    ));
    rules
}

/// IPVS redirects behind the rules above: to this node within `input`, to others by way of `output`. Both times nobody but a
/// pod may have sent it.
fn redirected() -> Vec<Chain> {
    let pod = |name, field, set| {
        rule(
            name,
            [in_set([field], set), port_in("pod_ports")],
            Verdict::Accept,
        )
    };
    let opened = |name, protocol| {
        let set = "port_numbers";
        rule(name, [Match::OpenedTo { protocol, set }], Verdict::Accept)
    };
    let mut sent = vec![rule(
        "sent-by-this-node",
        [Match::SourceIsLocal],
        Verdict::Accept,
    )];
    sent.extend(to_nodes(
        [
            "redirected-to-master-v4",
            "redirected-to-master-v6",
            "redirected-to-worker-v4",
            "redirected-to-worker-v6",
            "redirected-to-node-v4",
            "redirected-to-node-v6",
        ],
        "redirected",
    ));
    vec![
        chain(
            "redirected",
            None,
            vec![
                pod("redirected-pod-v4", Field::SourceV4, "pods4"),
                pod("redirected-pod-v6", Field::SourceV6, "pods6"),
                rule("redirected-other", [], goto("relayed")),
            ],
        ),
        chain(
            "redirected-here",
            None,
            vec![
                rule(
                    "redirected-loopback-device",
                    [Match::LoopbackDevice],
                    Verdict::Accept,
                ),
                // It was for such a port from the beginning, and was judged then.
                opened("opened-to-tcp", Protocol::Tcp),
                opened("opened-to-udp", Protocol::Udp),
                opened("opened-to-sctp", Protocol::Sctp),
                rule("redirected-here-other", [], goto("redirected")),
            ],
        ),
        chain("redirected-away", None, sent),
        chain(
            "input-redirected",
            filter(Hook::Input, REDIRECTED),
            vec![rule(
                "redirected-own-port",
                [port_in("own_ports")],
                goto("redirected-here"),
            )],
        ),
        chain(
            "output",
            filter(Hook::Output, FIRST),
            vec![rule(
                "output-isolated-port",
                [is_numbered()],
                goto("redirected-away"),
            )],
        ),
    ]
}

/// The ends of packets, one for each reason. Counting, telling and dropping are rules of their own, so that what a set lacks
/// or has no room for is dropped all the same.
fn drops() -> Vec<Chain> {
    let names = [
        [
            "count-stranger",
            "tell-stranger-v4",
            "tell-stranger-v6",
            "drop-stranger",
        ],
        ["count-pod", "tell-pod-v4", "tell-pod-v6", "drop-pod"],
        [
            "count-relayed",
            "tell-relayed-v4",
            "tell-relayed-v6",
            "drop-relayed",
        ],
        [
            "count-spoofed",
            "tell-spoofed-v4",
            "tell-spoofed-v6",
            "drop-spoofed",
        ],
    ];
    let reasons = COUNTED_SETS.into_iter().zip(TOLD_SETS).zip(names);
    reasons
        .map(|((counted, [told4, told6]), [count, tell4, tell6, drop])| {
            use Field::{DestinationPort, DestinationV4, DestinationV6, Family, Protocol};
            let silent = |name| Rule {
                verdict: None,
                ..rule(name, [], Verdict::Accept)
            };
            let tell = |name, [source, destination]: [Field; 2], set| Rule {
                remembers: Some(Remembrance {
                    fields: vec![source, destination, Protocol, DestinationPort],
                    set,
                    renews: false,
                }),
                ..silent(name)
            };
            let rules = vec![
                Rule {
                    matches: vec![in_set([Family, Protocol, DestinationPort], counted)],
                    ..silent(count)
                },
                tell(tell4, [Field::SourceV4, DestinationV4], told4),
                tell(tell6, [Field::SourceV6, DestinationV6], told6),
                rule(drop, [], Verdict::Drop),
            ];
            chain(counted, None, rules)
        })
        .collect()
}

fn chain(name: &'static str, base: Option<Base>, rules: Vec<Rule>) -> Chain {
    Chain { name, base, rules }
}

fn filter(hook: Hook, priority: i32) -> Option<Base> {
    let kind = Kind::Filter;
    Some(Base {
        kind,
        hook,
        priority,
    })
}

fn rule(name: &'static str, matches: impl Into<Vec<Match>>, verdict: Verdict) -> Rule {
    Rule {
        name,
        matches: matches.into(),
        counter: None,
        remembers: None,
        verdict: Some(verdict),
    }
}

fn goto(chain: &'static str) -> Verdict {
    Verdict::Goto(chain)
}

fn in_set(fields: impl Into<Vec<Field>>, set: &'static str) -> Match {
    Match::InSet {
        fields: fields.into(),
        set,
    }
}

/// Whether the destination port's number is that of an isolated port, of whatever protocol.
fn is_numbered() -> Match {
    in_set([Field::DestinationPort], "port_numbers")
}

fn is_to_loopback() -> Match {
    Match::DestinationIn(IpRange::parse("127.0.0.0/8").expect("a range"))
}

fn port_in(set: &'static str) -> Match {
    in_set([Field::Protocol, Field::DestinationPort], set)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use config::guard::Role;

    use super::*;

    /// Of a node that has everything there may be.
    fn full(role: Role) -> Ruleset {
        let mut policy = Policy::shut("acme", "n", Some(role));
        let range = |text: &str| IpRange::parse(text).unwrap();
        policy.routers.insert(
            "edge".to_owned(),
            vec![range("192.0.2.1"), range("192.0.2.128/25")],
        );
        policy.gateway_for = vec![range("10.8.0.0/24")];
        let mut around = Surroundings {
            bridges: [2].into(),
            has_ipvs: true,
            ..Surroundings::default()
        };
        around.routes.add(range("0.0.0.0/0"), [2, 3]);
        compile(&policy, &around)
    }

    #[test]
    fn names_are_unique_and_what_is_named_exists() {
        for role in Role::ALL {
            let ruleset = full(role);
            let mut names = HashSet::new();
            for (_, rule) in ruleset.rules() {
                assert!(names.insert(rule.name), "{}", rule.name);
                for it in &rule.matches {
                    if let Match::InSet { set, fields } = it {
                        let set = ruleset.set(set).unwrap();
                        assert_eq!(set.key.len(), fields.len(), "{}", rule.name);
                    }
                }
                assert!(ruleset.without(rule.name).is_some());
            }
            let mut known: HashSet<&str> = HashSet::new();
            for chain in &ruleset.chains {
                for rule in &chain.rules {
                    if let Some(Verdict::Goto(to)) = rule.verdict {
                        assert!(known.contains(to), "{to} stands after {}", chain.name);
                    }
                }
                known.insert(chain.name);
            }
        }
    }

    #[test]
    fn only_what_runs_pods_tracks_connections() {
        let tracks = |role| {
            let policy = Policy::shut("acme", "n", Some(role));
            let ruleset = compile(&policy, &Surroundings::default());
            let is_stateful = |rule: &Rule| {
                let stateful = [Match::DestinationChanged, Match::Answer];
                rule.matches.iter().any(|it| stateful.contains(it))
            };
            let is_nat = |chain: &Chain| chain.base.is_some_and(|it| it.kind == Kind::Nat);
            let mut rules = ruleset.rules();
            rules.any(|(_, rule)| is_stateful(rule)) || ruleset.chains.iter().any(is_nat)
        };
        assert!(!tracks(Role::Master) && tracks(Role::Worker) && tracks(Role::Single));
    }
}
