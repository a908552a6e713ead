//! Default deny as entries of the programs' maps.

use std::collections::BTreeMap;
use std::net::IpAddr;

use config::guard::Protocol;
use config::net::IpRange;
use ebpf_common::inbound::{
    AUDIT, ENFORCE, HAS_DENY_LIST, HEADER_BITS, Key, cluster_key, denied_key, opening_place,
    source_key,
};
use ebpf_common::table::Family;

use super::difference::difference;
use super::tables::transport;
use crate::devices::Devices;
use crate::policy::Policy;
use crate::policy::inbound::{Inbound, Link, segments, tcp};

/// Values by prefix length and key.
pub(super) type Entries = BTreeMap<(u32, Key), u16>;

/// The content of the maps. The default drops nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DefaultDeny {
    /// The mode of each device on which `openings` and `rules` apply, by its index. They are removed while either changes.
    pub(super) uplinks: BTreeMap<u32, u16>,
    /// The words of the map of open ports that are not zero, by index.
    pub(super) openings: BTreeMap<u32, u64>,
    pub(super) rules: Entries,
    /// The deny list. Each entry stands alone, so the uplinks stay while it changes.
    pub(super) denied: Entries,
}

impl DefaultDeny {
    pub(super) fn of(policy: &Policy, inbound: &Inbound, devices: &Devices) -> Self {
        let mode = if inbound.enforces() { ENFORCE } else { AUDIT };
        // A device without an address may belong to another, such as a bond, whose name decides.
        let uplinks = devices.links.iter().filter(|(index, it)| {
            devices.addressed.contains(index) && inbound.link(&it.name) == Link::Uplink
        });
        let uplinks = uplinks.map(|(index, _)| (*index, mode));
        let cluster = policy.pods.iter().chain(&inbound.services);
        let mut rules: Entries = cluster.map(|it| (prefix(it, cluster_key), 1)).collect();
        let routers: Vec<IpRange> = policy.routers.values().flatten().copied().collect();
        let mut open = inbound.openings();
        open.push(tcp("routers", &inbound.router_ports, &routers));
        let screened = Protocol::ALL.map(|it| (it, inbound.deny_list_ports(it)));
        let segments = screened.iter().flat_map(|(protocol, screened)| {
            segments(&open, *protocol)
                .into_iter()
                .map(move |(ports, sources)| (transport(*protocol), ports, sources, screened))
        });
        let mut openings = BTreeMap::new();
        for ((transport, ports, sources, screened), group) in segments.zip(1..HAS_DENY_LIST) {
            for port in ports.first..=ports.last {
                // A spared port can lie inside a segment.
                let next = screened.get(screened.partition_point(|it| it.last < port));
                let is_screened = next.is_some_and(|it| it.first <= port);
                let flag = if is_screened { HAS_DENY_LIST } else { 0 };
                let (index, shift) = opening_place(transport, port);
                *openings.entry(index).or_default() |= u64::from(group | flag) << shift;
            }
            for range in &sources {
                rules.insert(
                    prefix(range, |family, address| source_key(group, family, address)),
                    1,
                );
            }
        }
        let denied = inbound.deny_list.ranges().iter();
        Self {
            uplinks: uplinks.collect(),
            openings,
            rules,
            denied: denied.map(|it| (prefix(it, denied_key), 1)).collect(),
        }
    }

    /// A state that drops nothing that `self` or `next` accepts.
    pub(super) fn loosened(&self, next: &Self) -> Self {
        let mut between = Self {
            uplinks: self.staying_uplinks(next),
            ..self.clone()
        };
        for key in difference(&self.denied, &next.denied).0 {
            between.denied.remove(&key);
        }
        between
    }

    /// The uplinks that need not be removed on the way to `next`.
    pub(super) fn staying_uplinks(&self, next: &Self) -> BTreeMap<u32, u16> {
        let has_same_rules = self.rules == next.rules && self.openings == next.openings;
        let mut uplinks = self.uplinks.clone();
        uplinks.retain(|key, mode| has_same_rules && next.uplinks.get(key) == Some(mode));
        uplinks
    }

    /// What the kernel's longest-prefix map returns for a key.
    pub(super) fn look_up(&self, key: Key) -> u16 {
        let bit = |key: &Key, index: u32| key[index as usize / 8] & (0x80 >> (index % 8));
        let entries = self.rules.iter().chain(&self.denied);
        let matching = entries
            .filter(|((bits, prefix), _)| (0..*bits).all(|it| bit(prefix, it) == bit(&key, it)));
        matching.max().map_or(0, |(_, value)| *value)
    }
}

fn prefix(range: &IpRange, key: impl Fn(Family, &[u8; 16]) -> Key) -> (u32, Key) {
    let key = match range.base() {
        IpAddr::V4(it) => key(Family::V4, &(u128::from(it.to_bits()) << 96).to_be_bytes()),
        IpAddr::V6(it) => key(Family::V6, &it.octets()),
    };
    (HEADER_BITS + u32::from(range.prefix()), key)
}
