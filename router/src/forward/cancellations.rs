//! How fast an HTTP/2 client may cancel requests that have no response yet (rapid reset, CVE-2023-44487). Pure.

use std::cell::Cell;

use daemon::token_bucket::{Refill, TokenBucket};

/// Cancellations that may arrive at once, as when a map is scrolled while its line stalls.
pub(super) const BURST: u64 = 1000;
/// One is forgiven every five milliseconds.
const REFILL: Refill = Refill::new(5, BURST);

/// One connection's token bucket.
#[derive(Default)]
pub(super) struct Cancellations(Cell<TokenBucket>);

/// What is to be done with the connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Sanction {
    /// Its open streams finish, and the client continues on a new connection.
    Drain,
    /// The client has ignored that.
    Close,
}

impl Cancellations {
    /// `now` is in milliseconds.
    pub(super) fn count(&self, now: u64) {
        self.0.update(|bucket| bucket.taken(REFILL, now));
    }

    pub(super) fn sanction(&self, now: u64) -> Option<Sanction> {
        match self.0.get().until_full(now) / REFILL.capacity {
            0 => None,
            1 => Some(Sanction::Drain),
            _ => Some(Sanction::Close),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_rate_passes_for_ever_and_a_flood_is_drained_and_then_closed() {
        let bucket = Cancellations::default();
        let cancel = |count, second: u64| {
            (0..count).for_each(|_| bucket.count(second * 1000));
            bucket.sanction(second * 1000)
        };
        assert!((0..600).all(|second| cancel(200, second).is_none()));
        assert_eq!(cancel(BURST, 600), Some(Sanction::Drain));
        assert_eq!(cancel(BURST, 600), Some(Sanction::Close));
    }
}
