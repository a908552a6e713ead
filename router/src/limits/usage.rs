//! What a tenant or an upstream uses of its configured limits.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use daemon::token_bucket::{Refill, TokenBucket};

const SECOND: u64 = 1_000_000_000;

/// The counters of one tenant or one upstream, shared by all workers.
#[derive(Debug, Default)]
pub struct Usage {
    pub(crate) connections: Slots,
    pub(crate) requests: Slots,
    pub(crate) rate: Rate,
}

/// A count of things in use.
#[derive(Debug, Default)]
pub(crate) struct Slots(AtomicU32);

impl Slots {
    /// Takes a slot unless `limit` are taken.
    pub(crate) fn take(&self, limit: u32) -> bool {
        let next = |taken| (taken < limit).then(|| taken + 1);
        self.0.try_update(Relaxed, Relaxed, next).is_ok()
    }

    pub(crate) fn taken(&self) -> u32 {
        self.0.load(Relaxed)
    }

    /// Changes how many slots another process holds, whatever the limit.
    pub(crate) fn adjust(&self, before: u32, after: u32) {
        self.0.fetch_add(after.wrapping_sub(before), Relaxed);
    }

    pub(crate) fn release(&self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// A token bucket that holds one second of requests, and that all workers share.
#[derive(Debug, Default)]
pub(crate) struct Rate(AtomicU64);

impl Rate {
    /// Takes a token if there is one at `now`, in nanoseconds of a monotonic clock.
    pub(crate) fn take(&self, per_second: u32, now: u64) -> bool {
        let next = |full| Some(TokenBucket(full).try_taken(refill(per_second), now)?.0);
        self.0.try_update(Relaxed, Relaxed, next).is_ok()
    }

    /// When the bucket is full again.
    pub(crate) fn full_at(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Continues the bucket of another process, which is full again after `refill` nanoseconds.
    pub(crate) fn inherit(&self, refill: u64, now: u64) {
        self.0.fetch_max(now + refill.min(SECOND), Relaxed);
    }

    /// Returns the token of a request that another limit rejected.
    pub(crate) fn refund(&self, per_second: u32) {
        self.0.fetch_sub(refill(per_second).interval, Relaxed);
    }
}

fn refill(per_second: u32) -> Refill {
    Refill {
        interval: SECOND / u64::from(per_second.max(1)),
        capacity: SECOND,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_allows_one_second_at_once_and_then_refills_evenly() {
        let rate = Rate::default();
        let taken = |now| (0..100).filter(|_| rate.take(10, now)).count();
        assert_eq!(taken(0), 10);
        assert_eq!(taken(SECOND / 10 - 1), 0);
        assert_eq!(taken(SECOND / 2), 5);
        assert_eq!(taken(SECOND * 60), 10);
        rate.refund(10);
        assert_eq!(taken(SECOND * 60), 1);
    }
}
