//! Limits failed logins. They are counted by source and account, so they block no other source and no other account.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use listener::Source;

const MAX_FAILURES: u32 = 10;
const WINDOW: Duration = Duration::from_secs(60);
/// Filling the table clears it, which buys ten more guesses for this many requests.
const MAX_ENTRIES: usize = 100_000;

#[derive(Default)]
pub(in crate::api) struct Attempts {
    /// The first failure of the window, and their number. Unknown accounts count too, or the limit would reveal the known ones.
    failures: HashMap<(Source, u64), (Instant, u32)>,
    names: RandomState,
}

impl Attempts {
    /// How long this source must wait before it tries this account again.
    pub(in crate::api) fn wait(
        &self,
        source: Source,
        account: &str,
        now: Instant,
    ) -> Option<Duration> {
        let (first, count) = self.failures.get(&(source, self.names.hash_one(account)))?;
        let left = WINDOW.saturating_sub(now - *first);
        (*count >= MAX_FAILURES && !left.is_zero()).then_some(left)
    }

    pub(in crate::api) fn fail(&mut self, source: Source, account: &str, now: Instant) {
        if self.failures.len() >= MAX_ENTRIES {
            self.failures.clear();
        }
        let key = (source, self.names.hash_one(account));
        let (first, count) = self.failures.entry(key).or_insert((now, 0));
        if now - *first >= WINDOW {
            (*first, *count) = (now, 0);
        }
        *count += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_failures_block_one_source_from_one_account_for_a_minute() {
        let [guesser, same_network, other] = ["[2001:db8::1]:1", "[2001:db8::2]:1", "192.0.2.1:1"]
            .map(|it| Source::of(it.parse().unwrap()));
        let (mut attempts, start) = (Attempts::default(), Instant::now());
        for now in [start, start + WINDOW] {
            for _ in 0..MAX_FAILURES {
                assert_eq!(attempts.wait(guesser, "acme", now), None);
                attempts.fail(guesser, "acme", now);
            }
            assert_eq!(attempts.wait(same_network, "acme", now), Some(WINDOW));
            assert_eq!(attempts.wait(guesser, "globex", now), None);
            assert_eq!(attempts.wait(other, "acme", now), None);
        }
    }
}
