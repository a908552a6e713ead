//! Each account's share of one broker's API: a rate of requests, a rate of changes, and a number of requests in flight. Pure.
//!
//! A request beyond the rate is delayed until its turn, and counts as in flight meanwhile. So a burst gets no errors, and a flood
//! costs the broker little. A request beyond the other two limits is refused.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use daemon::token_bucket::{Refill, TokenBucket};

/// The buckets count nanoseconds.
const MILLISECOND: u64 = 1_000_000;
const REQUESTS: Refill = Refill::new(10 * MILLISECOND, 1000);
/// Every change is an entry in the audit log, so this rate bounds the log's size. It lets 1,000 users keep their tokens fresh.
const CHANGES: Refill = Refill::new(500 * MILLISECOND, 2000);
/// A quarter of that, so that a script in a loop locks out no colleague, and can be revoked.
const USER_CHANGES: Refill = Refill::new(2000 * MILLISECOND, 500);
/// Only clients that disconnect while they wait can push their turn further away.
const MAX_DELAY: Duration = Duration::from_secs(1);
const MAX_IN_FLIGHT: usize = 32;
/// The connections that one router may open to a broker. An account takes at most half of what the others leave of them.
pub(crate) const CONNECTIONS_PER_SOURCE: usize = 128;
/// A marketplace makes the requests of many tenants.
const MARKETPLACE_FACTOR: u32 = 10;

/// The idle users that are remembered before they are swept.
const MAX_IDLE_USERS: usize = 4096;

/// The use of the API. Only configured accounts get an entry.
#[derive(Default)]
pub(crate) struct ApiShares {
    accounts: HashMap<String, AccountUse>,
    users: HashMap<String, UserUse>,
    in_flight: usize,
    /// The time of the first request, from which the buckets count.
    origin: Option<Instant>,
}

/// An authenticated request.
#[derive(Clone, Copy)]
pub(crate) struct Demand<'a> {
    pub(crate) account: &'a str,
    /// The person or API token, which gets only a part of the account's share. `None` for the account's password.
    pub(crate) user: Option<&'a str>,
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

#[derive(Default)]
struct AccountUse {
    requests: TokenBucket,
    changes: TokenBucket,
    in_flight: usize,
}

#[derive(Default)]
struct UserUse {
    changes: TokenBucket,
    in_flight: usize,
}

impl ApiShares {
    /// Counts a request as in flight until the caller calls [`finish`](Self::finish), and returns how long it has to wait.
    pub(crate) fn admit(&mut self, demand: Demand<'_>, now: Instant) -> Result<Duration, Excess> {
        let now = self.clock(now);
        let free = CONNECTIONS_PER_SOURCE.saturating_sub(self.in_flight);
        let (account, user) = self.of(demand);
        if account.in_flight >= free.clamp(1, MAX_IN_FLIGHT * demand.factor() as usize)
            || user
                .as_ref()
                .is_some_and(|user| user.in_flight >= MAX_IN_FLIGHT / 2)
        {
            return Err(Excess::InFlight);
        }
        let refill = demand.scaled(REQUESTS);
        let delay = Duration::from_nanos(account.requests.delay(refill, now));
        if delay > MAX_DELAY {
            return Err(Excess::Requests);
        }
        account.requests = account.requests.taken(refill, now);
        account.in_flight += 1;
        if let Some(user) = user {
            user.in_flight += 1;
        }
        self.in_flight += 1;
        Ok(delay)
    }

    /// Charges an admitted request that goes into the audit log.
    pub(crate) fn admit_change(&mut self, demand: Demand<'_>, now: Instant) -> Result<(), Excess> {
        let now = self.clock(now);
        let taken =
            |bucket: TokenBucket, refill| bucket.try_taken(refill, now).ok_or(Excess::Changes);
        let (account, user) = self.of(demand);
        let changes = taken(account.changes, demand.scaled(CHANGES))?;
        if let Some(user) = user {
            user.changes = taken(user.changes, USER_CHANGES)?;
        }
        account.changes = changes;
        Ok(())
    }

