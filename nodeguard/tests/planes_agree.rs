//! For any policy and packet: the compiled ruleset does what the reference verdict says, at every
//! stage, and BPF drops nothing that nftables lets through.
#![allow(clippy::unwrap_used)]

mod cases;

use std::collections::BTreeSet;
use std::net::IpAddr;

use config::guard::{IpProtocol, Protocol};
use ebpf_common::decide::Action;
use ebpf_common::inbound::{Conntrack, decide};
use ebpf_common::packet::Flow;
use ebpf_common::table::{Family as WireFamily, Transport};
use nodeguard::bpf::Tables;
use nodeguard::compile::{AUDIT_COUNTER, DENIALS, compile};
use nodeguard::devices::{Device, Devices, Make, Nature};
use nodeguard::policy::Policy;
use nodeguard::ruleset::{
    Datum, Element, Family, Field, Hook, Kind, Match, NOTRACK, Rule, Ruleset,
    Verdict as RuleVerdict,
};
use nodeguard::surroundings::{OtherFirewall, Surroundings};
use nodeguard::verdict::{Packet, Pass, Reason, Stage, Verdict, judge};

use cases::{ADDRESSES, Case, DEVICES, ROUTES, Random, bpf_must_drop};

/// Calls `check` with seeded policies, each with its packets.
fn for_all(seeds: u64, mut check: impl FnMut(u64, &Policy, &[Case])) {
    for seed in 0..seeds {
        let mut random = Random(seed);
        let policy = cases::policy(&random.config());
        let cases: Vec<Case> = (0..1000).map(|_| random.case(&policy)).collect();
        check(seed, &policy, &cases);
    }
}

fn index(device: &str) -> u32 {
    DEVICES
        .iter()
        .zip(2..)
        .find(|(it, _)| **it == device)
        .map_or(1, |it| it.1)
}

fn around() -> Surroundings {
    let mut around = Surroundings {
        indices: DEVICES.map(|it| (it.to_owned(), index(it))).into(),
        addresses: devices().addresses,
        other_firewall: OtherFirewall::Absent,
        ..Surroundings::default()
    };
    for (range, device, gateway) in ROUTES {
        around.routes.add(range.parse().unwrap(), [index(device)]);
        if let Some(gateway) = gateway {
            around
                .routes
                .add_gateway(range.parse().unwrap(), gateway.parse().unwrap());
        }
    }
    around
}

fn devices() -> Devices {
    let device = |name: &str| Device {
        name: name.to_owned(),
        nature: Nature::Ethernet,
        make: Make::Card,
        card: None,
    };
    Devices {
        links: DEVICES.map(|it| (index(it), device(it))).into(),
        addresses: ADDRESSES.map(|(it, _)| it.parse().unwrap()).into(),
        addressed: DEVICES.map(index).into(),
        ..Devices::default()
    }
}

/// What the ruleset does to a packet at a hook, and what has counted it.
fn run(ruleset: &Ruleset, case: &Case, stage: Stage) -> (bool, Vec<&'static str>) {
    let hook = match stage {
        Stage::Arrival => Hook::Prerouting,
        Stage::Delivery | Stage::ChangedDelivery => Hook::Input,
        Stage::Forwarding | Stage::ChangedForwarding => Hook::Forward,
    };
    let mut counted = Vec::new();
    let is_base = |chain: &&nodeguard::ruleset::Chain| chain.base.is_some_and(|it| it.hook == hook);
    let first = ruleset
        .chains
        .iter()
        .filter(is_base)
        .filter(|it| !it.name.starts_with(NOTRACK))
        .min_by_key(|it| it.base.map(|base| base.priority));
    let Some(mut chain) = first else {
        return (true, counted);
    };
    // An answer is never the first packet of a connection.
    let asks_once = chain.base.is_some_and(|it| it.kind == Kind::Nat);
    if asks_once && case.packet.way.is_answer {
        return (true, counted);
    }
    let mut next = 0;
    let mut callers = Vec::new();
    let named = |name| ruleset.chains.iter().find(|it| it.name == name).unwrap();
    loop {
        let verdict = match chain.rules.get(next) {
            None => Some(RuleVerdict::Return),
            Some(rule) if matches(ruleset, rule, case, stage, &mut counted) => {
                counted.extend(rule.counter);
                rule.verdict
            }
            Some(_) => None,
        };
        next += 1;
        match verdict {
            None => {}
            Some(
                RuleVerdict::Accept
                | RuleVerdict::Label(_)
                | RuleVerdict::Untrack
                | RuleVerdict::Pin(_),
            ) => {
                return (true, counted);
            }
            Some(RuleVerdict::Drop) => return (false, counted),
            Some(RuleVerdict::Goto(name)) => (chain, next) = (named(name), 0),
            Some(RuleVerdict::Jump(name)) => {
                callers.push((chain, next));
                (chain, next) = (named(name), 0);
            }
            Some(RuleVerdict::Return) => match callers.pop() {
                Some(caller) => (chain, next) = caller,
                // The base chain's policy accepts.
                None => return (true, counted),
            },
        }
    }
}

