//! How long an endpoint that failed is ejected, and how it returns.
//!
//! When its time is over the router probes it with a connection of its own, because a client would have
//! to wait for the timeout of a silent host. An endpoint that accepts the probe returns with slow start.
//! Until it has served a request, each failure ejects it for twice as long as the one before.

use std::cell::Cell;
use std::time::Duration;

/// Between two looks at an endpoint that stays away, unless the first rest is longer already.
const LONGEST: Duration = Duration::from_secs(60);

/// Nobody asks for it meanwhile: for how long it is still known not to answer.
const REMEMBERED: Duration = Duration::from_secs(600);

/// Suspect results in a row that count as a failure, as Envoy's `consecutive_gateway_failure`.
const SUSPECT_IN_A_ROW: u8 = 5;

/// The weight of an endpoint at the beginning of slow start, in percent.
const LEAST_WEIGHT: u64 = 10;

/// Whether an endpoint rests, by the coarse clock of one worker.
#[derive(Default)]
pub(super) struct Rest {
    on: Cell<bool>,
    /// Rests since it last served a request.
    count: Cell<u32>,
    until: Cell<u64>,
    forgotten_at: Cell<u64>,
    /// Somebody looks whether it is back.
    looked_for: Cell<bool>,
    suspect: Cell<u8>,
    /// Start and end of its slow start.
    warming: Cell<(u64, u64)>,
}

impl Rest {
    /// Whether it is passed over while there are others.
    pub(super) fn is_on(&self) -> bool {
        self.on.get()
    }

    /// Its share of requests in percent of a full one: it grows linearly during slow start.
    pub(super) fn weight(&self, now: u64) -> u64 {
        let (start, end) = self.warming.get();
        if now >= end {
            return 100;
        }
        (100 * (now - start) / (end - start)).max(LEAST_WEIGHT)
    }

    /// Whether it is time to look whether it is back.
    pub(super) fn is_over(&self, now: u64) -> bool {
        self.is_on() && self.until.get() <= now && !self.looked_for.get()
    }

    /// Whether there is anything to remember.
    pub(super) fn is_known(&self, now: u64) -> bool {
        let has_failed = self.count.get() > 0 || self.suspect.get() > 0;
        (has_failed && self.forgotten_at.get() > now) || self.weight(now) < 100
    }

    /// From now on somebody looks for it, until [`Rest::begin`] or [`Rest::end`].
    pub(super) fn look(&self) {
        self.looked_for.set(true);
    }

    /// Whether somebody looks for it.
    #[cfg(test)]
    pub(super) fn is_looked_for(&self) -> bool {
        self.looked_for.get()
    }

    /// It has failed. True if it did not rest before. `later` says when a time from now will be.
    pub(super) fn begin(&self, first: Duration, now: u64, later: impl Fn(Duration) -> u64) -> bool {
        // What was under way together says the same thing together.
        if self.is_on() && self.until.get() > now {
            return false;
        }
        self.looked_for.set(false);
        self.suspect.set(0);
        let before = self.count.replace(self.count.get().saturating_add(1));
        let length = length(first, before);
        self.until.set(later(length));
        self.forgotten_at.set(later(length + REMEMBERED));
        !self.on.replace(true)
    }

    /// It gets requests again, with slow start.
    pub(super) fn end(&self, now: u64, slow_start: Duration) {
        self.looked_for.set(false);
        if self.on.replace(false) {
            let length = u64::try_from(slow_start.as_millis()).unwrap_or(u64::MAX);
            self.warming.set((now, now.saturating_add(length)));
        }
    }

    /// It has served a request.
    pub(super) fn served(&self) {
        self.suspect.set(0);
        if !self.is_on() {
            self.count.set(0);
        }
    }

    /// A request went wrong in a way that may not be the endpoint's fault. True if that counts as a
    /// failure: it keeps happening, or the endpoint has served nothing since it was ejected.
    pub(super) fn suspect(&self, later: impl Fn(Duration) -> u64) -> bool {
        self.suspect.set(self.suspect.get().saturating_add(1));
        self.forgotten_at.set(later(REMEMBERED));
        self.suspect.get() >= SUSPECT_IN_A_ROW || self.count.get() > 0
    }
}

fn length(first: Duration, before: u32) -> Duration {
    let doubled = first.saturating_mul(2_u32.saturating_pow(before));
    doubled.min(LONGEST.max(first))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Duration = Duration::from_secs(5);

    #[test]
    fn rests_double_up_to_a_minute_until_it_is_back() {
        let rest = Rest::default();
        let mut now = 0;
        let mut lengths = Vec::new();
        for _ in 0..6 {
            let later = |after: Duration| now + after.as_secs();
            assert_eq!(rest.begin(FIRST, now, later), now == 0);
            // Those that were under way as well.
            assert!(!rest.begin(FIRST, now, later));
            assert!(rest.is_on() && !rest.is_over(rest.until.get() - 1));
            lengths.push(rest.until.get() - now);
            now = rest.until.get();
            assert!(rest.is_over(now));
            rest.look();
            assert!(rest.is_on() && !rest.is_over(now), "one looks for all");
        }
        assert_eq!(lengths, [5, 10, 20, 40, 60, 60]);
        assert!(rest.is_known(now) && !rest.is_known(now + REMEMBERED.as_secs()));
        rest.end(now, Duration::ZERO);
        rest.served();
        assert!(!rest.is_on() && !rest.is_known(now));
        assert!(rest.begin(FIRST, now, |after| now + after.as_secs()));
        assert_eq!(rest.until.get() - now, 5);
    }

    #[test]
    fn an_endpoint_returns_slowly_and_a_probe_does_not_reset_its_backoff() {
        let rest = Rest::default();
        let later = |after: Duration| after.as_secs();
        rest.begin(FIRST, 0, later);
        rest.end(1000, Duration::from_secs(10));
        let weights = [1000, 1500, 6000, 11_000].map(|now| rest.weight(now));
        assert_eq!(weights, [10, 10, 50, 100]);
        assert!(rest.suspect(later), "one is enough before it has served");
        assert!(rest.begin(FIRST, 1000, later));
        assert_eq!(rest.until.get(), 10);
    }

    #[test]
    fn only_suspect_results_in_a_row_are_a_failure() {
        let rest = Rest::default();
        let suspect = || rest.suspect(|after| after.as_secs());
        for _ in 0..3 {
            assert!((1..SUSPECT_IN_A_ROW).all(|_| !suspect()));
            rest.served();
        }
        assert_eq!((1..=SUSPECT_IN_A_ROW).position(|_| suspect()), Some(4));
    }

    #[test]
    fn who_asks_for_longer_rests_gets_them() {
        let hour = Duration::from_secs(3600);
        assert_eq!([0, 1, 99].map(|before| length(hour, before)), [hour; 3]);
    }
}
