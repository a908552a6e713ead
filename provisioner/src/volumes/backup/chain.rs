//! Which earlier snapshot a volume's next backup builds on. Pure.
//!
//! A chain is a full stream, then anchors, then the links since the last anchor. An anchor has all changes since the anchor before
//! it, so the links in between can expire. A worker remembers two snapshots for a chain: its last anchor and its last link. A backup
//! that has needed drafts adds several links of one kind.

use crate::volumes::model::catalog::Link;

/// Every so many backups, one is an anchor.
pub(super) const ANCHOR_EVERY: usize = 24;
/// The most streams that a restore needs, besides the drafts of two backups.
const MAX_LINKS: usize = 100;
/// Increments of up to this size are never worth replacing.
const MIN_BUDGET: u64 = 64 << 20;

/// The start of the next chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Base<'a> {
    /// The new link follows these. Empty for a full backup.
    pub links: &'a [Link],
    pub is_anchor: bool,
}

/// `bytes` is the volume's data. Increments are replaced once they outweigh it, which bounds the time of a restore.
pub(super) fn base(chain: &[Link], bytes: u64, wants_anchor: bool) -> Base<'_> {
    let (anchors, recent) = chain.split_at(chain.iter().take_while(|it| it.is_anchor).count());
    let is_heavy = |links: &[Link]| {
        let total = links.iter().map(|it| it.bytes).fold(0, u64::saturating_add);
        total > bytes.max(MIN_BUDGET)
    };
    if !anchors.is_empty() && !wants_anchor && recent.len() + 1 < ANCHOR_EVERY && !is_heavy(recent)
    {
        return Base {
            links: chain,
            is_anchor: false,
        };
    }
    let starts_again =
        anchors.len() + ANCHOR_EVERY > MAX_LINKS || anchors.get(1..).is_none_or(is_heavy);
    Base {
        links: if starts_again { &[] } else { anchors },
        is_anchor: true,
    }
}

/// The snapshots that a later backup may build on if the next one fails.
pub(super) fn parents(chain: &[Link]) -> Vec<String> {
    let last_anchor = chain.iter().rfind(|it| it.is_anchor);
    last_anchor
        .into_iter()
        .chain(chain.last())
        .map(|it| it.name.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const DATA: u64 = 1 << 30;

    /// Returns the next chain.
    fn back_up(chain: &[Link], number: usize, changed: u64, wants_anchor: bool) -> Vec<Link> {
        let base = base(chain, DATA, wants_anchor);
        assert!(
            base.links
                .last()
                .is_none_or(|it| parents(chain).contains(&it.name))
        );
        let link = Link {
            name: number.to_string(),
            bytes: if base.links.is_empty() { DATA } else { changed },
            is_anchor: base.is_anchor,
            ..Link::default()
        };
        [base.links, &[link]].concat()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn a_chain_is_bounded_in_links_and_bytes(steps in vec((0..DATA, 0..60_u8), 0..2500), shift in 0..30_u32) {
            let mut chain = Vec::new();
            for (number, (changed, anchor)) in steps.into_iter().enumerate() {
                chain = back_up(&chain, number, changed >> shift, anchor == 0);
                prop_assert!(chain.len() <= MAX_LINKS && chain[0].is_anchor);
                prop_assert!(chain.iter().map(|it| it.bytes).sum::<u64>() <= 5 * DATA);
            }
        }
    }

    #[test]
    fn a_quiet_volume_is_sent_in_full_once_in_two_weeks() {
        let (mut chain, mut full) = (Vec::new(), 0);
        for number in 0..14 * 96 {
            chain = back_up(&chain, number, 1 << 20, number % 96 == 0);
            full += usize::from(chain.len() == 1);
        }
        assert_eq!(full, 1);
    }
}
