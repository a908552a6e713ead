//! What waits for a slow receiver. A transfer notes it on its timer, and is ended through that timer when memory runs out.

use std::rc::Rc;

use super::{Timer, Timers};
use crate::limits::Account;
use crate::limits::buffers::TRANSFER_BYTES;

impl Timers {
    /// The timer of an HTTP/2 stream. The streams of one connection may belong to different tenants.
    pub(crate) fn stream_timer(self: &Rc<Self>, account: &Rc<Account>) -> Timer {
        let timer = self.timer();
        self.slots.borrow_mut().entries[timer.key].account = Some(Rc::clone(account));
        timer
    }

    /// Bytes, over all timers.
    pub(crate) fn backlog(&self) -> usize {
        self.slots.borrow().backlog
    }

    /// The account, the bytes and the key for [`Timers::evict`] of each stream with a backlog; the next to time out comes last.
    pub(crate) fn stream_backlogs(&self) -> Vec<(Rc<Account>, usize, usize)> {
        let entries = &self.slots.borrow().entries;
        let behind = entries.iter().zip(0..).filter(|(it, _)| it.backlog > 0);
        let mut streams: Vec<_> = behind
            .filter_map(|(it, key)| Some((it.account.clone()?, it.backlog, key)))
            .collect();
        streams.sort_unstable_by_key(|(_, _, key): &(_, _, usize)| {
            std::cmp::Reverse(entries[*key].deadline)
        });
        streams
    }
}

impl Timer {
    /// Notes whether the transfer has bytes that a receiver does not take.
    #[inline]
    pub(crate) fn set_blocked(&self, is_blocked: bool) {
        self.set_backlog(usize::from(is_blocked) * TRANSFER_BYTES);
    }

    #[inline]
    pub(crate) fn set_backlog(&self, bytes: usize) {
        let mut slots = self.timers.slots.borrow_mut();
        let before = std::mem::replace(&mut slots.entries[self.key].backlog, bytes);
        slots.backlog = slots.backlog - before + bytes;
    }

    /// Whether it expired while bytes were waiting.
    pub(crate) fn has_stalled(&self) -> bool {
        let slot = &self.timers.slots.borrow().entries[self.key];
        slot.backlog > 0 && slot.deadline <= self.timers.now()
    }

    pub(crate) fn backlog(&self) -> usize {
        self.timers.slots.borrow().entries[self.key].backlog
    }
}
