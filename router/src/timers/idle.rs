//! Idle marks, for making room at the connection limit.
//!
//! A connection marks its timer while it is idle, which costs one store. Marked timers are searched
//! only at the limit, and evicting one makes it expire.

use std::time::Duration;

use super::{NEVER, Timer, Timers};

/// How long a connection that has not sent a request yet is safe from eviction. Its client would
/// not retry, and a burst of new connections must not evict one another.
const GRACE: Duration = Duration::from_secs(1);

impl Timers {
    /// Whether a connection may have become idle since the last call.
    pub(crate) fn take_new_idle(&self) -> bool {
        std::mem::take(&mut self.slots.borrow_mut().has_new_idle)
    }

    /// Makes a timer expire now.
    pub(crate) fn evict(&self, key: usize) {
        let mut slots = self.slots.borrow_mut();
        let slot = &mut slots.entries[key];
        (slot.idle_from, slot.deadline, slot.evicted) = (NEVER, 0, true);
        let waker = slot.waker.take();
        drop(slots);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Timer {
    /// The connection waits for its first request.
    pub(crate) fn mark_new(&self) {
        self.mark(self.timers.later(GRACE));
    }

    /// The connection waits for another request.
    pub(crate) fn mark_idle(&self) {
        self.mark(self.timers.now());
    }

    /// The connection has a request. Cancels an eviction, but not the expiry that it caused.
    pub(crate) fn mark_busy(&self) {
        self.mark(NEVER);
    }

    /// From when the connection counts as idle; for a new one that is in the future.
    pub(crate) fn idle_from(&self) -> Option<u64> {
        Some(self.timers.slots.borrow().entries[self.key].idle_from).filter(|it| *it != NEVER)
    }

    /// Tells the connection to close.
    pub(crate) fn evict(&self) {
        self.timers.evict(self.key);
    }

    /// Whether the connection must close at once.
    pub(crate) fn is_evicted(&self) -> bool {
        self.timers.slots.borrow().entries[self.key].evicted
    }

    fn mark(&self, idle_from: u64) {
        let mut slots = self.timers.slots.borrow_mut();
        slots.has_new_idle |= idle_from <= self.timers.now();
        let slot = &mut slots.entries[self.key];
        (slot.idle_from, slot.evicted) = (idle_from, false);
    }
}
