//! The client addresses of an allow or deny list.

use std::net::IpAddr;
use std::sync::Arc;

use crate::document::Node;
use crate::net::IpRange;
use crate::net::kinds::ip_range;
use crate::reader::kinds::{List, Text, list};
use crate::reader::{Kind, Reader};

/// A set of addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressList {
    /// API clients compare this with what they sent.
    written: Arc<[IpRange]>,
    /// Without overlaps.
    sorted: Arc<[IpRange]>,
}

impl AddressList {
    /// The most ranges that one field may list.
    pub const MAX_RANGES: usize = 256;

    /// The addresses in any of `ranges`.
    #[must_use]
    pub fn new(ranges: &[IpRange]) -> Self {
        let mut list = Self::normalized(ranges.to_vec());
        if *list.sorted != *ranges {
            list.written = ranges.into();
        }
        list
    }

    /// Whether `client` is in the list.
    #[must_use]
    pub fn contains(&self, client: IpAddr) -> bool {
        let single = IpRange::single(client);
        let up_to = &self.sorted[..self.sorted.partition_point(|it| *it <= single)];
        up_to.last().is_some_and(|it| it.contains(client))
    }

    /// The ranges, in ascending order.
    #[must_use]
    pub fn ranges(&self) -> &[IpRange] {
        &self.sorted
    }

    /// The ranges as they were given.
    #[must_use]
    pub fn written(&self) -> &[IpRange] {
        &self.written
    }

    /// The addresses that are in any of `lists`.
    pub(super) fn union(lists: &[&Self]) -> Self {
        Self::normalized(all_ranges(lists))
    }

    /// The addresses that are in all of `lists`; perhaps none.
    #[must_use]
    pub fn intersection(lists: &[&Self]) -> Self {
        let mut ranges = all_ranges(lists);
        ranges.sort();
        // The ranges that contain the current one, itself included: at most one from each list.
        let mut enclosing: Vec<IpRange> = Vec::new();
        ranges.retain(|range| {
            while enclosing.last().is_some_and(|it| !it.overlaps(range)) {
                enclosing.pop();
            }
            enclosing.push(*range);
            enclosing.len() == lists.len()
        });
        Self::normalized(ranges)
    }

    fn normalized(mut ranges: Vec<IpRange>) -> Self {
        // Of two ranges that overlap one contains the other, and sorts first.
        ranges.sort();
        ranges.dedup_by(|narrow, wide| wide.overlaps(narrow));
        let sorted: Arc<[IpRange]> = ranges.into();
        Self {
            written: Arc::clone(&sorted),
            sorted,
        }
    }

    /// A field of ranges. An empty list is invalid: some would read it as everyone, others as no one.
    fn kind() -> List<Text<IpRange>> {
        list(ip_range()).of_length(1..=Self::MAX_RANGES)
    }
}

fn all_ranges(lists: &[&AddressList]) -> Vec<IpRange> {
    lists.iter().flat_map(|it| it.ranges()).copied().collect()
}

/// A field that holds an [`AddressList`].
pub(super) struct Addresses;

impl Kind for Addresses {
    type Value = AddressList;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<AddressList> {
        Some(AddressList::new(&AddressList::kind().read(node, reader)?))
    }

    fn schema(&self) -> serde_json::Value {
        AddressList::kind().schema()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Few enough that ranges often nest.
    fn address() -> impl Strategy<Value = IpAddr> {
        (any::<bool>(), 0..16_u8).prop_map(|(is_v4, last)| match is_v4 {
            true => IpAddr::from([10, 0, 0, last]),
            false => IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, last.into()]),
        })
    }

    fn ranges() -> impl Strategy<Value = Vec<IpRange>> {
        let range = (address(), 0..5_u8).prop_map(|(address, free)| {
            IpRange::around(address, IpRange::single(address).prefix() - free)
        });
        proptest::collection::vec(range, 0..6)
    }

    proptest! {
        #[test]
        fn it_agrees_with_a_search_of_every_range(
            written in proptest::collection::vec(ranges(), 1..5),
            client in address(),
        ) {
            let has = |ranges: &Vec<IpRange>| ranges.iter().any(|it| it.contains(client));
            let lists: Vec<_> = written.iter().map(|it| AddressList::new(it)).collect();
            let lists: Vec<_> = lists.iter().collect();
            prop_assert_eq!(lists[0].written(), &written[0][..]);
            prop_assert_eq!(lists[0].contains(client), has(&written[0]));
            prop_assert_eq!(AddressList::intersection(&lists).contains(client), written.iter().all(has));
            prop_assert_eq!(AddressList::union(&lists).contains(client), written.iter().any(has));
        }
    }

    #[test]
    fn a_mapped_address_is_an_ipv4_address() {
        let allows = |range: &str| {
            AddressList::new(&[range.parse().unwrap()]).contains("::ffff:10.0.0.1".parse().unwrap())
        };
        assert!(allows("10.0.0.0/8") && !allows("::/0"));
    }
}
