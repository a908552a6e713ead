//! Each account's share of one broker's API: a rate of requests, a rate of changes, and a number of requests in flight. Pure.
//!
//! A request beyond the rate is delayed until its turn, and counts as in flight meanwhile. So a burst gets no errors, and a flood
//! costs the broker little. A request beyond the other two limits is refused.

use std::collections::HashMap;
use std::time::{Duration, Instant};

const REQUESTS: Rate = Rate {
    per_second: 100,
    burst: 1000,
};
/// Every change is an entry in the audit log, so this rate bounds the log's size. It lets 1,000 users keep their tokens fresh.
const CHANGES: Rate = Rate {
    per_second: 2,
    burst: 2000,
};
/// Only clients that disconnect while they wait can push their turn further away.
const MAX_DELAY: Duration = Duration::from_secs(1);
const MAX_IN_FLIGHT: usize = 32;
/// The connections that one router may open to a broker. An account takes at most half of what the others leave of them.
pub(crate) const CONNECTIONS_PER_SOURCE: usize = 128;
/// A marketplace makes the requests of many tenants.
const MARKETPLACE_FACTOR: u32 = 10;

/// The use of the API, by account. Only configured accounts get an entry.
#[derive(Default)]
pub(crate) struct ApiShares {
    accounts: HashMap<String, AccountUse>,
    in_flight: usize,
}

/// An authenticated request.
#[derive(Clone, Copy)]
pub(crate) struct Demand<'a> {
    pub(crate) account: &'a str,
    /// Whether it goes to the Open Service Broker API, from an account that is not bound to one tenant.
    pub(crate) is_marketplace: bool,
    /// Whether it goes into the audit log.
    pub(crate) is_change: bool,
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Excess {
    Requests,
    Changes,
    InFlight,
}

#[derive(Clone, Copy)]
struct Rate {
    per_second: u32,
    burst: u32,
}

/// A token bucket, as the time at which it is full again.
#[derive(Clone, Copy)]
struct Bucket(Instant);

struct AccountUse {
    requests: Bucket,
    changes: Bucket,
    in_flight: usize,
}

impl ApiShares {
    /// Counts a request as in flight until the caller calls [`finish`](Self::finish), and returns how long it has to wait.
    pub(crate) fn admit(&mut self, demand: Demand<'_>, now: Instant) -> Result<Duration, Excess> {
        let free = CONNECTIONS_PER_SOURCE.saturating_sub(self.in_flight);
        let own = self.of(demand, now);
        if own.in_flight >= free.clamp(1, MAX_IN_FLIGHT * demand.factor() as usize) {
            return Err(Excess::InFlight);
        }
        let (requests, delay) = own.requests.taken(REQUESTS, demand.factor(), now);
        if delay > MAX_DELAY {
            return Err(Excess::Requests);
        }
        own.requests = requests;
        own.in_flight += 1;
        self.in_flight += 1;
        Ok(delay)
    }

    /// Charges an admitted request that goes into the audit log.
    pub(crate) fn admit_change(&mut self, demand: Demand<'_>, now: Instant) -> Result<(), Excess> {
        let own = self.of(demand, now);
        let (changes, delay) = own.changes.taken(CHANGES, demand.factor(), now);
        if !delay.is_zero() {
            return Err(Excess::Changes);
        }
        own.changes = changes;
        Ok(())
    }

    fn of(&mut self, demand: Demand<'_>, now: Instant) -> &mut AccountUse {
        let unused = AccountUse {
            requests: Bucket(now),
            changes: Bucket(now),
            in_flight: 0,
        };
        self.accounts
            .entry(demand.account.to_owned())
            .or_insert(unused)
    }

    pub(crate) fn finish(&mut self, account: &str) {
        if let Some(own) = self.accounts.get_mut(account) {
            own.in_flight -= 1;
            self.in_flight -= 1;
        }
    }
}

impl Demand<'_> {
    fn factor(self) -> u32 {
        if self.is_marketplace {
            MARKETPLACE_FACTOR
        } else {
            1
        }
    }
}

impl Bucket {
    /// The bucket with one token less, and the time until that token exists.
    fn taken(self, rate: Rate, factor: u32, now: Instant) -> (Self, Duration) {
        let interval = Duration::from_secs(1) / rate.per_second;
        let full_at = self.0.max(now) + interval / factor;
        (
            Self(full_at),
            full_at.saturating_duration_since(now + interval * rate.burst),
        )
    }
}

impl Excess {
    /// What there is too much of, as in "too many …".
    pub(crate) fn subject(self) -> &'static str {
        match self {
            Self::Requests => "requests of this account",
            Self::Changes => "changes, logins and tokens of this account",
            Self::InFlight => "requests of this account at once",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn demand(account: &str) -> Demand<'_> {
        Demand {
            account,
            is_marketplace: false,
            is_change: true,
        }
    }

    #[test]
    fn a_flood_is_slowed_to_its_rate_and_costs_no_other_account_anything() {
        let mut shares = ApiShares::default();
        let start = Instant::now();
        let mut now = start;
        let mut changes = 0;
        for _ in 0..11_000 {
            now += shares.admit(demand("a"), now).unwrap();
            changes += usize::from(shares.admit_change(demand("a"), now).is_ok());
            shares.finish("a");
        }
        assert_eq!((now - start, changes), (Duration::from_secs(100), 2200));
        assert_eq!(shares.admit(demand("b"), now), Ok(Duration::ZERO));
        assert_eq!(shares.admit_change(demand("b"), now), Ok(()));
    }

    #[test]
    fn a_client_that_does_not_wait_for_its_turn_is_refused() {
        let mut shares = ApiShares::default();
        let now = Instant::now();
        let admitted = (0..5000).filter(|_| {
            shares
                .admit(demand("a"), now)
                .map(|_| shares.finish("a"))
                .is_ok()
        });
        assert_eq!(admitted.count(), 1100);
    }

    #[test]
    fn a_thousand_users_keep_their_tokens_fresh_for_a_day() {
        let mut shares = ApiShares::default();
        let start = Instant::now();
        for number in 0..144_000 {
            shares
                .admit_change(demand("a"), start + Duration::from_millis(number * 600))
                .unwrap();
        }
    }

    #[test]
    fn accounts_whose_requests_hang_leave_connections_for_the_next() {
        let mut shares = ApiShares::default();
        let now = Instant::now();
        let held = ["a", "b", "c", "d", "e"].map(|account| {
            (0..)
                .take_while(|_| shares.admit(demand(account), now).is_ok())
                .count()
        });
        assert_eq!(held, [32, 32, 32, 16, 8]);
    }
}
