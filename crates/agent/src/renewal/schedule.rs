//! Decides when a certificate is renewed. All times are Unix seconds.

use std::time::SystemTime;

use certificates::pem;
use daemon::timestamp::signed_unix_seconds;
use serde::{Deserialize, Serialize};

const DAY: i64 = 24 * 60 * 60;
/// A month later than `apply`, so that a broker renews its clusters first, with all of its safeguards.
const DUE_BEFORE: i64 = 90 * DAY;
/// Two weeks before `provisioner status` reports the certificate.
const URGENT_BEFORE: i64 = 45 * DAY;

/// How much a renewal is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Urgency {
    NotDue,
    /// It waits while a restart could take down the last healthy hosts.
    Due,
    /// Waiting is the greater risk.
    Urgent,
}

impl Urgency {
    /// Whether to renew now. `is_safe`: no other host is known to be unhealthy or restarting.
    pub(super) fn proceeds(self, is_safe: bool) -> bool {
        self == Self::Urgent || self == Self::Due && is_safe
    }
}

/// A certificate's validity period.
#[derive(Clone, Copy, Debug)]
pub(super) struct Validity {
    pub(super) not_before: i64,
    pub(super) not_after: i64,
}

impl Validity {
    /// That of the first certificate in a PEM text.
    pub(super) fn of_pem(text: &[u8]) -> Option<Self> {
        Self::of_der(pem::certificates(text).ok()?.first()?)
    }

    pub(super) fn of_der(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        Some(Self {
            not_before: certificate.validity().not_before.timestamp(),
            not_after: certificate.validity().not_after.timestamp(),
        })
    }

    /// `ca` is the validity of the CA that would sign the next certificate.
    pub(super) fn urgency(self, ca: Self, now: i64) -> Urgency {
        if self.not_before > now + DAY {
            // It was issued while a clock was wrong.
            return Urgency::Urgent;
        }
        match self.not_after - now {
            // No certificate outlives its CA, so a new one would expire just as soon.
            _ if self.not_after >= ca.not_after => Urgency::NotDue,
            ..=URGENT_BEFORE => Urgency::Urgent,
            left if left <= DUE_BEFORE => Urgency::Due,
            _ => Urgency::NotDue,
        }
    }
}

pub(super) fn now() -> i64 {
    signed_unix_seconds(SystemTime::now())
}

#[cfg(test)]
mod tests {
    use super::Urgency::{Due, NotDue, Urgent};
    use super::*;

    fn days(first: i64, last: i64) -> Validity {
        Validity {
            not_before: first * DAY,
            not_after: last * DAY,
        }
    }

    #[test]
    fn a_certificate_is_due_in_its_last_90_days_and_if_it_is_from_the_future() {
        let urgency = |day| days(0, 365).urgency(days(0, 3650), day * DAY);
        assert_eq!(
            [-2, -1, 274, 275, 319, 320, 400].map(urgency),
            [Urgent, NotDue, NotDue, Due, Due, Urgent, Urgent]
        );
    }

    #[test]
    fn a_certificate_that_expires_with_its_ca_restarts_nothing() {
        assert_eq!(days(0, 365).urgency(days(0, 365), 360 * DAY), NotDue);
    }

    #[test]
    fn only_an_urgent_renewal_proceeds_while_another_host_is_unhealthy() {
        let all = [NotDue, Due, Urgent];
        assert_eq!(all.map(|it| it.proceeds(true)), [false, true, true]);
        assert_eq!(all.map(|it| it.proceeds(false)), [false, false, true]);
    }
}
