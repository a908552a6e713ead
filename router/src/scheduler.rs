//! Decides which response of an HTTP/2 or HTTP/3 connection may send its next piece (RFC 9218, section 10).
//!
//! A stream takes a turn before it reads a piece from its endpoint, so a stream that waits holds no data here. While the
//! connection has room and nobody waits, every stream has its turn at once. Otherwise the connection's task grants one turn
//! whenever it has room, and keeps running until nobody waits or the room is used up. A turn that goes unused costs nothing.
//! Small pieces share one turn, however far apart they come, so an event stream does not wait a round for each event.
//!
//! The most urgent streams go first. Among those, incremental streams take turns, and the others give theirs to the one that
//! was requested first. No stream starves: those that are overdue get a fixed share of the turns.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use crate::wire::priority::Priority;

/// A response's head and this much of its body need no turn, so that a small response never waits for large ones.
const OPENING_BYTES: usize = 2 << 10;
/// A turn lasts until the stream has sent this much. A larger piece is not split for it.
const TURN_BYTES: usize = 8 << 10;
/// A stream that has waited this long is overdue. Its endpoint would give up on a reader that takes nothing.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);
/// Overdue streams get one of this many turns.
const OVERDUE_SHARE: u8 = 4;

/// The waiting streams of one connection.
#[derive(Default)]
pub(crate) struct Scheduler {
    /// In the order of their turns, among streams of equal urgency.
    waiting: RefCell<VecDeque<Weak<Waiter>>>,
    turns_since_overdue: Cell<u8>,
    connection: RefCell<Option<Waker>>,
}

/// One stream's part. Dropping it leaves the queue.
pub(crate) struct Ticket {
    stream_id: u64,
    priority: Priority,
    /// What it may send without another turn.
    allowance_bytes: usize,
    /// It was just granted a turn, which starts with its next piece.
    is_granted: bool,
    waiter: Option<Rc<Waiter>>,
}

struct Waiter {
    stream_id: u64,
    priority: Priority,
    since: Instant,
    /// `None` once the stream has its turn.
    waker: RefCell<Option<Waker>>,
}

impl Ticket {
    #[inline]
    pub(crate) fn new(stream_id: u64, priority: Priority) -> Self {
        Self {
            stream_id,
            priority,
            allowance_bytes: OPENING_BYTES,
            is_granted: false,
            waiter: None,
        }
    }

    /// Ready with the most bytes that the stream may send next. `has_room` is about its connection.
    #[inline]
    pub(crate) fn poll_turn(
        &mut self,
        scheduler: &Scheduler,
        has_room: bool,
        cx: &Context<'_>,
    ) -> Poll<usize> {
        self.is_granted = false;
        if let Some(waiter) = &self.waiter {
            if let Some(waker) = &mut *waiter.waker.borrow_mut() {
                waker.clone_from(cx.waker());
                return Poll::Pending;
            }
            self.waiter = None;
            self.is_granted = true;
            return Poll::Ready(usize::MAX);
        }
        if has_room && scheduler.waiting.borrow().is_empty() {
            return Poll::Ready(usize::MAX);
        }
        if self.allowance_bytes > 0 {
            return Poll::Ready(self.allowance_bytes.max(OPENING_BYTES));
        }
        let waiter = self.waiter.insert(Rc::new(Waiter {
            stream_id: self.stream_id,
            priority: self.priority,
            since: Instant::now(),
            waker: RefCell::new(Some(cx.waker().clone())),
        }));
        scheduler.enqueue(waiter);
        Poll::Pending
    }

    /// Counts bytes of the response's body.
    #[inline]
    pub(crate) fn count(&mut self, bytes: usize) {
        if std::mem::take(&mut self.is_granted) {
            self.allowance_bytes = TURN_BYTES;
        }
        self.allowance_bytes = self.allowance_bytes.saturating_sub(bytes);
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.waiter.is_some()
    }
}

impl Scheduler {
    /// The connection's task calls this whenever it runs, and must be woken when `has_room` becomes true.
    #[inline]
    pub(crate) fn grant(&self, has_room: bool, cx: &Context<'_>) {
        if self.waiting.borrow().is_empty() {
            let mut connection = self.connection.borrow_mut();
            connection
                .get_or_insert_with(|| cx.waker().clone())
                .clone_from(cx.waker());
        } else if has_room {
            self.grant_at(Instant::now());
            // The stream runs first, and may have nothing to send.
            cx.waker().wake_by_ref();
        }
    }

    fn enqueue(&self, waiter: &Rc<Waiter>) {
        let mut waiting = self.waiting.borrow_mut();
        waiting.retain(|it| it.strong_count() > 0);
        waiting.push_back(Rc::downgrade(waiter));
        if let Some(connection) = self.connection.take() {
            connection.wake();
        }
    }