fn matches(
    ruleset: &Ruleset,
    rule: &Rule,
    case: &Case,
    stage: Stage,
    counted: &mut Vec<&'static str>,
) -> bool {
    let packet = &case.packet;
    rule.matches.iter().all(|it| match it {
        Match::LoopbackDevice => packet.way.by_loopback,
        Match::DestinationIn(range) => range.contains(packet.destination),
        Match::DestinationIsLocal => packet.way.is_here,
        Match::Forwarded => matches!(stage, Stage::Forwarding | Stage::ChangedForwarding),
        Match::DestinationChanged => {
            matches!(stage, Stage::ChangedDelivery | Stage::ChangedForwarding)
        }
        Match::Answer => packet.way.is_answer,
        // Any program can exempt a packet from tracking, which must not change its verdict.
        Match::Untracked => !packet.way.is_answer && !packet.way.is_related,
        Match::PortBetween(first, last) => (*first..=*last).contains(&packet.port),
        Match::AckOrReset => packet.way.is_answer,
        Match::Syn => packet.protocol == Protocol::Tcp.into() && !packet.way.is_answer,
        Match::IcmpUnreachable => {
            packet.source.is_ipv4() && (packet.protocol, packet.port) == (IpProtocol::ICMP, 3)
        }
        Match::IcmpTimeExceeded => {
            packet.source.is_ipv4() && (packet.protocol, packet.port) == (IpProtocol::ICMP, 11)
        }
        Match::ToLoopbackDevice
        | Match::BothPortsAre(_)
        | Match::SocketIsWildcard(_)
        | Match::HasSocket
        | Match::VxlanHeader => unreachable!("only in `notrack` chains"),
        Match::Original => !packet.way.is_answer,
        Match::Established => !packet.way.is_related,
        Match::Labelled(_) => false,
        Match::Related => packet.way.is_related,
        Match::Is(field, value) => datum(*field, case) == Some(*value),
        Match::IsNot(field, value) => datum(*field, case) != Some(*value),
        Match::DeviceNamed(name) => name == case.device,
        Match::DestinationIsNotForeign => packet.way.is_here || packet.way.is_to_group,
        Match::DestinationIsForeign => !packet.way.is_here && !packet.way.is_to_group,
        Match::SourceIsLocal => packet.way.is_from_here,
        Match::OpenedTo { .. } => unreachable!("there is no IPVS"),
        Match::ReversePathMissing => !packet.way.reverse_path,
        Match::InSet { fields, set } => {
            let set = ruleset.set(set).unwrap();
            let data: Option<Vec<Datum>> = fields.iter().map(|field| datum(*field, case)).collect();
            let found = set
                .elements
                .iter()
                .any(|element| match (element, data.as_deref()) {
                    (Element::Value(value), Some(data)) => value == data,
                    (Element::Range(range), Some([it])) => range.contains(it.address().unwrap()),
                    (Element::Spans(spans), Some(data)) => spans
                        .iter()
                        .zip(data)
                        .all(|([first, last], it)| (first..=last).contains(&it)),
                    (Element::Devices(pattern), _) => pattern.matches(case.device),
                    _ => false,
                });
            if found && set.counted {
                counted.push(set.name);
            }
            found
        }
    })
}

