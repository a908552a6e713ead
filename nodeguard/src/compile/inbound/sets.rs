//! The sets of default deny.

use std::collections::BTreeSet;
use std::net::IpAddr;

use config::guard::{DevicePattern, IpProtocol, PortRange, Protocol};
use config::net::IpRange;

use super::super::sets::{MOST_WAYS, TOLD, address_sets, datum, port_set, range_sets};
use super::{DENIALS, Untracked, deny_list, expose, pair};
use crate::policy::Policy;
use crate::policy::inbound::{
    DISCOVERY_TYPES, DNS_PORT, ICMPV6_UNREACHABLE, Inbound, link_local, within, without,
};
use crate::ruleset::{Datum, Element, KeyPart, Memory, Set};
use crate::surroundings::Surroundings;

/// An idle entry outlives several of the daemon's readings, and a port scan soon makes room again.
const AUDITED: Memory = Memory {
    seconds: 30,
    most: 4096,
};

pub(super) const ADDRESS: [KeyPart; 2] = [KeyPart::V4, KeyPart::V6];

pub(in super::super) fn sets(
    policy: &Policy,
    inbound: &Inbound,
    around: &Surroundings,
) -> Vec<Set> {
    let protocols = |name, all: &[IpProtocol]| {
        Set::of(
            name,
            &[KeyPart::Protocol],
            all.iter().map(|it| vec![(*it).into()]),
        )
    };
    let router_ports = inbound.router_ports.iter().map(|it| (Protocol::Tcp, *it));
    let dns_ports = [Protocol::Tcp, Protocol::Udp].map(|it| (it, DNS_PORT));
    let discovery = DISCOVERY_TYPES.map(|it| vec![Datum::IcmpV6Type(it)]);
    let mut sets = vec![
        internal_devices(&inbound.internal_devices),
        port_set("router_ports", &router_ports.collect()),
        super::host_ports::set(policy, inbound),
        super::host_ports::master_set(),
        port_set("dns_ports", &dns_ports.into()),
        protocols("icmp_protocols", &[IpProtocol::ICMP, IpProtocol::ICMPV6]),
        protocols("with_ports", &Protocol::ALL.map(Into::into)),
        Set::of("discovery_types", &[KeyPart::IcmpV6Type], discovery),
        Set::of(
            "unreachable_types",
            &[KeyPart::IcmpV6Type],
            ICMPV6_UNREACHABLE.map(|it| vec![Datum::IcmpV6Type(it)]),
        ),
    ];
    let cluster = [&policy.pods[..], &inbound.services].concat();
    for (names, ranges) in [
        (pair!("cluster"), &cluster),
        (pair!("ways_pods"), &around.routes.pod_subnets(policy)),
        (pair!("deny"), &inbound.deny),
        (pair!("allow"), &[&cluster[..], &inbound.allow].concat()),
        (pair!("name_servers"), &inbound.name_servers),
    ] {
        sets.extend(range_sets(names, ranges));
    }
    sets.extend(expose::sets(inbound));
    sets.extend(deny_list::sets(inbound));
    // Link-local addresses come and go with the pods.
    let mut own = Vec::from_iter(around.addresses.iter().copied());
    own.retain(|it| !it.is_loopback() && !within(&cluster, *it) && !within(&link_local(), *it));
    sets.extend(address_sets(
        pair!("ways_local"),
        own.iter().copied().map(IpRange::single).collect(),
    ));
    sets.extend(Untracked::of(policy, around).sets(inbound, &own));
    sets.extend(port_ways(policy, inbound, around));
    for (it, address) in ADDRESS.into_iter().enumerate() {
        let key = [address, address, KeyPart::Protocol, KeyPart::Port];
        let dynamic = |name, key, memory, counted| Set {
            memory: Some(memory),
            counted,
            ..Set::of(name, key, [])
        };
        sets.extend(DENIALS.map(|denial| dynamic(denial.logged[it], &key[..], TOLD, false)));
        sets.push(dynamic(pair!("audit_ports")[it], &key[1..], AUDITED, true));
        sets.push(dynamic(
            pair!("audit_others")[it],
            &key[1..3],
            AUDITED,
            true,
        ));
    }
    sets
}

/// By name, so that a device is classified from its first packet, with or without a daemon.
fn internal_devices(patterns: &[DevicePattern]) -> Set {
    let is_covered = |it: &DevicePattern| {
        patterns
            .iter()
            .any(|other| other != it && other.matches(it.as_str()))
    };
    let widest = patterns.iter().filter(|it| !is_covered(it));
    intervals(
        "internal_devices",
        &[KeyPart::DeviceName],
        widest.cloned().map(Element::Devices).collect(),
    )
}

pub(super) fn intervals(name: &'static str, key: &[KeyPart], elements: BTreeSet<Element>) -> Set {
    Set {
        interval: true,
        elements: elements.into_iter().collect(),
        ..Set::of(name, key, [])
    }
}

pub(super) fn port_ranges(name: &'static str, ranges: &[PortRange]) -> Set {
    let span = |it: &PortRange| Element::Spans(vec![[it.first, it.last].map(Datum::Port)]);
    let spans = without(ranges, &[]).iter().map(span).collect();
    intervals(name, &[KeyPart::Port], spans)
}

/// The fast path of peers that may reach only some ports: routers, and the tunnels of nodes.
fn port_ways(policy: &Policy, inbound: &Inbound, around: &Surroundings) -> [Set; 2] {
    let nodes: BTreeSet<IpAddr> = policy.node_addresses().collect();
    let routers = policy
        .routers
        .values()
        .flatten()
        .filter_map(IpRange::address);
    let mut allowed = Vec::new();
    for router in routers.filter(|it| !nodes.contains(it)) {
        allowed.extend(
            inbound
                .router_ports
                .iter()
                .map(|port| (router, Protocol::Tcp, *port)),
        );
    }
    let tunnel = inbound.tunnel.as_ref();
    for port in policy.vxlan_ports().chain(tunnel.map(|it| it.port)) {
        allowed.extend(nodes.iter().map(|node| (*node, Protocol::Udp, port)));
    }
    let own: Vec<IpAddr> = policy.own_addresses().collect();
    let mut ways = [Vec::new(), Vec::new()];
    for (peer, protocol, port) in allowed.into_iter().filter(|it| !own.contains(&it.0)) {
        let carrier = tunnel.filter(|it| protocol == Protocol::Udp && port != it.port);
        let direct = around
            .routes
            .ways_to(peer)
            .filter(|_| carrier.is_none_or(|it| !it.required));
        for device in direct.chain(carrier.and_then(|it| around.indices.get(&it.device).copied())) {
            for own in own.iter().filter(|own| own.is_ipv4() == peer.is_ipv4()) {
                let way = vec![
                    datum(peer),
                    datum(*own),
                    Datum::Device(device),
                    Datum::Protocol(protocol),
                    Datum::Port(port),
                ];
                ways[usize::from(peer.is_ipv6())].push(way);
            }
        }
    }
    [0, 1].map(|it| {
        let key = [
            ADDRESS[it],
            ADDRESS[it],
            KeyPart::Device,
            KeyPart::Protocol,
            KeyPart::Port,
        ];
        Set::of(
            pair!("ways_ports")[it],
            &key,
            ways[it].drain(..).take(MOST_WAYS),
        )
    })
}
