//! How far the uploads of one HTTP/3 connection may run ahead of their endpoints.
//!
//! All streams share the connection's window, and quinn cannot resize that of one stream. So each admitted upload widens the
//! connection's window by what it can leave unread, and one that waits does not block the others.
//!
//! The tenant pays for all credit that the client holds. QUIC cannot take credit back, but it need not renew what the client
//! has used. The window therefore narrows only by bytes that were read: the last megabyte of an upload of known length
//! returns all that it was lent. Any other upload leaves a surplus, and the connection is closed as soon as it is idle.

use std::cell::RefCell;
use std::rc::Rc;

use super::window::MOST_LENT;
use crate::limits::{Account, Claim, Shared};
use crate::quic::Connection;

/// One stream's window: 80 Mbit/s from 100 ms away.
pub(crate) const STREAM_BYTES: u32 = 1 << 20;
/// The connection's window without uploads. It is not charged.
pub(crate) const BASE_BYTES: u32 = 128 << 10;
/// The unit in which credit is lent. [`BASE_BYTES`] covers what rounding leaves out.
const STEP_BYTES: usize = 64 << 10;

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
}

impl Uploading<'_> {
    /// Counts bytes of the body that were read. Credit that the tenant's share had no room for is claimed again.
    pub(super) fn count_read(&mut self, bytes: usize, connection: &Connection) {
        if let Some(lent_bytes) = self.settle(bytes) {
            connection.set_receive_window(BASE_BYTES + lent_bytes as u32);
        }
    }

    /// Returns what is lent, if that has changed.
    fn settle(&mut self, read_bytes: usize) -> Option<usize> {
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
        while ledger.lent_bytes() + STEP_BYTES <= ledger.wanted_bytes
            && let Some(claim) = self
                .account
                .try_claim(Shared::UploadCredit, STEP_BYTES, MOST_LENT)
        {
            ledger.claims.push(claim);
        }
        let is_refused = ledger.lent_bytes() + STEP_BYTES <= ledger.wanted_bytes;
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

    #[test]
    fn credit_that_the_client_has_not_used_stays_charged_and_is_not_lent_twice() {
        let credit = UploadCredit::default();
        let account = Rc::<Account>::default();
        for _ in 0..10 {
            credit.open(Some(5 << 20), Rc::clone(&account)).settle(1);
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
        assert_eq!(upload.settle(0), None);
        assert_eq!(upload.settle(1), None);
        assert_eq!(account.slowed_uploads(), 1);
        drop(others);
        assert_eq!(upload.settle(1), Some(STREAM_BYTES as usize));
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
            uploads[0].settle(0);
            let rests = (0..lengths.len()).map(|index| (index, usize::MAX));
            for (index, bytes) in reads.into_iter().chain(rests) {
                let upload = &mut uploads[index % lengths.len()];
                upload.settle(bytes.min(upload.remaining_bytes as usize));
                let wanted: usize = uploads.iter().map(Uploading::wanted_bytes).sum();
                prop_assert!(account.holds(Shared::UploadCredit) + STEP_BYTES > wanted);
            }
            prop_assert_eq!(account.holds(Shared::UploadCredit), 0);
        }
    }
}
