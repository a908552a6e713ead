//! How many blocks a container must have reserved, so that its volume stays writable on a full disk. Pure.
//!
//! After a snapshot, Btrfs writes each block of the image once to a new place, even if the snapshot has since been deleted. A
//! container therefore reserves headroom beyond what it uses. For a small volume, that covers every block. For a large one, it
//! covers the time in which the controller extends it or, on a full disk, deletes the snapshots and compacts the image.
//!
//! The reserved blocks are the start of the container's file, and cover all its block groups. On a disk that may have no room for
//! another group, Btrfs is shrunk to those blocks, so that it cannot write to a hole.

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
    /// What its block groups take of the file.
    pub block_groups: u64,
    /// The part of the file that Btrfs may use.
    pub limit: u64,
    /// What the file takes on the worker's disk.
    pub allocated: u64,
}

impl Headroom {
    /// The blocks that the container should have.
    pub(super) fn wanted(&self) -> u64 {
        self.needed().max(self.block_groups)
    }

    /// The same, once its data has been moved to the start of its file.
    pub(super) fn needed(&self) -> u64 {
        self.with_margin(self.margin()).max(self.volume)
    }

    /// The size to which Btrfs has to be resized, if any. `spare`: what the disk can still give to containers.
    pub(super) fn next_limit(&self, spare: u64) -> Option<u64> {
        // One that has less than its own size reserved must be able to use whatever space comes free.
        let is_confined =
            spare < self.block_group() + self.margin() && self.allocated >= self.volume;
        let wanted = if is_confined {
            self.allocated.min(self.device) >> 20 << 20
        } else {
            self.device
        };
        (wanted.abs_diff(self.limit) >= 1 << 20).then_some(wanted)
    }

    /// Whether enough is missing to reserve more. Writes of a few blocks need no call each.
    pub(super) fn needs_more(&self) -> bool {
        self.allocated
            < self
                .with_margin(self.margin() / 16 * 15)
                .max(self.block_groups)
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
        self.allocated.saturating_sub(compacted.needed())
    }

    fn block_group(&self) -> u64 {
        (self.device / 10).min(MAX_BLOCK_GROUP)
    }

    fn margin(&self) -> u64 {
        self.volume.min(MAX_MARGIN)
    }

    fn with_margin(&self, margin: u64) -> u64 {
        (self.used + margin + self.block_group()).min(self.device)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn btrfs_is_confined_to_its_reserved_blocks_while_the_disk_has_no_room_for_another_block_group()
    {
        let mut space = Headroom {
            volume: 3 << 30,
            device: 25 << 30,
            used: 2 << 30,
            block_groups: 5 << 30,
            limit: 25 << 30,
            allocated: 4 << 30,
        };
        assert!(space.needs_more() && space.wanted() == 5 << 30);
        assert_eq!(
            [9 << 30, 1 << 30].map(|spare| space.next_limit(spare)),
            [None, Some(4 << 30)]
        );
        space.limit = 4 << 30;
        assert_eq!(
            [9 << 30, 0].map(|spare| space.next_limit(spare)),
            [Some(25 << 30), None]
        );
    }

    proptest! {
        #[test]
        fn a_reservation_covers_the_volume_and_costs_at_most_two_gibibytes_more(mebibytes in 16..1_u64 << 22, shift in 0..18_u32, percent in 0..=100_u64) {
            let volume = (mebibytes >> shift).max(16) << 20;
            let mut space = Headroom { volume, device: 8 * volume + (1 << 30), used: volume / 100 * percent, block_groups: 0, limit: 0, allocated: 0 };
            space.allocated = space.wanted();
            prop_assert!((volume..=volume + (2 << 30)).contains(&space.allocated));
            prop_assert!(space.allows_snapshot() && !space.needs_more() && !space.is_exhausted() && space.excess() == 0);
            // On a full disk, the controller steps in while half of the margin is left.
            space.used = space.allocated - space.margin() / 2;
            prop_assert!(space.is_exhausted() && !space.allows_snapshot());
        }
    }
}
