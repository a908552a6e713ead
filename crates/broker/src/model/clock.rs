//! Wall-clock time as records store it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Milliseconds since 1970.
pub type Millis = u64;

/// The current time.
#[must_use]
pub fn now() -> Millis {
    after(0, daemon::timestamp::since_epoch(SystemTime::now()))
}

/// The moment that is `delay` after `moment`.
#[must_use]
pub fn after(moment: Millis, delay: Duration) -> Millis {
    moment.saturating_add(delay.as_millis().try_into().unwrap_or(Millis::MAX))
}

/// A moment in RFC 3339 form.
#[must_use]
pub fn rfc3339(moment: Millis) -> String {
    daemon::timestamp::rfc3339(UNIX_EPOCH + Duration::from_millis(moment))
}

/// The same, without a fraction of a second.
pub(crate) fn rfc3339_seconds(moment: Millis) -> String {
    daemon::timestamp::rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(moment))
}

/// A day.
pub(crate) const DAY: Millis = 24 * 60 * 60 * 1000;

/// A due time that was set at most `interval` ahead. One that is further ahead is from a wrong clock, and is due now.
pub(crate) fn plausible(due: Millis, interval: Duration, now: Millis) -> Millis {
    // Several brokers' clocks differ a little.
    const TOLERANCE: Duration = Duration::from_secs(5);
    if due > after(now, interval + TOLERANCE) {
        0
    } else {
        due
    }
}
