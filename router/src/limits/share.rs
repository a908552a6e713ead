//! The two rules by which tenants share a resource. Pure.
//!
//! What a tenant asks for is admitted by [`is_within_share`]. What it holds before the router can refuse, such as a client's
//! connection, is taken back from the end of [`fair_order`] when the resource runs out.

use std::hash::Hash;

use hashbrown::HashMap;

/// Whether a tenant that holds `own` of the `used` units of a resource may take one more.
///
/// It may while it holds less than is free, so it gets at most half of what the others leave and a
/// small tenant finds room beside several large ones. These are the dynamic thresholds of shared
/// switch buffers (Choudhury and Hahne, IEEE/ACM Transactions on Networking 6(2), 1998).
#[inline]
pub fn is_within_share(own: usize, used: usize, capacity: usize) -> bool {
    own < capacity.saturating_sub(used)
}

/// What counts against the share of a tenant that holds `own` units, while all tenants of its owner hold `of_owner`.
///
/// Its own units count an eighth more. So the tenant that holds the most meets the limit first, and leaves the owner's other tenants
/// about a twentieth of their share: a load test of one cluster does not stop the next.
#[inline]
pub(crate) fn charge_with_owner(own: usize, of_owner: usize) -> usize {
    of_owner + own / 8
}

/// Sorts `(owner, amount, item)` by what the owner holds up to and including the item. So every owner's first items precede a
/// large owner's last ones, and cutting off the end leaves a max-min fair allocation. One owner's items keep their order.
pub fn fair_order<K: Hash + Eq, T>(
    items: impl IntoIterator<Item = (K, usize, T)>,
) -> Vec<(usize, T)> {
    let mut held = HashMap::<K, usize>::new();
    let mut ranked = Vec::new();
    for (owner, amount, item) in items {
        let total = held.entry(owner).or_default();
        *total += amount;
        ranked.push((*total, item));
    }
    ranked.sort_by_key(|(total, _)| *total);
    ranked
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn nothing_is_taken_from_an_owner_while_another_holds_more(items in prop::collection::vec((0..5_usize, 1..100_usize), 0..60)) {
            let mut held = [0; 5];
            for (owner, amount) in &items {
                held[*owner] += amount;
            }
            for (_, (owner, amount)) in fair_order(items.iter().map(|it| (it.0, it.1, *it))).into_iter().rev() {
                prop_assert_eq!(Some(held[owner]), held.into_iter().max());
                held[owner] -= amount;
            }
            prop_assert_eq!(held, [0; 5]);
        }
    }

    #[test]
    fn each_greedy_tenant_leaves_half_of_what_it_found() {
        let mut used = 0;
        for expected in [500, 250, 125] {
            let own = (0..).find(|own| !is_within_share(*own, used + own, 1000));
            assert_eq!(own, Some(expected));
            used += expected;
        }
    }
}