fn datum(field: Field, case: &Case) -> Option<Datum> {
    let packet = &case.packet;
    let v4 = |address| match address {
        IpAddr::V4(it) => Some(Datum::V4(it)),
        IpAddr::V6(_) => None,
    };
    let v6 = |address| match address {
        IpAddr::V6(it) => Some(Datum::V6(it)),
        IpAddr::V4(_) => None,
    };
    match field {
        Field::SourceV4 => v4(packet.source),
        Field::SourceV6 => v6(packet.source),
        Field::DestinationV4 => v4(packet.destination),
        Field::DestinationV6 => v6(packet.destination),
        Field::Family if packet.source.is_ipv4() => Some(Datum::Family(Family::V4)),
        Field::Family => Some(Datum::Family(Family::V6)),
        Field::Protocol => Some(packet.protocol.into()),
        Field::ProtocolV4 => v4(packet.source).map(|_| packet.protocol.into()),
        Field::NextHeader => v6(packet.source).map(|_| packet.protocol.into()),
        Field::DestinationPort => Some(Datum::Port(packet.port)),
        Field::Device => Some(Datum::Device(index(case.device))),
        Field::IcmpV6Type if packet.protocol == IpProtocol::ICMPV6 && packet.source.is_ipv6() => {
            Some(Datum::IcmpV6Type(packet.port.try_into().unwrap()))
        }
        Field::SourcePort
        | Field::OutputDevice
        | Field::IcmpV6Type
        | Field::DeviceName
        | Field::FrameDestination => None,
    }
}

fn flow(packet: &Packet) -> Flow {
    let bytes = |address: IpAddr| match address {
        IpAddr::V4(it) => {
            let mut bytes = [0; 16];
            bytes[..4].copy_from_slice(&it.octets());
            bytes
        }
        IpAddr::V6(it) => it.octets(),
    };
    Flow {
        family: if packet.source.is_ipv4() {
            WireFamily::V4
        } else {
            WireFamily::V6
        },
        transport: Transport::numbered(packet.protocol.0),
        source: bytes(packet.source),
        destination: bytes(packet.destination),
        source_port: 50000,
        destination_port: packet.port,
        opens: !packet.way.is_answer,
        ..Flow::EMPTY
    }
}

/// A table that has an entry for the packet if it is a reply.
struct TrackedReplies<'a>(&'a Packet);

impl Conntrack for TrackedReplies<'_> {
    fn is_available(&self) -> bool {
        true
    }

    fn lacks(&self, _: &Flow) -> bool {
        !self.0.way.is_answer
    }
}

/// The reference verdict at each stage that the packet can reach.
fn verdicts(policy: &Policy, packet: &Packet) -> Vec<(Stage, Verdict)> {
    let stages = match packet.way.is_here || packet.way.is_to_group {
        true => [Stage::Arrival, Stage::Delivery, Stage::ChangedDelivery],
        false => [Stage::Arrival, Stage::Forwarding, Stage::ChangedForwarding],
    };
    let mut verdicts = Vec::from(stages.map(|it| (it, judge(policy, packet, it))));
    // What is dropped is not delivered. By another name it may have arrived all the same.
    if matches!(verdicts[0].1, Verdict::Drop(_)) {
        verdicts.retain(|(stage, _)| *stage != Stage::Delivery);
    }
    verdicts
}

/// Whether the ruleset reaches the verdict, and counts the packet under its reason.
fn agrees(ruleset: &Ruleset, case: &Case, stage: Stage, verdict: &Verdict) -> bool {
    let (passes, counted) = run(ruleset, case, stage);
    match verdict {
        Verdict::Pass(Pass::Audited(_)) => passes && counted == [AUDIT_COUNTER],
        Verdict::Pass(_) => passes && counted.is_empty(),
        Verdict::Drop(reason) => {
            let family = usize::from(case.packet.source.is_ipv6());
            let denial = DENIALS.iter().find(|it| it.reason == *reason);
            let counter = denial.map_or(reason.as_str(), |it| it.counters[family]);
            !passes && counted.strip_prefix(&[AUDIT_COUNTER]).unwrap_or(&counted) == [counter]
        }
    }
}

