//! How far a client of HTTP/2 may send ahead of what endpoints have taken.
//!
//! A stream's window is all that can come in one round trip, so the usual 128 KiB are 10 Mbit/s from
//! 100 ms away. It grows fourfold as long as a whole window is taken within two round trips:
//!
//! ```text
//! 128 KiB --taken once--> PING --answered: the round trip--> taken in time? --> four times as much
//! ```
//!
//! That happens only if the client has used it up and endpoints keep up with the client. Of a client
//! whose endpoint is slow no more is kept than without this. And should endpoints keep up first and
//! stop then, what comes is bounded all the same: what a window has beyond the usual is lent, and a
//! worker has so much to lend and no more. Each tenant has a share of that.
//!
//! Measuring takes round trips, in which TCP's slow start outgrows the usual window. So an upload that announces its length gets up to
//! [`ADVANCE`] at once. As with HTTP/3, such credit may take only half of what a worker lends.
//!
//! One setting applies to all streams of a connection. Announced uploads therefore divide [`MOST`] among them, or a few that stall would
//! use up the connection's window.

use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::limits::{Account, Claim, Shared};

/// Bytes that a client may send on a stream before we take them. It covers three round trips of TCP's slow start. On a new connection,
/// the client needs that long to acknowledge the first SETTINGS, and h2 sends no second one before.
pub(super) const USUAL: u32 = 128 * 1024;
/// The most that is granted before the client has shown its speed: 80 Mbit/s from 100 ms away.
const ADVANCE: u32 = 1024 * 1024;
/// The most it grows to: 330 Mbit/s from 100 ms away, which is what the kernel grants over HTTP/1.1.
const MOST: u32 = 4 * 1024 * 1024;
/// No window is larger than a line of this speed fills, in bytes a second (1 Gbit/s): a client nearby
/// needs none.
const FASTEST: f64 = 125e6;
/// Bytes that one worker lends to all of its clients together.
pub(super) const MOST_LENT: usize = 128 * 1024 * 1024;

/// The window that all streams of one connection have.
pub(super) struct Window {
    bytes: u32,
    line: Line,
    /// What the largest announced upload needs, until that is granted or refused.
    expected_bytes: u32,
    /// The most that each of the open uploads may have.
    ceiling: u32,
    /// One for each time that it grew.
    claims: Vec<Claim>,
    /// The size that the claims cover.
    claimed_bytes: u32,
    /// The tenant's share had no room when it last tried to grow, and that was counted.
    is_refused: bool,
}

/// What is known of the way to the client.
#[derive(Clone, Copy, Debug)]
enum Line {
    Unknown,
    Asked(Instant),
    Known {
        round_trip: Duration,
        /// When the window that is being measured began, and what had been taken until then.
        since: Instant,
        taken: u64,
    },
}

/// What is to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Nothing,
    /// Send a PING, and tell [`Window::answered`].
    Ask,
    /// [`Window::set`] this size.
    Grow(u32),
}

impl Window {
    pub(super) fn new() -> Self {
        Self {
            bytes: USUAL,
            line: Line::Unknown,
            expected_bytes: 0,
            ceiling: MOST,
            claims: Vec::new(),
            claimed_bytes: USUAL,
            is_refused: false,
        }
    }

    pub(super) fn is_wide(&self) -> bool {
        self.claimed_bytes > USUAL
    }

    pub(super) fn is_asked(&self) -> bool {
        matches!(self.line, Line::Asked(_))
    }

    /// `taken`: what endpoints have taken off this client so far, in bytes. The clock is looked at
    /// once for each window.
    pub(super) fn next(&mut self, taken: u64, now: impl FnOnce() -> Instant) -> Next {
        match &mut self.line {
            Line::Unknown if taken >= u64::from(USUAL) => {
                self.line = Line::Asked(now());
                Next::Ask
            }
            Line::Known {
                round_trip,
                since,
                taken: before,
            } if taken - *before >= u64::from(self.bytes) => {
                let now = now();
                let in_time = now.duration_since(*since) <= *round_trip * 2;
                (*since, *before) = (now, taken);
                let wanted = self.bytes.saturating_mul(4).min(most(*round_trip));
                let wanted = wanted.min(self.ceiling);
                match in_time && wanted > self.bytes {
                    true => Next::Grow(wanted),
                    false => Next::Nothing,
                }
            }
            _ => Next::Nothing,
        }
    }

