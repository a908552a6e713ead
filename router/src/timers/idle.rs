//! Closes idle client connections to make room at the connection limit.
//!
//! A connection marks its timer while it is idle, which costs one store. Marked timers are searched
//! only at the limit, and evicting one makes it expire.

use std::time::Duration;

use super::{NEVER, Slots, Timer, Timers};

/// How long a connection that has not sent a request yet is safe from eviction. Its client would
/// not retry, and a burst of new connections must not evict one another.
const GRACE: Duration = Duration::from_secs(1);

/// The result of the last search.
#[derive(Default)]
pub(super) struct Candidates {
    /// `idle_from` and key of each slot, the longest idle last.
    found: Vec<(u64, usize)>,
    /// Whether a new search could find any.
    pub(super) may_be_more: bool,
}

impl Slots {
    fn longest_idle(&mut self, now: u64) -> Option<usize> {
        let Self { entries, idle, .. } = self;
        loop {
            match idle.found.last() {
                Some(&(from, key)) if entries[key].idle_from == from => return Some(key),
                Some(_) => drop(idle.found.pop()),
                None if std::mem::take(&mut idle.may_be_more) => {
                    let marks = entries.iter().map(|slot| slot.idle_from).zip(0..);
                    idle.found.extend(marks.filter(|(from, _)| *from <= now));
                    idle.found.sort_unstable_by(|a, b| b.cmp(a));
                }
                None => return None,
            }
        }
    }
}

impl Timers {
    /// Whether [`Self::evict_idle`] would find a connection.
    pub(crate) fn has_idle(&self) -> bool {
        self.slots.borrow_mut().longest_idle(self.now()).is_some()
    }

    /// Tells the connection that has been idle longest to close. False if none is idle.
    pub(crate) fn evict_idle(&self) -> bool {
        let mut slots = self.slots.borrow_mut();
        let Some(key) = slots.longest_idle(self.now()) else {
            return false;
        };
        let slot = &mut slots.entries[key];
        (slot.idle_from, slot.deadline, slot.evicted) = (NEVER, 0, true);
        let waker = slot.waker.take();
        drop(slots);
        if let Some(waker) = waker {
            waker.wake();
        }
        true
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

    /// Whether the connection must close at once.
    pub(crate) fn is_evicted(&self) -> bool {
        self.timers.slots.borrow().entries[self.key].evicted
    }

    fn mark(&self, idle_from: u64) {
        let mut slots = self.timers.slots.borrow_mut();
        slots.idle.may_be_more |= idle_from <= self.timers.now();
        let slot = &mut slots.entries[self.key];
        (slot.idle_from, slot.evicted) = (idle_from, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_idle_goes_first_and_busy_or_new_ones_stay() {
        let timers = Timers::new();
        let at = |millis| timers.tick(timers.started + Duration::from_millis(millis));
        let [younger, older, busy_again, new] = [(); 4].map(|()| timers.timer());
        older.mark_idle();
        new.mark_new();
        at(100);
        busy_again.mark_idle();
        at(200);
        younger.mark_idle();
        assert!(timers.evict_idle() && older.is_evicted() && !younger.is_evicted());
        busy_again.mark_busy();
        assert!(timers.evict_idle() && younger.is_evicted());
        assert!(!timers.has_idle() && !timers.evict_idle());
        at(1200);
        assert!(timers.evict_idle() && new.is_evicted() && !busy_again.is_evicted());
    }
}
