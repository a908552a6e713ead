//! Token buckets that fit in one number each (the generic cell rate algorithm). Pure.

use std::time::Duration;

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
        let others = rate.interval() * u64::from(rate.count - 1);
        self.0.saturating_sub(others).div_ceil(1000)
    }

    /// Returns a token.
    pub fn refund(&mut self, rate: Rate) {
        self.0 = self.0.saturating_sub(rate.interval());
    }

    /// Takes a token.
    pub fn take(&mut self, rate: Rate, now: u64) {
        self.0 = self.0.max(now * 1000).saturating_add(rate.interval());
    }
}

impl Rate {
    /// Milliseconds per token.
    fn interval(self) -> u64 {
        self.period.as_secs() * 1000 / u64::from(self.count)
    }
}