    /// Returns the account's charge for a change that was refused. Its user's stays.
    pub(crate) fn refund_change(&mut self, demand: Demand<'_>) {
        let (account, _) = self.of(demand);
        account.changes = account.changes.refunded(demand.scaled(CHANGES));
    }

    pub(crate) fn finish(&mut self, demand: Demand<'_>, now: Instant) {
        let (account, user) = self.of(demand);
        account.in_flight -= 1;
        if let Some(user) = user {
            user.in_flight -= 1;
        }
        self.in_flight -= 1;
        if self.users.len() > MAX_IDLE_USERS {
            let now = self.clock(now);
            self.users
                .retain(|_, user| user.in_flight > 0 || user.changes.until_full(now) > 0);
        }
    }

    fn of(&mut self, demand: Demand<'_>) -> (&mut AccountUse, Option<&mut UserUse>) {
        let account = self.accounts.entry(demand.account.to_owned()).or_default();
        let user = demand
            .user
            .map(|name| self.users.entry(name.to_owned()).or_default());
        (account, user)
    }

    fn clock(&mut self, now: Instant) -> u64 {
        let elapsed = now.saturating_duration_since(*self.origin.get_or_insert(now));
        u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX)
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

    /// A marketplace's bucket refills faster, and so holds more tokens.
    fn scaled(self, refill: Refill) -> Refill {
        Refill {
            interval: refill.interval / u64::from(self.factor()),
            ..refill
        }
    }
}

impl Excess {
    /// What there is too much of, as in "too many …".
    pub(crate) fn subject(self) -> &'static str {
        match self {
            Self::Requests => "requests of this account",
            Self::Changes => "changes, logins and tokens of this user or account",
            Self::InFlight => "requests of this user or account at once",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn demand(account: &str) -> Demand<'_> {
        Demand {
            account,
            user: None,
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
            shares.finish(demand("a"), now);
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
                .map(|_| shares.finish(demand("a"), now))
                .is_ok()
        });
        assert_eq!(admitted.count(), 1100);
    }

    #[test]
    fn a_user_in_a_loop_locks_out_no_other_user_of_the_account() {
        let mut shares = ApiShares::default();
        let start = Instant::now();
        let of = |user| Demand {
            user: Some(user),
            ..demand("a")
        };
        for now in (0..100_000).map(|number| start + Duration::from_millis(number * 100)) {
            let _ = shares.admit_change(of("loop"), now);
        }
        let end = start + Duration::from_secs(10_000);
        assert_eq!(
            (0..)
                .take_while(|_| shares.admit(of("loop"), end).is_ok())
                .count(),
            16
        );
        shares.admit(of("admin"), end).unwrap();
        assert_eq!(
            (0..)
                .take_while(|_| shares.admit_change(of("admin"), end).is_ok())
                .count(),
            500
        );
    }

    #[test]
    fn a_refused_change_costs_its_account_nothing() {
        let mut shares = ApiShares::default();
        let now = Instant::now();
        for _ in 0..5000 {
            shares.admit_change(demand("a"), now).unwrap();
            shares.refund_change(demand("a"));
        }
    }

    #[test]
    fn a_thousand_users_keep_their_tokens_fresh_for_a_day() {
        let mut shares = ApiShares::default();
        let start = Instant::now();
        let users: Vec<_> = (0..1000).map(|it| format!("user-{it}")).collect();
        for (number, user) in (0..144_000).zip(users.iter().cycle()) {
            let now = start + Duration::from_millis(number * 600);
            let refresh = Demand {
                user: Some(user),
                ..demand("a")
            };
            shares.admit(refresh, now).unwrap();
            shares.admit_change(refresh, now).unwrap();
            shares.finish(refresh, now);
        }
        assert_eq!((shares.users.len(), shares.in_flight), (1000, 0));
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