    fn grant_at(&self, now: Instant) {
        let mut waiting = self.waiting.borrow_mut();
        waiting.retain(|it| it.strong_count() > 0);
        self.turns_since_overdue.update(|it| it.saturating_add(1));
        let waiters = || waiting.iter().filter_map(Weak::upgrade).enumerate();
        let overdue = waiters().min_by_key(|(_, it)| it.since).filter(|(_, it)| {
            self.turns_since_overdue.get() >= OVERDUE_SHARE && now >= it.since + OVERDUE_AFTER
        });
        let (place, chosen_place, chosen) = if let Some((place, oldest)) = overdue {
            self.turns_since_overdue.set(0);
            (place, place, oldest)
        } else if let Some((place, next)) = waiters().min_by_key(|(_, it)| it.priority.urgency) {
            let in_sequence = waiters()
                .filter(|(_, it)| !next.priority.is_incremental && it.priority == next.priority);
            let (chosen_place, chosen) = in_sequence
                .min_by_key(|(_, it)| it.stream_id)
                .unwrap_or((place, next));
            (place, chosen_place, chosen)
        } else {
            return;
        };
        // A stream that gives its turn away takes the receiver's place.
        waiting.swap(place, chosen_place);
        waiting.remove(place);
        if let Some(waker) = chosen.waker.take() {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The streams that get the next turns, if each always has more to send. `waited` has passed since they began to wait.
    fn turns(priorities: &[Priority], count: usize, waited: Duration) -> Vec<usize> {
        let scheduler = Scheduler::default();
        let cx = Context::from_waker(Waker::noop());
        let mut tickets =
            Vec::from_iter((0..).zip(priorities).map(|(id, it)| Ticket::new(id, *it)));
        for ticket in &mut tickets {
            assert_eq!(
                ticket.poll_turn(&scheduler, false, &cx),
                Poll::Ready(OPENING_BYTES)
            );
            ticket.count(OPENING_BYTES);
            assert!(ticket.poll_turn(&scheduler, false, &cx).is_pending());
        }
        let now = Instant::now() + waited;
        let mut next_turn = || {
            scheduler.grant_at(now);
            let has_turn = |it: &mut Ticket| it.poll_turn(&scheduler, false, &cx).is_ready();
            let stream = tickets.iter_mut().position(has_turn).unwrap();
            assert!(
                tickets[stream]
                    .poll_turn(&scheduler, false, &cx)
                    .is_pending()
            );
            stream
        };
        (0..count).map(|_| next_turn()).collect()
    }

    fn of(headers: &[&str]) -> Vec<Priority> {
        headers
            .iter()
            .map(|it| Priority::parse([it.as_bytes()]))
            .collect()
    }

    #[test]
    fn urgency_comes_first_and_then_incremental_streams_take_turns() {
        let order = |headers| turns(&of(headers), 4, Duration::ZERO);
        assert_eq!(order(&["u=5, i", "u=0", "u=5, i"]), [1, 1, 1, 1]);
        assert_eq!(order(&["u=2, i", "u=4", "u=2, i"]), [0, 2, 0, 2]);
        assert_eq!(order(&["u=2", "u=2", "u=2"]), [0, 0, 0, 0]);
        assert_eq!(order(&["u=2", "u=2", "u=2, i"]), [0, 0, 2, 0]);
    }

    #[test]
    fn a_stream_that_has_ended_takes_no_turn_and_holds_nobody_up() {
        let scheduler = Scheduler::default();
        let cx = Context::from_waker(Waker::noop());
        let [mut ended, mut other] = [0, 4].map(|id| Ticket::new(id, Priority::UNSTATED));
        for ticket in [&mut ended, &mut other] {
            ticket.count(OPENING_BYTES);
            assert!(ticket.poll_turn(&scheduler, false, &cx).is_pending());
        }
        drop(ended);
        scheduler.grant(true, &cx);
        for _ in 0..2 {
            assert_eq!(
                other.poll_turn(&scheduler, true, &cx),
                Poll::Ready(usize::MAX)
            );
        }
    }

    proptest! {
        #[test]
        fn a_turn_has_the_same_size_however_small_its_pieces_are(piece_bytes in 1..2 * TURN_BYTES) {
            let scheduler = Scheduler::default();
            let cx = Context::from_waker(Waker::noop());
            let mut ticket = Ticket::new(0, Priority::UNSTATED);
            ticket.count(OPENING_BYTES);
            prop_assert!(ticket.poll_turn(&scheduler, false, &cx).is_pending());
            scheduler.grant(true, &cx);
            let mut pieces = 0;
            while ticket.poll_turn(&scheduler, false, &cx).is_ready() {
                ticket.count(piece_bytes);
                pieces += 1;
            }
            prop_assert_eq!(pieces, TURN_BYTES.div_ceil(piece_bytes));
        }

        #[test]
        fn no_stream_starves_and_the_most_urgent_keep_their_share(
            streams in prop::collection::vec((0..8u8, any::<bool>()), 1..20),
        ) {
            let priorities = Vec::from_iter(streams.into_iter().map(|(urgency, is_incremental)| Priority { urgency, is_incremental }));
            let count = usize::from(OVERDUE_SHARE) * priorities.len();
            let order = turns(&priorities, count, OVERDUE_AFTER);
            prop_assert!((0..priorities.len()).all(|stream| order.contains(&stream)), "{order:?}");
            let most_urgent = priorities.iter().map(|it| it.urgency).min();
            let urgent_turns = order.iter().filter(|it| Some(priorities[**it].urgency) == most_urgent).count();
            prop_assert!(urgent_turns >= count - priorities.len());
        }
    }
}
