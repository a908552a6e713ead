//! The stored token buckets that keep tenants within the CA's rate limits. Pure.

use std::time::Duration;

use daemon::token_bucket::{Refill, TokenBucket};
use serde::{Deserialize, Serialize};

/// A tenant's use of the CA's rate limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    /// Orders for names without a certificate.
    pub new_orders: Bucket,
    /// Orders for names with one.
    pub renewals: Bucket,
    /// Certificates issued for names that had none.
    pub certificates: Bucket,
}

/// The bucket that pays for an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Charge {
    /// [`Budget::new_orders`].
    NewOrder,
    /// [`Budget::renewals`].
    Renewal,
}

/// The time at which a bucket is full again, in Unix milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Bucket(u64);

/// A bucket holds `count` tokens, and refills from empty in `period`.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    /// At least 1.
    pub count: u32,
    /// See above.
    pub period: Duration,
}

impl Budget {
    /// Whether it is the same as no record at all.
    #[must_use]
    pub fn is_unused(&self, now: u64) -> bool {
        let buckets = [self.new_orders, self.renewals, self.certificates];
        buckets.iter().all(|bucket| bucket.0 <= now * 1000)
    }
}

impl Bucket {
    /// From when on it has a token, in Unix seconds.
    #[must_use]
    pub fn available_at(self, rate: Rate) -> u64 {
        let available = TokenBucket(self.0).available_at(rate.refill());
        available.div_ceil(1000)
    }

    /// Returns a token.
    pub fn refund(&mut self, rate: Rate) {
        self.0 = TokenBucket(self.0).refunded(rate.refill()).0;
    }

    /// Takes a token.
    pub fn take(&mut self, rate: Rate, now: u64) {
        self.0 = TokenBucket(self.0).taken(rate.refill(), now * 1000).0;
    }
}

impl Rate {
    /// In milliseconds.
    fn refill(self) -> Refill {
        let count = u64::from(self.count);
        Refill::new(self.period.as_secs() * 1000 / count, count)
    }
}
