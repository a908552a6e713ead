//! How far the uploads of one HTTP/3 connection may run ahead of their endpoints.
//!
//! All streams share the connection's window, and quinn cannot resize that of one stream. So each admitted upload widens the
//! connection's window by what it can leave unread, and one that waits does not block the others.
//!
//! That credit is granted before the client has shown any need, so it may take only half of what a worker lends. The other half
//! goes to connections that earn it by their speed, as with HTTP/2. Slow visitors therefore never take the windows of fast ones.
//!
//! The tenant pays for all credit that the client holds. QUIC cannot take credit back, but it need not renew what the client
//! has used. The window therefore narrows only by bytes that were read: the last window of an upload of known length
//! returns all that it was lent. Any other upload leaves a surplus, and the connection is closed as soon as it is idle.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::window::MOST_LENT;
use crate::limits::{Account, Claim, Shared};
use crate::quic::Connection;

/// One stream's window: 160 Mbit/s from 100 ms away.
pub(crate) const STREAM_BYTES: u32 = 2 << 20;
/// The connection's window without uploads. It is not charged.
pub(crate) const BASE_BYTES: u32 = 128 << 10;
/// The unit in which credit is lent. [`BASE_BYTES`] covers what rounding leaves out.
const STEP_BYTES: usize = 64 << 10;
/// A client that delays its acknowledgements earns no more by that.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct UploadCredit(RefCell<Ledger>);

#[derive(Default)]
struct Ledger {
    /// What the open uploads can still leave unread.
    wanted_bytes: usize,
    /// One for each step.
    claims: Vec<Claim>,
    /// Bytes of the surplus that were read, and have not narrowed the window yet.
    used_bytes: usize,
    pace: Pace,
}

/// What the endpoints have read within two round trips, while the connection was short of credit.
#[derive(Default)]
struct Pace {
    since: Option<Instant>,
    bytes: usize,
}

impl Pace {
    /// Counts bytes that were read, and returns the credit that the connection has earned.
    fn earn(&mut self, bytes: usize, (now, round_trip): (Instant, Duration)) -> usize {
        let interval = 2 * round_trip.min(MAX_ROUND_TRIP);
        if self.since.is_none_or(|it| now > it + interval) {
            (self.since, self.bytes) = (Some(now), 0);
        }
        self.bytes += bytes;
        4 * self.bytes
    }
}

/// Counts an upload until dropped.
pub(super) struct Uploading<'a> {
    credit: &'a UploadCredit,
    account: Rc<Account>,
    remaining_bytes: u64,
    /// It has been refused credit, and that was counted.
    is_slowed: bool,
}

impl UploadCredit {
    pub(super) fn begin(
        &self,
        length: Option<u64>,
        connection: &Connection,
        account: Rc<Account>,
    ) -> Uploading<'_> {
        let mut uploading = self.open(length, account);
        uploading.count_read(0, connection);
        uploading
    }

    /// Whether the tenant pays for credit that no upload needs.
    pub(super) fn has_surplus(&self) -> bool {
        let ledger = self.0.borrow();
        ledger.wanted_bytes == 0 && !ledger.claims.is_empty()
    }

    fn open(&self, length: Option<u64>, account: Rc<Account>) -> Uploading<'_> {
        let uploading = Uploading {
            credit: self,
            account,
            remaining_bytes: length.unwrap_or(u64::MAX),
            is_slowed: false,
        };
        self.0.borrow_mut().wanted_bytes += uploading.wanted_bytes();
        uploading
    }
}

impl Ledger {
    fn lent_bytes(&self) -> usize {
        self.claims.len() * STEP_BYTES
    }

    /// Claims credit up to `bytes`, within the tenant's share of `capacity`. Returns whether it has all.
    fn borrow_up_to(&mut self, bytes: usize, account: &Rc<Account>, capacity: usize) -> bool {
        while self.lent_bytes() + STEP_BYTES <= bytes {
            let Some(claim) = account.try_claim(Shared::UploadCredit, STEP_BYTES, capacity) else {
                return false;
            };
            self.claims.push(claim);
        }
        true
    }
}

