//! The client addresses that may use a route.

use std::net::IpAddr;
use std::sync::Arc;

use crate::net::IpRange;
use crate::net::kinds::ip_range;
use crate::reader::kinds::{List, Text, list};

/// A set of addresses, held as sorted ranges that do not overlap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowList(Arc<[IpRange]>);

impl AllowList {
    /// The most ranges that one `allow` field may list.
    pub const MAX_RANGES: usize = 256;

    /// The addresses in any of `ranges`.
    #[must_use]
    pub fn new(ranges: &[IpRange]) -> Self {
        let mut ranges = ranges.to_vec();
        // Of two ranges that overlap one contains the other, and sorts first.
        ranges.sort_unstable();
        ranges.dedup_by(|narrow, wide| wide.overlaps(narrow));
        Self(ranges.into())
    }

    /// Whether `client` is in the list.
    #[must_use]
    pub fn allows(&self, client: IpAddr) -> bool {
        self.covers(IpRange::single(client))
    }

    /// The addresses that are in both lists; perhaps none.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let ours = self.0.iter().filter(|it| other.covers(**it));
        let theirs = other.0.iter().filter(|it| self.covers(**it));
        Self::new(&ours.chain(theirs).copied().collect::<Vec<_>>())
    }

    /// The ranges, in ascending order.
    #[must_use]
    pub fn ranges(&self) -> &[IpRange] {
        &self.0
    }

    fn covers(&self, range: IpRange) -> bool {
        let up_to = &self.0[..self.0.partition_point(|it| *it <= range)];
        up_to.last().is_some_and(|it| it.contains(range.base()))
    }

    /// An `allow` field. An empty list is invalid: some would read it as everyone, others as no one.
    pub(crate) fn kind() -> List<Text<IpRange>> {
        list(ip_range()).of_length(1..=Self::MAX_RANGES)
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
        fn it_agrees_with_a_search_of_every_range(a in ranges(), b in ranges(), client in address()) {
            let [in_a, in_b] = [&a, &b].map(|it| it.iter().any(|it| it.contains(client)));
            let (a, b) = (AllowList::new(&a), AllowList::new(&b));
            prop_assert_eq!(a.allows(client), in_a);
            prop_assert_eq!(a.intersection(&b).allows(client), in_a && in_b);
        }
    }

    #[test]
    fn a_mapped_address_is_an_ipv4_address() {
        let allows = |range: &str| {
            AllowList::new(&[range.parse().unwrap()]).allows("::ffff:10.0.0.1".parse().unwrap())
        };
        assert!(allows("10.0.0.0/8") && !allows("::/0"));
    }
}
