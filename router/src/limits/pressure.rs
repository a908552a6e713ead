//! What happens to a tenant's transfers as it uses up its share of buffer memory. Pure.

use std::time::Duration;

/// Longer than a slow reader or a lossy line keeps a TCP window closed.
const STALLED: Duration = Duration::from_secs(10);
/// The same under [`Pressure::Critical`].
const STALLED_IF_CRITICAL: Duration = Duration::from_secs(2);
/// What a new transfer may hold by its first measurement. This only spreads a burst over time, and ends nothing.
const STARTING_BYTES: usize = 256 << 10;

/// Each stage includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    None,
    /// Transfers whose receiver is behind read less ahead.
    Throttle,
    /// Stalled transfers end.
    Reclaim,
    /// The tenant alone holds twice the limit, because requests filled their buffers long after they were admitted.
    Critical,
}

/// The buffer memory of one worker, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemoryShare {
    pub(super) capacity: usize,
    /// What any one tenant may hold.
    pub(super) share: usize,
}

impl Default for MemoryShare {
    fn default() -> Self {
        Self::divide(usize::MAX, Vec::new())
    }
}

impl MemoryShare {
    /// The max-min fair share: small holders keep what they have, and the large ones divide the rest equally.
    pub(super) fn divide(capacity: usize, mut held: Vec<usize>) -> Self {
        held.sort_unstable();
        let (mut rest, mut holders) = (capacity, held.len().max(1));
        for own in held {
            if holders == 1 || own >= rest / holders {
                break;
            }
            rest -= own;
            holders -= 1;
        }
        let share = (rest / holders).max(1);
        Self { capacity, share }
    }

    /// Whether a tenant that holds `own` bytes may start a transfer beside `starting` unmeasured ones.
    #[inline]
    pub(super) fn admits(self, own: usize, starting: usize) -> bool {
        own + starting * STARTING_BYTES < self.share
    }

    pub(super) fn pressure(self, own: usize) -> Pressure {
        if own / 2 > self.capacity {
            Pressure::Critical
        } else if own > self.share / 8 * 7 {
            Pressure::Reclaim
        } else if own > self.share / 4 * 3 {
            Pressure::Throttle
        } else {
            Pressure::None
        }
    }
}

impl Pressure {
    /// Whether a transfer ends whose receiver has accepted nothing for `idle`, and at most a trickle for `trickling`.
    pub(crate) fn ends(self, idle: Duration, trickling: Duration) -> bool {
        match self {
            Self::None | Self::Throttle => false,
            Self::Reclaim => idle >= STALLED,
            Self::Critical => idle >= STALLED_IF_CRITICAL || trickling >= STALLED,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn shares_fit_and_nobody_is_pressed_while_there_is_room(
            capacity in 1_000..100_000_usize,
            held in prop::collection::vec(0..30_000_usize, 1..12),
        ) {
            let memory = MemoryShare::divide(capacity, held.clone());
            let used: usize = held.iter().sum();
            prop_assert!(held.iter().map(|it| memory.share.min(*it)).sum::<usize>() <= capacity);
            prop_assert!(memory.share >= capacity / held.len());
            let worst = held.iter().map(|it| memory.pressure(*it)).max().unwrap();
            prop_assert!(used > capacity * 7 / 10 || worst == Pressure::None);
            prop_assert!(used <= capacity || worst >= Pressure::Reclaim);
        }
    }

    #[test]
    fn a_trickle_ends_only_at_twice_the_limit() {
        let memory = MemoryShare::divide(1000, vec![]);
        let ends = |own| memory.pressure(own).ends(Duration::ZERO, Duration::MAX);
        assert!(!ends(2000) && ends(2100));
        assert!(!Pressure::Critical.ends(Duration::from_secs(1), Duration::from_secs(9)));
    }
}
