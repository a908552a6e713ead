//! The rules and sets of SSH and `expose`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use config::guard::{Expose, Protocol};
use config::net::IpRange;

use super::super::in_set;
use super::sets::{ADDRESS, intervals};
use super::{ADMIT, DESTINATION, Pair, SOURCE, both, cache, is, pair, rules};
use crate::policy::inbound::{Inbound, protocol_for, segments};
use crate::ruleset::{Datum, Element, Field, KeyPart, Match, Rule, Set};

/// Entries that share a set. Each protocol with ports has its own, because `nft` 1.0.6 makes an invalid rule of `meta l4proto`
/// in a concatenation of ranges.
struct Group {
    /// `None`: all protocols without ports.
    protocol: Option<Protocol>,
    has_destinations: bool,
    sets: Pair,
    rules: Pair,
    fast_rules: Pair,
}

macro_rules! group {
    ($protocol:expr, $has_destinations:expr, $name:literal) => {
        Group {
            protocol: $protocol,
            has_destinations: $has_destinations,
            sets: pair!("open_" $name),
            rules: rules!("open-" $name),
            fast_rules: rules!($name "-way"),
        }
    };
}

const GROUPS: [Group; 8] = [
    group!(Some(Protocol::Tcp), false, "tcp"),
    group!(Some(Protocol::Udp), false, "udp"),
    group!(Some(Protocol::Sctp), false, "sctp"),
    group!(None, false, "other"),
    group!(Some(Protocol::Tcp), true, "tcp_to"),
    group!(Some(Protocol::Udp), true, "udp_to"),
    group!(Some(Protocol::Sctp), true, "sctp_to"),
    group!(None, true, "other_to"),
];

/// Admits what SSH and `expose` list.
pub(super) fn open_rules(inbound: &Inbound) -> Vec<Rule> {
    let mut rules = Vec::new();
    for group in used(&inbound.openings()) {
        let destination = match (group.has_destinations, group.protocol) {
            (true, _) => None,
            (false, Some(_)) => Some(Match::DestinationIsLocal),
            (false, None) => Some(Match::DestinationIsNotForeign),
        };
        rules.extend(both(group.rules, ADMIT, |it| {
            group.matches(it, destination.clone())
        }));
    }
    rules
}

/// The same for ports of known addresses, without a route lookup. SSH alone is not worth a lookup for every dropped packet.
pub(super) fn fast_rules(inbound: &Inbound) -> Vec<Rule> {
    let is_local = |it: usize| in_set([DESTINATION[it]], pair!("ways_local")[it]);
    used(&inbound.expose)
        .filter(|it| it.protocol.is_some() && !it.has_destinations)
        .flat_map(|group| {
            both(group.fast_rules, cache::ADMIT, |it| {
                group.matches(it, Some(is_local(it)))
            })
        })
        .collect()
}

pub(super) fn sets(inbound: &Inbound) -> Vec<Set> {
    let entries = inbound.openings();
    used(&entries)
        .flat_map(|group| [0, 1].map(|it| group.set(&entries, it)))
        .collect()
}

fn used(entries: &[Expose]) -> impl Iterator<Item = &Group> {
    GROUPS
        .iter()
        .filter(|group| entries.iter().any(|it| group.has(it)))
}

impl Group {
    fn has(&self, entry: &Expose) -> bool {
        entry.protocol.transport() == self.protocol && entry.to.is_empty() != self.has_destinations
    }

    fn matches(&self, family: usize, destination: Option<Match>) -> Vec<Match> {
        let mut key = vec![SOURCE[family]];
        key.push(match self.protocol {
            Some(_) => Field::DestinationPort,
            None => [Field::ProtocolV4, Field::NextHeader][family],
        });
        key.extend(self.has_destinations.then_some(DESTINATION[family]));
        let mut matches = Vec::from_iter(self.protocol.map(is));
        matches.push(in_set(key, self.sets[family]));
        matches.extend(destination);
        matches
    }

    /// Elements may not overlap, so entries are cut wherever a destination or port range begins or ends.
    fn set(&self, entries: &[Expose], family: usize) -> Set {
        let mut entries = Vec::from_iter(entries.iter().filter(|it| self.has(it)).cloned());
        for list in entries.iter_mut().flat_map(|it| [&mut it.from, &mut it.to]) {
            list.retain(|it| usize::from(it.base().is_ipv6()) == family);
        }
        let address = |bits: u128| match u32::try_from(bits) {
            Ok(bits) if family == 0 => Datum::V4(bits.into()),
            _ => Datum::V6(bits.into()),
        };
        let mut elements = BTreeSet::new();
        for (destination, entries) in self.by_destination(entries) {
            for (service, sources) in self.by_service(&entries) {
                for source in IpRange::outermost(sources) {
                    let mut spans = vec![bounds(&source).map(address), service];
                    spans.extend(destination.map(|it| it.map(address)));
                    elements.insert(Element::Spans(spans));
                }
            }
        }
        let mut key = vec![
            ADDRESS[family],
            self.protocol.map_or(KeyPart::Protocol, |_| KeyPart::Port),
        ];
        key.extend(self.has_destinations.then_some(ADDRESS[family]));
        intervals(self.sets[family], &key, elements)
    }

    fn by_destination(&self, entries: Vec<Expose>) -> Vec<(Option<[u128; 2]>, Vec<Expose>)> {
        if !self.has_destinations {
            return vec![(None, entries)];
        }
        let ranges = entries.iter().flat_map(|it| &it.to).map(bounds);
        let starts = BTreeSet::from_iter(
            ranges
                .flat_map(|[first, last]| [Some(first), last.checked_add(1)])
                .flatten(),
        );
        let lasts = starts
            .iter()
            .skip(1)
            .map(|next| next - 1)
            .chain([u128::MAX]);
        let segment = |(&first, last)| {
            let covers = |entry: &&Expose| {
                entry
                    .to
                    .iter()
                    .map(bounds)
                    .any(|[low, high]| (low..=high).contains(&first))
            };
            (
                Some([first, last]),
                entries.iter().filter(covers).cloned().collect(),
            )
        };
        starts.iter().zip(lasts).map(segment).collect()
    }

    /// The sources of each port range or protocol.
    fn by_service(&self, entries: &[Expose]) -> BTreeMap<[Datum; 2], Vec<IpRange>> {
        let mut sources = BTreeMap::<_, Vec<_>>::new();
        if let Some(protocol) = self.protocol {
            for (ports, from) in segments(entries, protocol) {
                sources.insert([ports.first, ports.last].map(Datum::Port), from);
            }
        } else {
            for entry in entries {
                for range in &entry.from {
                    let protocol = Datum::from(protocol_for(entry, range.base()));
                    sources.entry([protocol; 2]).or_default().push(*range);
                }
            }
        }
        sources
    }
}

/// The first and the last address of a range, as numbers.
fn bounds(range: &IpRange) -> [u128; 2] {
    let (first, all) = match range.base() {
        IpAddr::V4(it) => (it.to_bits().into(), u32::MAX.into()),
        IpAddr::V6(it) => (it.to_bits(), u128::MAX),
    };
    [
        first,
        first | u128::unbounded_shr(all, range.prefix().into()),
    ]
}