impl Uploading<'_> {
    /// Counts bytes of the body that were read. Credit that the tenant's share had no room for is claimed again.
    pub(super) fn count_read(&mut self, bytes: usize, connection: &Connection) {
        let clock = || (Instant::now(), connection.round_trip());
        if let Some(lent_bytes) = self.settle(bytes, clock) {
            connection.set_receive_window(BASE_BYTES + lent_bytes as u32);
        }
    }

    /// Returns what is lent, if that has changed. `clock` gives the time and the connection's round trip.
    fn settle(
        &mut self,
        read_bytes: usize,
        clock: impl FnOnce() -> (Instant, Duration),
    ) -> Option<usize> {
        let ledger = &mut *self.credit.0.borrow_mut();
        let lent_before = ledger.lent_bytes();
        ledger.wanted_bytes -= self.wanted_bytes();
        self.remaining_bytes = self.remaining_bytes.saturating_sub(read_bytes as u64);
        ledger.wanted_bytes += self.wanted_bytes();
        let surplus_bytes = lent_before.saturating_sub(ledger.wanted_bytes);
        ledger.used_bytes = surplus_bytes.min(ledger.used_bytes + read_bytes);
        ledger
            .claims
            .truncate(ledger.claims.len() - ledger.used_bytes / STEP_BYTES);
        ledger.used_bytes %= STEP_BYTES;
        let is_refused = !ledger.borrow_up_to(ledger.wanted_bytes, &self.account, MOST_LENT / 2)
            && {
                let earned_bytes = ledger.pace.earn(read_bytes, clock());
                !ledger.borrow_up_to(
                    earned_bytes.min(ledger.wanted_bytes),
                    &self.account,
                    MOST_LENT,
                )
            };
        if is_refused && !std::mem::replace(&mut self.is_slowed, true) {
            self.account.count_slowed_upload();
        }
        Some(ledger.lent_bytes()).filter(|lent| *lent != lent_before)
    }

    fn wanted_bytes(&self) -> usize {
        self.remaining_bytes.min(STREAM_BYTES.into()) as usize
    }
}

impl Drop for Uploading<'_> {
    fn drop(&mut self) {
        self.credit.0.borrow_mut().wanted_bytes -= self.wanted_bytes();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(100);

    fn clock() -> (Instant, Duration) {
        (Instant::now(), ROUND_TRIP)
    }

    #[test]
    fn slow_visitors_leave_credit_for_a_fast_one() {
        let [account, _neighbour] = Account::pair();
        let connections = [(); 100].map(|()| UploadCredit::default());
        let mut uploads = connections
            .each_ref()
            .map(|it| it.open(None, Rc::clone(&account)));
        let (fast, slow) = uploads.split_first_mut().unwrap();
        let start = Instant::now();
        for round in 0..5 {
            let clock = || (start + round * ROUND_TRIP, ROUND_TRIP);
            for upload in &mut *slow {
                upload.settle(5000, clock);
            }
            let window = BASE_BYTES as usize + connections[0].0.borrow().lent_bytes();
            fast.settle(window, clock);
        }
        assert_eq!(
            connections[0].0.borrow().lent_bytes(),
            STREAM_BYTES as usize
        );
        assert_eq!(account.slowed_uploads(), 0);
    }

    #[test]
    fn credit_that_the_client_has_not_used_stays_charged_and_is_not_lent_twice() {
        let credit = UploadCredit::default();
        let account = Rc::<Account>::default();
        for _ in 0..10 {
            credit
                .open(Some(5 << 20), Rc::clone(&account))
                .settle(1, clock);
            assert!(credit.has_surplus());
            assert_eq!(account.holds(Shared::UploadCredit), STREAM_BYTES as usize);
        }
    }

    #[test]
    fn a_refused_claim_is_counted_once_and_made_again() {
        let credit = UploadCredit::default();
        let [account, _] = Account::pair();
        let others = account.claim(Shared::UploadCredit, MOST_LENT);
        let mut upload = credit.open(None, Rc::clone(&account));
        assert_eq!(upload.settle(STEP_BYTES, clock), None);
        assert_eq!(upload.settle(STEP_BYTES, clock), None);
        assert_eq!(account.slowed_uploads(), 1);
        drop(others);
        assert_eq!(upload.settle(1, clock), Some(STREAM_BYTES as usize));
    }

    proptest! {
        #[test]
        fn complete_uploads_return_all_credit_and_a_waiting_one_always_has_its_own(
            lengths in prop::collection::vec(1..3_000_000usize, 1..6),
            reads in prop::collection::vec((0..6usize, 1..200_000usize), 0..60),
        ) {
            let credit = UploadCredit::default();
            let account = Rc::<Account>::default();
            let mut uploads = Vec::from_iter(lengths.iter().map(|it| credit.open(Some(*it as u64), Rc::clone(&account))));
            uploads[0].settle(0, clock);
            let rests = (0..lengths.len()).map(|index| (index, usize::MAX));
            for (index, bytes) in reads.into_iter().chain(rests) {
                let upload = &mut uploads[index % lengths.len()];
                upload.settle(bytes.min(upload.remaining_bytes as usize), clock);
                let wanted: usize = uploads.iter().map(Uploading::wanted_bytes).sum();
                prop_assert!(account.holds(Shared::UploadCredit) + STEP_BYTES > wanted);
            }
            prop_assert_eq!(account.holds(Shared::UploadCredit), 0);
        }
    }
}
