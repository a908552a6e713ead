//! The difference between two contents of a map.

use std::collections::BTreeMap;

use itertools::EitherOrBoth::{Both, Left, Right};
use itertools::Itertools as _;

/// Keys that go, and entries to be written. It walks both maps once, because a deny list has up to 250,000 entries.
pub(super) fn difference<K: Ord + Copy, V: Copy + PartialEq>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> (Vec<K>, Vec<(K, V)>) {
    let (mut gone, mut written) = (Vec::new(), Vec::new());
    for pair in old.iter().merge_join_by(new, |a, b| a.0.cmp(b.0)) {
        match pair {
            Left((&key, _)) => gone.push(key),
            Both(before, after) if before.1 == after.1 => {}
            Both(_, (&key, &value)) | Right((&key, &value)) => written.push((key, value)),
        }
    }
    (gone, written)
}
