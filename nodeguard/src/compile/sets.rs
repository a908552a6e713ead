//! The sets: ports, who is who, and by which devices peers come.

use std::collections::BTreeSet;
use std::net::IpAddr;

use config::guard::Protocol;
use config::net::IpRange;

use super::COUNTED_SETS;
use crate::policy::{Owner, Policy};
use crate::ruleset::{Datum, Element, Family, KeyPart, Memory, Set};
use crate::surroundings::Surroundings;

/// Sets of those who were dropped, by reason as in [`COUNTED_SETS`]: by IPv4 and by IPv6.
pub const TOLD_SETS: [[&str; 2]; 4] = [
    ["told_stranger4", "told_stranger6"],
    ["told_pod4", "told_pod6"],
    ["told_relayed4", "told_relayed6"],
    ["told_spoofed4", "told_spoofed6"],
];

/// Whoever is dropped is told of once in this time, and of so many at a time: a flood may come from anywhere.
pub(super) const TOLD: Memory = Memory {
    seconds: 10,
    most: 64,
};

/// What peers' packets are looked up in first. Beyond this many it would cost more memory than it saves time.
pub(super) const MOST_WAYS: usize = 100_000;

/// All sets.
pub(super) fn sets(policy: &Policy, around: &Surroundings) -> Vec<Set> {
    let isolated = policy.isolated();
    let ports = |wanted: &dyn Fn(&[Owner]) -> bool| -> BTreeSet<(Protocol, u16)> {
        let chosen = isolated.iter().filter(|(_, owners)| wanted(owners));
        chosen.map(|(port, _)| *port).collect()
    };
    let of = |owner: Owner| ports(&|owners| owners.contains(&owner));
    let pod_ports = isolated
        .keys()
        .copied()
        .filter(|(_, port)| policy.pod_ports.contains(port))
        .collect();
    let mut sets = vec![
        numbers(isolated.keys().map(|(_, port)| *port).collect()),
        port_set(
            "own_ports",
            &ports(&|owners| owners.iter().any(|owner| owner.covers(policy.role))),
        ),
        port_set("master_ports", &of(Owner::Masters)),
        port_set("worker_ports", &of(Owner::Workers)),
        port_set("extra_ports", &of(Owner::Nodes)),
        port_set("pod_ports", &pod_ports),
    ];
    let nodes = |wanted: &dyn Fn(&crate::policy::Node) -> bool| -> Vec<IpRange> {
        let chosen = policy.holders().filter(|(_, node)| wanted(node));
        let addresses = chosen.flat_map(|(_, node)| node.addresses.iter().copied());
        addresses.map(IpRange::single).collect()
    };
    let (hosts, ranges) = routers(policy);
    sets.extend(address_sets(
        ["masters4", "masters6"],
        nodes(&|node| node.role.is_master()),
    ));
    sets.extend(address_sets(
        ["workers4", "workers6"],
        nodes(&|node| node.role.is_worker()),
    ));
    sets.extend(address_sets(["nodes4", "nodes6"], nodes(&|_| true)));
    sets.extend(address_sets(["routers4", "routers6"], hosts));
    sets.extend(range_sets(["router_ranges4", "router_ranges6"], &ranges));
    sets.extend(range_sets(["pods4", "pods6"], &policy.pods));
    sets.extend(ways(policy, around));
    // A drop is counted by the element that names its port.
    let mut counted = Vec::new();
    for (protocol, port) in isolated.keys() {
        for family in [Family::V4, Family::V6] {
            counted.push(vec![
                Datum::Family(family),
                Datum::Protocol(*protocol),
                Datum::Port(*port),
            ]);
        }
    }
    let key = [KeyPart::Family, KeyPart::Protocol, KeyPart::Port];
    sets.extend(COUNTED_SETS.map(|name| Set {
        counted: true,
        ..Set::of(name, &key, counted.clone())
    }));
    for names in TOLD_SETS {
        for (name, address) in names.into_iter().zip([KeyPart::V4, KeyPart::V6]) {
            let key = [address, address, KeyPart::Protocol, KeyPart::Port];
            sets.push(Set {
                memory: Some(TOLD),
                ..Set::of(name, &key, [])
            });
        }
    }
    sets
}

/// Sets that only some nodes have, for rules that only they have.
pub(super) fn more_sets(policy: &Policy, around: &Surroundings) -> Vec<Set> {
    let mut sets = Vec::new();
    let (ranges, devices) = many_ways(policy, around);
    if !ranges.is_empty() {
        sets.extend(range_sets(["many_ways4", "many_ways6"], &ranges));
        sets.push(device_set("many_ways_devices", &devices));
    }
    if !policy.gateway_for.is_empty() {
        sets.extend(range_sets(["behind4", "behind6"], &policy.gateway_for));
    }
    let bridges = bridges(policy, around);
    if !bridges.is_empty() {
        sets.push(device_set("bridges", &bridges));
        let cards = around.cards.iter().map(|it| vec![Datum::Mac(*it)]);
        sets.push(Set::of("cards", &[KeyPart::Mac], cards));
    }
    sets
}

/// The numbers of all isolated ports. What every packet is asked has to be cheap: the kernel keeps
/// a set of 16-bit numbers as a bitmap. Which protocol's port it is, and whose, later chains ask.
fn numbers(ports: BTreeSet<u16>) -> Set {
    let ports = ports.into_iter().map(|port| vec![Datum::Port(port)]);
    Set::of("port_numbers", &[KeyPart::Port], ports)
}

