//! Decides when SSH opens to every source because the hosts that may use it seem to be lost. Pure.
//!
//! SSH opens when the probed servers are unreachable, or when no listed source has connected for too long. It stays open when the servers
//! return, because their successors may have the same addresses while the new operators' hosts do not. It closes when the servers are
//! reachable and a listed source is connected, which shows that the list is of use again. If no source is expected to connect regularly,
//! it also closes a day after the servers have returned.

use std::time::{Duration, Instant};

/// How many probes in a row must fail.
const FAILURES: u8 = 3;
const PROBE_INTERVAL: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const GRACE: Duration = Duration::from_hours(24);

/// What the daemon has observed since it started.
#[derive(Clone, Debug)]
pub struct Recovery {
    failures: u8,
    /// When the servers were last found unreachable, unless a listed source has connected since their return.
    outage: Option<Instant>,
    last_contact: Instant,
}

impl Recovery {
    /// The state at the daemon's start, in which SSH is closed.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self {
            failures: 0,
            outage: None,
            last_contact: now,
        }
    }

    /// Records whether any server has accepted a connection, and returns the time until the next probe.
    pub fn probed(&mut self, is_reachable: bool, now: Instant) -> Duration {
        self.failures = if is_reachable {
            0
        } else {
            FAILURES.min(self.failures + 1)
        };
        if self.failures == FAILURES {
            self.outage = Some(now);
        }
        if is_reachable {
            PROBE_INTERVAL
        } else {
            RETRY_INTERVAL
        }
    }

    /// Whether a connection from a listed source would matter now. Looking for one reads all sockets.
    #[must_use]
    pub fn awaits_contact(&self, idle: Option<Duration>, now: Instant) -> bool {
        self.is_open(idle, now) || idle.is_some_and(|it| now >= self.last_contact + it / 2)
    }

    /// Records that a listed source is connected.
    pub fn contacted(&mut self, now: Instant) {
        self.last_contact = now;
        if self.failures == 0 {
            self.outage = None;
        }
    }

    /// Whether SSH is open to every source.
    #[must_use]
    pub fn is_open(&self, idle: Option<Duration>, now: Instant) -> bool {
        self.outage.is_some_and(|it| now < it + GRACE)
            || idle.is_some_and(|it| now >= self.last_contact + it)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ssh_opens_in_an_outage_and_closes_when_a_listed_source_connects_after_it() {
        let now = Instant::now();
        let mut recovery = Recovery::new(now);
        for is_reachable in [false, false, true, false, false] {
            recovery.probed(is_reachable, now);
            assert!(!recovery.is_open(None, now));
        }
        recovery.probed(false, now);
        recovery.contacted(now);
        assert!(recovery.is_open(None, now), "the servers are still down");
        recovery.probed(true, now);
        assert!(recovery.is_open(None, now + GRACE / 2) && recovery.awaits_contact(None, now));
        assert!(!recovery.is_open(None, now + GRACE));
        recovery.contacted(now);
        assert!(!recovery.is_open(None, now) && !recovery.awaits_contact(None, now));
    }

    #[test]
    fn ssh_opens_while_no_listed_source_connects() {
        let (start, hour) = (Instant::now(), Duration::from_hours(1));
        let mut recovery = Recovery::new(start);
        assert!(!recovery.awaits_contact(Some(hour), start + hour / 3));
        assert!(recovery.awaits_contact(Some(hour), start + hour / 2));
        assert!(!recovery.is_open(Some(hour), start + hour / 2));
        assert!(recovery.is_open(Some(hour), start + hour));
        assert!(!recovery.is_open(None, start + hour));
        recovery.contacted(start + hour);
        assert!(!recovery.is_open(Some(hour), start + hour));
    }
}