    /// Notes the length that a request has announced.
    pub(super) fn expect(&mut self, length: u64) {
        // h2 renews a window only when half of it is used.
        let needed_bytes = length.saturating_mul(2).min(ADVANCE.into()) as u32;
        if length > u64::from(self.bytes) {
            self.expected_bytes = self.expected_bytes.max(needed_bytes);
        }
    }

    /// Grants what [`Self::expect`] has noted, or narrows the window for this many announced `uploads`, and returns the new size.
    /// `announce` fails while the client has not acknowledged the last SETTINGS, so the next call tries again.
    pub(super) fn adjust(
        &mut self,
        uploads: u32,
        account: impl FnOnce() -> Rc<Account>,
        announce: impl FnOnce(u32) -> bool,
    ) -> Option<u32> {
        self.ceiling = (MOST / uploads.max(1)).max(USUAL);
        let expected_bytes = std::mem::take(&mut self.expected_bytes);
        let bytes = expected_bytes.max(self.bytes).min(self.ceiling);
        if bytes == self.bytes {
            return None;
        }
        let claim = match self.unclaimed(bytes) {
            Some(it) => Some(account().try_claim(Shared::UploadCredit, it, MOST_LENT / 2)?),
            None => None,
        };
        if !announce(bytes) {
            self.expected_bytes = expected_bytes;
            return None;
        }
        self.resize(bytes, claim);
        Some(bytes)
    }

    /// What a window of this size needs beyond the claims.
    fn unclaimed(&self, bytes: u32) -> Option<usize> {
        (bytes > self.claimed_bytes).then(|| (bytes - self.claimed_bytes) as usize)
    }

    fn resize(&mut self, bytes: u32, claim: Option<Claim>) {
        self.bytes = bytes;
        self.claims.extend(claim);
        self.claimed_bytes = self.claimed_bytes.max(bytes);
    }

    /// The PING has come back.
    pub(super) fn answered(&mut self, taken: u64, now: Instant) {
        if let Line::Asked(then) = self.line {
            self.line = Line::Known {
                round_trip: now.duration_since(then),
                since: now,
                taken,
            };
        }
    }

    /// Changes the size to a larger one or to [`USUAL`], if the tenant's share has room and `announce` succeeds.
    pub(super) fn set(
        &mut self,
        bytes: u32,
        account: &Rc<Account>,
        announce: impl FnOnce() -> bool,
    ) -> bool {
        let growth = self
            .unclaimed(bytes)
            .map(|it| account.try_claim(Shared::UploadCredit, it, MOST_LENT));
        let is_refused = matches!(growth, Some(None));
        if !std::mem::replace(&mut self.is_refused, is_refused) && is_refused {
            account.count_slowed_upload();
        }
        if is_refused || !announce() {
            return false;
        }
        if bytes == USUAL {
            self.claims.clear();
            self.claimed_bytes = USUAL;
        }
        self.resize(bytes, growth.flatten());
        true
    }
}