pub(super) fn port_set(name: &'static str, ports: &BTreeSet<(Protocol, u16)>) -> Set {
    let element =
        |(protocol, port): &(Protocol, u16)| vec![Datum::Protocol(*protocol), Datum::Port(*port)];
    let key = [KeyPart::Protocol, KeyPart::Port];
    Set::of(name, &key, ports.iter().map(element))
}

fn device_set(name: &'static str, devices: &BTreeSet<u32>) -> Set {
    let devices = devices.iter().map(|it| vec![Datum::Device(*it)]);
    Set::of(name, &[KeyPart::Device], devices)
}

pub(super) fn datum(address: IpAddr) -> Datum {
    match address {
        IpAddr::V4(it) => Datum::V4(it),
        IpAddr::V6(it) => Datum::V6(it),
    }
}

pub(super) fn address_sets(names: [&'static str; 2], hosts: Vec<IpRange>) -> [Set; 2] {
    let of = |name, key, is_v4: bool| {
        let mine = hosts
            .iter()
            .map(IpRange::base)
            .filter(|it| it.is_ipv4() == is_v4);
        Set::of(name, &[key], mine.map(|it| vec![datum(it)]))
    };
    [
        of(names[0], KeyPart::V4, true),
        of(names[1], KeyPart::V6, false),
    ]
}

pub(super) fn range_sets(names: [&'static str; 2], ranges: &[IpRange]) -> [Set; 2] {
    let of = |name, key, is_v4: bool| {
        let mine: Vec<IpRange> = ranges
            .iter()
            .copied()
            .filter(|it| it.base().is_ipv4() == is_v4)
            .collect();
        Set {
            interval: true,
            elements: IpRange::outermost(mine)
                .into_iter()
                .map(Element::Range)
                .collect(),
            ..Set::of(name, &[key], [])
        }
    };
    [
        of(names[0], KeyPart::V4, true),
        of(names[1], KeyPart::V6, false),
    ]
}

/// The routers, as single addresses and as ranges.
fn routers(policy: &Policy) -> (Vec<IpRange>, Vec<IpRange>) {
    let routers = policy.routers.values().flatten().copied();
    routers.partition(|it| it.address().is_some())
}

/// Every peer that has an address of its own.
fn peers(policy: &Policy) -> impl Iterator<Item = IpAddr> {
    let nodes = policy
        .holders()
        .flat_map(|(_, node)| node.addresses.iter().copied());
    let routers = policy.routers.values().flatten();
    nodes.chain(routers.filter_map(IpRange::address))
}

/// Which peer comes to which address of this node by which device. One look-up lets nearly every peer's packet in that
/// the rules behind it would let in, too.
fn ways(policy: &Policy, around: &Surroundings) -> [Set; 2] {
    let own: Vec<IpAddr> = policy.own_addresses().collect();
    let mut ways = [Vec::new(), Vec::new()];
    if policy.reverse_path {
        // With default deny these sets open every port, so routers have their own.
        let peers: Vec<IpAddr> = match policy.inbound {
            Some(_) => policy.node_addresses().collect(),
            None => peers(policy).collect(),
        };
        let tunnel = policy
            .tunnel()
            .and_then(|it| around.indices.get(&it.device));
        let is_direct = policy.tunnel().is_none_or(|it| !it.required);
        for peer in peers.into_iter().filter(|it| !own.contains(it)) {
            let direct = around.routes.ways_to(peer).filter(|_| is_direct);
            for device in direct.chain(tunnel.copied()) {
                for own in own.iter().filter(|own| own.is_ipv4() == peer.is_ipv4()) {
                    let way = vec![datum(peer), datum(*own), Datum::Device(device)];
                    ways[usize::from(peer.is_ipv6())].push(way);
                }
            }
        }
    }
    if ways.iter().any(|it| it.len() > MOST_WAYS) {
        ways = Default::default();
    }
    let [v4, v6] = ways;
    [
        Set::of("ways4", &[KeyPart::V4, KeyPart::V4, KeyPart::Device], v4),
        Set::of("ways6", &[KeyPart::V6, KeyPart::V6, KeyPart::Device], v6),
    ]
}

/// The ranges of the files that are reached by several devices at once, and those devices: the kernel's check knows one of
/// them only.
pub(super) fn many_ways(policy: &Policy, around: &Surroundings) -> (Vec<IpRange>, BTreeSet<u32>) {
    let (mut ranges, mut devices) = (Vec::new(), BTreeSet::new());
    if policy.reverse_path {
        for range in policy.routers.values().flatten().chain(&policy.pods) {
            if let Some(ways) = around.routes.many_ways_to(range) {
                ranges.push(*range);
                devices.extend(ways);
            }
        }
    }
    (ranges, devices)
}

/// Bridges that peers are reached by, or on.
pub(super) fn bridges(policy: &Policy, around: &Surroundings) -> BTreeSet<u32> {
    if around.bridges.is_empty() {
        return BTreeSet::new();
    }
    let ways: BTreeSet<u32> = peers(policy)
        .flat_map(|peer| around.routes.ways_to(peer))
        .collect();
    around.bridges.intersection(&ways).copied().collect()
}
