//! A model of a CA with Let's Encrypt's rate limits. It lags and fails at random.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Random;
use crate::acme::fault::{Fault, Setback};
use crate::acme::timing::{DAY, HOUR};

/// What a limit counts, how many, and in how many seconds.
type Limit = (&'static str, u64, u64);
const ORDERS: Limit = ("new orders", 300, 3 * HOUR);
const PER_DOMAIN: Limit = ("certificates", 50, 7 * DAY);
const DUPLICATES: Limit = ("duplicates", 5, 7 * DAY);
const FAILURES: Limit = ("failed authorizations", 5, HOUR);

#[derive(Default)]
pub(super) struct ModelCa {
    /// Every account with a lower number is deactivated.
    pub(super) account: u32,
    pub(super) outages: Vec<Range<u64>>,
    /// The end of the last `Retry-After` of an outage.
    quiet_until: u64,
    /// When each bucket is full again.
    buckets: BTreeMap<(&'static str, String), u64>,
    /// By name: when its unfinished order is signed.
    signing: BTreeMap<String, u64>,
}

impl ModelCa {
    /// What every request has to pass.
    pub(super) fn admit(
        &mut self,
        name: &str,
        account: u32,
        has_order: bool,
        now: u64,
    ) -> Result<(), Setback> {
        assert!(
            now >= self.quiet_until,
            "{name}: a request in spite of Retry-After"
        );
        if let Some(at) = self.outages.iter().position(|it| it.contains(&now)) {
            let wait = at.is_multiple_of(2).then_some(HOUR);
            self.quiet_until = now + wait.unwrap_or(0);
            return Err(response(name, has_order, 503, ("", "maintenance"), wait));
        }
        match account < self.account {
            true => Err(response(
                name,
                has_order,
                403,
                ("unauthorized", "account is deactivated"),
                None,
            )),
            false => Ok(()),
        }
    }

    /// An order that `replaces` a certificate within its window is exempt from the limits.
    pub(super) fn new_order(
        &mut self,
        name: &str,
        replaces: bool,
        now: u64,
        random: &mut Random,
    ) -> Result<(), Setback> {
        if !replaces {
            let domain = name.split_once('.').unwrap().1;
            let is_renewal = self.buckets.contains_key(&(DUPLICATES.0, name.to_owned()));
            let certificates = if is_renewal {
                (DUPLICATES, name)
            } else {
                (PER_DOMAIN, domain)
            };
            for ((what, count, period), key) in [(ORDERS, ""), (FAILURES, name), certificates] {
                let full_at = self.buckets.get(&(what, key.to_owned())).unwrap_or(&0);
                let wait = full_at.saturating_sub(now + period - period / count);
                if wait > 0 {
                    // Rounded up, which saves the simulation many rounds.
                    let wait = Some(wait.next_multiple_of(HOUR));
                    return Err(response(name, false, 429, ("rateLimited", what), wait));
                }
            }
            self.take(ORDERS, "", now);
        }
        let lag = if random.one_in(20) {
            random.below(HOUR)
        } else {
            0
        };
        self.signing.insert(name.to_owned(), now + lag);
        Ok(())
    }

    /// `Ok` if the certificate is delivered.
    pub(super) fn complete(
        &mut self,
        name: &str,
        is_reachable: bool,
        now: u64,
        random: &mut Random,
    ) -> Result<(), Setback> {
        let known = |fault, error: &str, retry_after| {
            Err(Setback {
                fault,
                error: error.to_owned(),
                retry_after,
            })
        };
        if now < self.signing[name] {
            return known(Fault::Unfinished, "processing", Some(900));
        }
        let luck = random.below(100);
        if !is_reachable || luck == 0 {
            self.take(FAILURES, name, now);
            return known(Fault::Name, "validation failed", None);
        }
        match luck {
            1 => return known(Fault::OrderLost, "internal error", None),
            2..5 => {
                return Err(response(
                    name,
                    true,
                    404,
                    ("malformed", "replica lags"),
                    None,
                ));
            }
            5..8 => return Err(response(name, true, 504, ("", "timeout"), None)),
            _ => {}
        }
        if !self.buckets.contains_key(&(DUPLICATES.0, name.to_owned())) {
            self.take(PER_DOMAIN, name.split_once('.').unwrap().1, now);
        }
        self.take(DUPLICATES, name, now);
        Ok(())
    }

    fn take(&mut self, (what, count, period): Limit, key: &str, now: u64) {
        let full_at = self.buckets.entry((what, key.to_owned())).or_default();
        *full_at = now.max(*full_at) + period / count;
    }
}

fn response(
    name: &str,
    has_order: bool,
    status: u16,
    problem: (&str, &str),
    retry_after: Option<u64>,
) -> Setback {
    Setback {
        fault: Fault::of_request(name, has_order, Some(status), problem),
        error: problem.1.to_owned(),
        retry_after,
    }
}