#[test]
fn the_ruleset_does_what_the_reference_says() {
    let mut reasons = BTreeSet::new();
    for_all(100, |seed, policy, cases| {
        let (running, at_boot) = (
            compile(policy, &around()),
            compile(policy, &Surroundings::default()),
        );
        for case in cases {
            for (stage, verdict) in verdicts(policy, &case.packet) {
                let needs_routes = case.packet.way.is_from_routed_pod;
                assert!(
                    agrees(&running, case, stage, &verdict)
                        && (needs_routes || agrees(&at_boot, case, stage, &verdict)),
                    "seed {seed}, {stage:?}: {:?}, expected {verdict:?}\n{case:?}\n{:?}",
                    run(&running, case, stage),
                    policy.inbound
                );
                if let Verdict::Drop(reason) = verdict {
                    reasons.insert(reason);
                }
            }
        }
    });
    assert_eq!(reasons, Reason::ALL.into());
}

/// Shows that the generated packets reach every rule, and that no rule is redundant.
#[test]
fn without_any_one_rule_of_default_deny_a_verdict_differs() {
    let (mut all, mut needed) = (BTreeSet::new(), BTreeSet::new());
    for_all(100, |_, policy, cases| {
        // Without routes the fast paths are empty, and cannot stand in for the missing rule.
        let mut around = Surroundings::default();
        for (range, _, gateway) in ROUTES {
            if let Some(gateway) = gateway {
                around
                    .routes
                    .add_gateway(range.parse().unwrap(), gateway.parse().unwrap());
            }
        }
        let ruleset = compile(policy, &around);
        let basic = compile(
            &Policy {
                inbound: None,
                ..policy.clone()
            },
            &around,
        );
        let is_new = |it: &&Rule| basic.rules().all(|(_, old)| old.name != it.name);
        // Replies, the cache and the hosts' ports are tested on the kernel.
        let others = [
            "-way-",
            "cache",
            "untracked",
            "answer",
            "host-port",
            "master-port",
            "pin-",
            // A second line of defence: no valid policy exposes an isolated port.
            "admitted-isolated-port",
        ];
        let is_judging = |it: &&Rule| {
            it.remembers.is_none() && !others.iter().any(|part| it.name.contains(part))
        };
        for rule in ruleset
            .rules()
            .map(|(_, it)| it)
            .filter(is_new)
            .filter(is_judging)
        {
            all.insert(rule.name);
            if needed.contains(rule.name) {
                continue;
            }
            let mutant = ruleset.without(rule.name).unwrap();
            let differs = |case: &Case| {
                matches(&ruleset, rule, case, Stage::Arrival, &mut Vec::new())
                    && verdicts(policy, &case.packet)
                        .iter()
                        .any(|(stage, verdict)| !agrees(&mutant, case, *stage, verdict))
            };
            if cases.iter().any(differs) {
                needed.insert(rule.name);
            }
        }
    });
    let redundant: Vec<_> = all.difference(&needed).collect();
    assert!(!all.is_empty() && redundant.is_empty(), "{redundant:?}");
}

#[test]
fn bpf_drops_what_nftables_drops_and_nothing_else() {
    for_all(100, |seed, policy, cases| {
        let tables = Tables::on(policy, &devices());
        for case @ Case { packet, device } in cases {
            // Nothing is attached to loopback.
            if packet.way.by_loopback {
                continue;
            }
            let verdict = judge(policy, packet, Stage::Arrival);
            let action = decide(
                &flow(packet),
                index(device),
                &tables,
                &TrackedReplies(packet),
            );
            let is_right = match (action, &verdict) {
                (Action::Pass, _) => !bpf_must_drop(policy, packet),
                (_, Verdict::Pass(_)) => false,
                (Action::Drop { reason, .. }, Verdict::Drop(expected)) => {
                    // A packet to an isolated port may have two reasons against it, and BPF knows one.
                    let is_by_port = ebpf_common::table::Reason::BY_PORT.contains(&reason);
                    Reason::from(reason) == *expected
                        || is_by_port && (*expected == Reason::Relayed || policy.inbound.is_some())
                }
            };
            assert!(
                is_right,
                "seed {seed}: {action:?}, expected {verdict:?}\n{case:?}"
            );
        }
    });
}