/// The largest window that a line of this length can use.
fn most(round_trip: Duration) -> u32 {
    let fills = round_trip.as_secs_f64() * FASTEST;
    if fills >= f64::from(MOST) {
        return MOST;
    }
    // Below MOST, and not negative.
    fills as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A window after an upload whose every round trip brings what the window allows, of which the
    /// endpoint takes at most `endpoint` bytes.
    fn after(rounds: u32, round_trip: Duration, endpoint: u64, lent: &Rc<Account>) -> Window {
        let mut window = Window::new();
        let (mut now, mut taken) = (Instant::now(), 0);
        for _ in 0..rounds {
            taken += u64::from(window.bytes).min(endpoint);
            if window.is_asked() {
                window.answered(taken, now);
            }
            if let Next::Grow(bytes) = window.next(taken, || now) {
                window.set(bytes, lent, || true);
            }
            now += round_trip;
        }
        window
    }

    #[test]
    fn a_long_line_is_filled() {
        let lent = Rc::<Account>::default();
        assert_eq!(after(1, 100 * MS, u64::MAX, &lent).bytes, USUAL);
        let window = after(12, 100 * MS, u64::MAX, &lent);
        assert_eq!(
            (window.bytes, lent.holds(Shared::UploadCredit) as u32),
            (MOST, MOST - USUAL)
        );
        drop(window);
        assert_eq!(
            lent.holds(Shared::UploadCredit) as u32,
            0,
            "what was lent comes back"
        );
        let medium = after(20, 10 * MS, u64::MAX, &lent).bytes;
        assert!((1_000_000..2_500_000).contains(&medium), "{medium}");
        assert_eq!(after(20, MS / 10, u64::MAX, &lent).bytes, USUAL);
    }

    #[test]
    fn a_slow_endpoint_gets_no_more_than_it_takes() {
        let lent = Rc::<Account>::default();
        for (endpoint, most) in [(1000, USUAL), (30_000, USUAL), (300_000, 2 * 1024 * 1024)] {
            let bytes = after(200, 100 * MS, endpoint, &lent).bytes;
            assert!(bytes <= most, "{endpoint}: {bytes}");
        }
    }

    #[test]
    fn one_tenant_leaves_credit_for_another() {
        let [greedy, neighbour] = Account::pair();
        let windows: Vec<_> = (0..40)
            .map(|_| after(20, 100 * MS, u64::MAX, &greedy))
            .collect();
        assert_eq!(windows.last().map(|it| it.bytes), Some(USUAL));
        assert_eq!(after(20, 100 * MS, u64::MAX, &neighbour).bytes, MOST);
    }

    #[test]
    fn announced_uploads_get_an_advance_and_leave_credit_for_a_fast_client() {
        let [account, _neighbour] = Account::pair();
        let advanced = |length, is_acknowledged| {
            let mut window = Window::new();
            window.expect(length);
            assert_eq!(window.adjust(1, || Rc::clone(&account), |_| false), None);
            window.adjust(1, || Rc::clone(&account), |_| is_acknowledged);
            window
        };
        assert_eq!(advanced(USUAL.into(), true).bytes, USUAL);
        assert_eq!(advanced(300_000, false).bytes, USUAL);
        assert_eq!(advanced(300_000, true).bytes, 600_000);
        let slow = Vec::from_iter((0..100).map(|_| advanced(u64::MAX, true)));
        assert_eq!((slow[0].bytes, slow[99].bytes), (ADVANCE, USUAL));
        assert_eq!(after(20, 100 * MS, u64::MAX, &account).bytes, MOST);
    }

    #[test]
    fn the_uploads_of_a_connection_divide_its_window() {
        let account = Rc::<Account>::default();
        let mut window = after(20, 100 * MS, u64::MAX, &account);
        let mut with = |uploads| {
            window.expect(u64::MAX);
            window.adjust(uploads, || Rc::clone(&account), |_| true);
            window.bytes
        };
        assert_eq!(
            [1, 2, 16, 100, 1].map(&mut with),
            [MOST, MOST / 2, MOST / 16, USUAL, ADVANCE]
        );
        assert_eq!(account.holds(Shared::UploadCredit) as u32, MOST - USUAL);
        assert!(window.set(USUAL, &account, || true));
        assert_eq!(account.holds(Shared::UploadCredit), 0);
    }

    #[test]
    fn a_window_that_cannot_grow_is_counted_once() {
        let [account, _] = Account::pair();
        after(20, 100 * MS, u64::MAX, &account);
        assert_eq!(account.slowed_uploads(), 0);
        let _others = account.claim(Shared::UploadCredit, MOST_LENT);
        assert!(!after(20, 100 * MS, u64::MAX, &account).is_wide());
        assert_eq!(account.slowed_uploads(), 1);
    }
}
