//! A token bucket that fits in one number (the generic cell rate algorithm). Pure.
//!
//! A bucket is the time at which it is full again. Each token moves that time one interval ahead, so a caller that is never further
//! ahead than the capacity stays within the rate and the burst. All times have one unit and one clock, which the caller chooses.

/// The time at which a bucket is full again. The default is a full bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenBucket(pub u64);

/// How a [`TokenBucket`] refills.
#[derive(Clone, Copy, Debug)]
pub struct Refill {
    /// The time in which one token is added.
    pub interval: u64,
    /// The time in which an empty bucket fills.
    pub capacity: u64,
}

impl Refill {
    /// For a bucket of `burst` tokens.
    #[must_use]
    pub const fn new(interval: u64, burst: u64) -> Self {
        Self {
            interval,
            capacity: interval * burst,
        }
    }
}

impl TokenBucket {
    /// The time from which it has a token.
    #[inline]
    #[must_use]
    pub fn available_at(self, refill: Refill) -> u64 {
        self.0
            .saturating_add(refill.interval)
            .saturating_sub(refill.capacity)
    }

    /// The time until it has a token.
    #[inline]
    #[must_use]
    pub fn delay(self, refill: Refill, now: u64) -> u64 {
        self.available_at(refill).saturating_sub(now)
    }

    /// The bucket with one token less, even if it has none yet.
    #[inline]
    #[must_use]
    pub fn taken(self, refill: Refill, now: u64) -> Self {
        Self(self.0.max(now).saturating_add(refill.interval))
    }

    /// The bucket with one token less, if it has one.
    #[inline]
    #[must_use]
    pub fn try_taken(self, refill: Refill, now: u64) -> Option<Self> {
        (self.delay(refill, now) == 0).then(|| self.taken(refill, now))
    }

    /// The bucket with a token returned.
    #[inline]
    #[must_use]
    pub fn refunded(self, refill: Refill) -> Self {
        Self(self.0.saturating_sub(refill.interval))
    }

    /// The time until it is full.
    #[inline]
    #[must_use]
    pub fn until_full(self, now: u64) -> u64 {
        self.0.saturating_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_passes_at_once_and_the_next_token_takes_one_interval() {
        let (refill, now) = (Refill::new(10, 3), 500);
        let first = TokenBucket::default().try_taken(refill, now);
        let burst = Vec::from_iter(std::iter::successors(first, |it| it.try_taken(refill, now)));
        let [_, _, empty] = burst[..] else {
            panic!("{burst:?}");
        };
        assert_eq!((empty.delay(refill, now), empty.until_full(now)), (10, 30));
        assert_eq!(empty.taken(refill, now).delay(refill, now), 20);
        assert_eq!(empty.refunded(refill).delay(refill, now), 0);
    }
}
