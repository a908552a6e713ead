//! How many blocks a container must have reserved, so that its volume stays writable on a full disk. Pure.
//!
//! After a snapshot, Btrfs writes each block of the image once to a new place, even if the snapshot has since been deleted. A
//! container therefore reserves headroom beyond what it uses. For a small volume, that covers every block. For a large one, it
//! covers the time in which the controller extends it or, on a full disk, deletes the snapshots and compacts the image.

const MAX_MARGIN: u64 = 1 << 30;
/// Btrfs takes its space in block groups of a tenth of its device, up to this size, and may write anywhere in the last one.
const MAX_BLOCK_GROUP: u64 = 1 << 30;

/// The space of one container, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Headroom {
    /// The size of the volume.
    pub volume: u64,
    /// The length of the container's file.
    pub device: u64,
    /// What Btrfs uses for the image, its snapshots and overwritten parts of extents.
    pub used: u64,
    /// What the file takes on the worker's disk.
    pub allocated: u64,
}

impl Headroom {
    /// The blocks that the container should have.
    pub(super) fn wanted(&self) -> u64 {
        self.with_margin(self.margin()).max(self.volume)
    }

    /// Whether enough is missing to reserve more. Writes of a few blocks need no call each.
    pub(super) fn needs_more(&self) -> bool {
        self.allocated < self.with_margin(self.margin() / 16 * 15)
    }

    /// Whether a new snapshot would leave the volume writable.
    pub(super) fn allows_snapshot(&self) -> bool {
        self.allocated >= self.with_margin(self.margin() / 4 * 3)
    }

    /// Whether the snapshots must go at once, even if they are being sent.
    pub(super) fn is_exhausted(&self) -> bool {
        self.allocated < self.with_margin(self.margin() / 2)
    }

    /// The blocks that it could give back without its snapshots, even if the volume were full.
    pub(super) fn excess(&self) -> u64 {
        let compacted = Self {
            used: self.used.min(self.volume),
            ..*self
        };
        self.allocated.saturating_sub(compacted.wanted())
    }

    fn margin(&self) -> u64 {
        self.volume.min(MAX_MARGIN)
    }

    fn with_margin(&self, margin: u64) -> u64 {
        (self.used + margin + (self.device / 10).min(MAX_BLOCK_GROUP)).min(self.device)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_reservation_covers_the_volume_and_costs_at_most_two_gibibytes_more(mebibytes in 16..1_u64 << 22, shift in 0..18_u32, percent in 0..=100_u64) {
            let volume = (mebibytes >> shift).max(16) << 20;
            let mut space = Headroom { volume, device: 8 * volume + (1 << 30), used: volume / 100 * percent, allocated: 0 };
            space.allocated = space.wanted();
            prop_assert!((volume..=volume + (2 << 30)).contains(&space.allocated));
            prop_assert!(space.allows_snapshot() && !space.needs_more() && !space.is_exhausted() && space.excess() == 0);
            // On a full disk, the controller steps in while half of the margin is left.
            space.used = space.allocated - space.margin() / 2;
            prop_assert!(space.is_exhausted() && !space.allows_snapshot());
        }
    }
}
