//! How far the uploads of one HTTP/3 connection may run ahead of their endpoints.
//!
//! All streams share the connection's window. Each upload widens it by what that upload can leave unread, so one that waits does not block the
//! others. QUIC cannot take credit back, so the tenant pays for the widest window until the connection ends.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::window::MOST_LENT;
use crate::limits::{Account, Claim, Shared};
use crate::quic::Connection;

/// One stream's window: 80 Mbit/s from 100 ms away.
pub(crate) const STREAM_BYTES: u32 = 1 << 20;
/// The connection's window without uploads. It is not charged.
pub(crate) const BASE_BYTES: u32 = 128 << 10;

#[derive(Default)]
pub(super) struct UploadCredit {
    wanted: Cell<usize>,
    granted: Cell<usize>,
    claims: RefCell<Vec<Claim>>,
}

/// Counts an upload until dropped.
pub(super) struct Uploading<'a>(&'a UploadCredit, usize);

impl UploadCredit {
    pub(super) fn begin(
        &self,
        length: Option<u64>,
        connection: &Connection,
        account: &Rc<Account>,
    ) -> Uploading<'_> {
        let bytes = length.unwrap_or(u64::MAX).min(STREAM_BYTES.into()) as usize;
        self.wanted.update(|it| it + bytes);
        // In steps, so that there are few claims.
        let growth = self
            .wanted
            .get()
            .saturating_sub(self.granted.get())
            .next_multiple_of(64 << 10);
        if growth > 0
            && let Some(claim) = account.try_claim(Shared::UploadCredit, growth, MOST_LENT)
        {
            self.claims.borrow_mut().push(claim);
            self.granted.update(|it| it + growth);
            connection.set_receive_window(BASE_BYTES + self.granted.get() as u32);
        }
        Uploading(self, bytes)
    }
}

impl Drop for Uploading<'_> {
    fn drop(&mut self) {
        self.0.wanted.update(|it| it - self.1);
    }
}
