//! When to renew, and when to retry. Pure; times are Unix seconds, and `random` is in `0.0..1.0`.

use registry::acme::{Certificate, Failure};

const MINUTE: u64 = 60;
pub(super) const HOUR: u64 = 60 * MINUTE;
pub(super) const DAY: u64 = 24 * HOUR;

/// Delays after the first, second, ... failure. The first is short, because the next challenge type
/// may work. Together they stay within Let's Encrypt's 5 failed validations per name and hour.
const BACKOFF: [u64; 7] = [
    5,
    MINUTE,
    10 * MINUTE,
    30 * MINUTE,
    HOUR,
    2 * HOUR,
    6 * HOUR,
];
/// The longest `Retry-After` that is honoured.
pub(super) const LONGEST_RETRY_AFTER: u64 = 7 * DAY;
/// The least age at which a certificate is renewed, after 0, 1, ... early renewals in a row. A CA
/// whose window stays in the past would otherwise cause a loop.
const YOUNGEST: [u64; 4] = [5, HOUR, DAY, 7 * DAY];
/// The shortest wait for a CA.
pub(super) const SHORTEST_PAUSE: u64 = 5;
/// The longest one, unless the CA asks for more.
pub(super) const LONGEST_PAUSE: u64 = 10 * MINUTE;

/// When a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Validity {
    pub(super) not_before: u64,
    pub(super) not_after: u64,
}

impl Validity {
    /// When a quarter of the lifetime is left.
    pub(super) fn last_quarter(self) -> u64 {
        self.not_after - self.not_after.saturating_sub(self.not_before) / 4
    }

    /// From when on a renewal that is due waits for no budget.
    pub(super) fn urgent_at(self) -> u64 {
        self.last_quarter().min(self.not_after.saturating_sub(DAY))
    }
}

/// What the CA said about a certificate's renewal (RFC 9773).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Advice {
    /// Renew within this window.
    Window {
        window: (u64, u64),
        /// Seconds until the CA should be asked again.
        retry_after: Option<u64>,
    },
    /// The CA does not offer renewal information.
    Unsupported,
    /// The request failed.
    Unavailable,
}

/// Without renewal information: when a third of the lifetime is left, or up to a tenth earlier.
pub(super) fn renew_at(issued: u64, not_after: u64, random: f64) -> u64 {
    let lifetime = not_after.saturating_sub(issued);
    let early = lifetime / 3 + part(lifetime / 10, random);
    (not_after - early).max(issued + YOUNGEST[0])
}

/// Applies the CA's advice (RFC 9773, sections 4.2 and 4.3).
pub(super) fn advise(certificate: &mut Certificate, advice: Advice, now: u64, random: f64) {
    let next_check = match advice {
        Advice::Unsupported => DAY,
        Advice::Unavailable => 6 * HOUR,
        Advice::Window {
            window: (start, end),
            retry_after,
        } => {
            // Drawing again for the same window would drift towards its start.
            if start < end && certificate.window != Some((start, end)) {
                let Certificate {
                    issued, not_after, ..
                } = *certificate;
                let lifetime = not_after.saturating_sub(issued);
                let latest = not_after - lifetime / 10;
                let step = (certificate.early_renewals as usize).min(YOUNGEST.len() - 1);
                let youngest = YOUNGEST[step].min(lifetime / 3).max(YOUNGEST[0]);
                let chosen = start + part(end - start, random);
                certificate.renew_at = chosen.min(latest).max(issued + youngest);
                certificate.window = Some((start, end));
            }
            retry_after.unwrap_or(6 * HOUR).clamp(MINUTE, DAY)
        }
    };
    certificate.check_at = now + next_check + part(next_check / 10, random);
}

/// Seconds to wait after `count` failures in a row; jitter only adds to it.
pub(super) fn backoff(count: u32, longest: u64, random: f64) -> u64 {
    let step = (count.max(1) as usize).min(BACKOFF.len()) - 1;
    let delay = BACKOFF[step].min(longest);
    delay + part(delay / 4, random)
}

/// When to retry after an order failed. A short-lived certificate gets several attempts before it
/// expires.
pub(super) fn retry_at(
    count: u32,
    certificate: Option<&Certificate>,
    retry_after: Option<u64>,
    now: u64,
    random: f64,
) -> u64 {
    let valid = certificate.filter(|it| it.not_after > now);
    let longest = valid.map_or(u64::MAX, |it| {
        (it.not_after.saturating_sub(it.issued) / 30).max(MINUTE)
    });
    let asked = retry_after.unwrap_or(0).min(LONGEST_RETRY_AFTER);
    now + backoff(count, longest, random).max(asked)
}

/// When a process that was `started` retries. A restart cuts a backoff down to a minute, so that an
/// operator who has fixed the cause need not wait, unless the CA reported a rate limit.
pub(super) fn retry_since(failure: &Failure, started: u64) -> u64 {
    match failure.at < started && !failure.rate_limited {
        true => failure.retry_at.min(failure.at + MINUTE),
        false => failure.retry_at,
    }
}

/// Seconds to wait for a CA after `count` attempts: twice as long each time.
pub(super) fn pause(count: u32, random: f64) -> u64 {
    let delay = (SHORTEST_PAUSE << (count.clamp(1, 16) - 1)).min(LONGEST_PAUSE);
    delay + part(delay / 4, random)
}

/// When a wait from `at` to `until` ends. One that would use up more than three quarters of the
/// time that a certificate has left ends after half of it.
pub(super) fn before_expiry(at: u64, until: u64, validity: Option<Validity>) -> u64 {
    let left = validity.map_or(0, |it| it.not_after.saturating_sub(at));
    match left > 0 && until > at + left - left / 4 {
        true => until.min(at + (left / 2).max(SHORTEST_PAUSE)),
        false => until,
    }
}

fn part(whole: u64, random: f64) -> u64 {
    (whole as f64 * random) as u64
}
