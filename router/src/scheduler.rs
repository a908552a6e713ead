//! Decides which response of an HTTP/2 or HTTP/3 connection may send its next piece (RFC 9218, section 10).
//!
//! A stream takes a turn before it reads a piece from its endpoint, so a stream that waits holds no data here. While the
//! connection has room and nobody waits, every stream has its turn at once. Otherwise the connection's task grants one turn
//! whenever it has room, and keeps running until nobody waits or the room is used up. A turn that goes unused costs nothing.
//! Small pieces share one turn, however far apart they come, so an event stream does not wait a round for each event.
//!
//! The most urgent streams go first. Among those, incremental streams take turns, and the others give theirs to the one that
//! was requested first. A download counts as least urgent, because browsers request a clicked link as urgently as a page.
//!
//! No stream starves: a fixed share of the turns goes to whichever has waited longest. So among `n` streams, none waits for more
//! than `n` times [`WAITING_SHARE`] turns.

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
/// A larger response is a download. Hardly any page needs a script or an image of this size.
const DOWNLOAD_BYTES: u64 = 4 << 20;
/// The stream that has waited longest gets one of this many turns.
const WAITING_SHARE: u8 = 8;
/// A stream that has waited this long is overdue. Its endpoint would give up on a reader that takes nothing.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);
/// The share while that stream is overdue.
const OVERDUE_SHARE: u8 = 4;

/// The waiting streams of one connection.
#[derive(Default)]
pub(crate) struct Scheduler {
    /// In the order of their turns, among streams of equal urgency.
    waiting: RefCell<VecDeque<Weak<Waiter>>>,
    turns_since_share: Cell<u8>,
    connection: RefCell<Option<Waker>>,
}

/// One stream's part. Dropping it leaves the queue.
pub(crate) struct Ticket {
    stream_id: u64,
    priority: Priority,
    sent_bytes: u64,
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
            sent_bytes: 0,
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
        self.poll_turn_at(scheduler, has_room, cx, Instant::now)
    }

    #[inline]
    fn poll_turn_at(
        &mut self,
        scheduler: &Scheduler,
        has_room: bool,
        cx: &Context<'_>,
        now: impl FnOnce() -> Instant,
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
            since: now(),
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
        self.sent_bytes += bytes as u64;
        self.expect_length(self.sent_bytes);
    }

    /// Notes that the response's body has at least this many bytes.
    #[inline]
    pub(crate) fn expect_length(&mut self, bytes: u64) {
        if bytes > DOWNLOAD_BYTES {
            self.priority = Priority::DOWNLOAD;
        }
    }

    pub(crate) fn urgency(&self) -> u8 {
        self.priority.urgency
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
        self.turns_since_share.update(|it| it.saturating_add(1));
        let waiters = || waiting.iter().filter_map(Weak::upgrade).enumerate();
        let oldest = waiters().min_by_key(|(_, it)| it.since).filter(|(_, it)| {
            let is_overdue = now >= it.since + OVERDUE_AFTER;
            self.turns_since_share.get()
                >= if is_overdue {
                    OVERDUE_SHARE
                } else {
                    WAITING_SHARE
                }
        });
        let (place, chosen_place, chosen) = if let Some((place, oldest)) = oldest {
            self.turns_since_share.set(0);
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

    const MILLISECOND: Duration = Duration::from_millis(1);

    fn tickets(priorities: &[Priority]) -> Vec<Ticket> {
        Vec::from_iter((0..).zip(priorities).map(|(id, it)| Ticket::new(id, *it)))
    }

    /// The streams that get the next turns, if each always has more to send, and each turn takes `turn_time` on the line.
    fn turns(mut tickets: Vec<Ticket>, count: usize, turn_time: Duration) -> Vec<usize> {
        let scheduler = Scheduler::default();
        let cx = Context::from_waker(Waker::noop());
        let mut now = Instant::now();
        let poll = |ticket: &mut Ticket, now| ticket.poll_turn_at(&scheduler, false, &cx, || now);
        for ticket in &mut tickets {
            assert_eq!(poll(ticket, now), Poll::Ready(OPENING_BYTES));
            ticket.count(OPENING_BYTES);
            assert!(poll(ticket, now).is_pending());
        }
        let mut next_turn = || {
            now += turn_time;
            scheduler.grant_at(now);
            let has_turn = |it: &mut Ticket| poll(it, now).is_ready();
            let stream = tickets.iter_mut().position(has_turn).unwrap();
            tickets[stream].count(TURN_BYTES);
            assert!(poll(&mut tickets[stream], now).is_pending());
            stream
        };
        (0..count).map(|_| next_turn()).collect()
    }

    fn turns_of(stream: usize, order: &[usize]) -> usize {
        order.iter().filter(|it| **it == stream).count()
    }

    fn of(headers: &[&str]) -> Vec<Priority> {
        headers
            .iter()
            .map(|it| Priority::parse([it.as_bytes()]))
            .collect()
    }

    #[test]
    fn urgency_comes_first_and_then_incremental_streams_take_turns() {
        let order = |headers| turns(tickets(&of(headers)), 4, MILLISECOND);
        assert_eq!(order(&["u=5, i", "u=0", "u=5, i"]), [1, 1, 1, 1]);
        assert_eq!(order(&["u=2, i", "u=4", "u=2, i"]), [0, 2, 0, 2]);
        assert_eq!(order(&["u=2", "u=2", "u=2"]), [0, 0, 0, 0]);
        assert_eq!(order(&["u=2", "u=2", "u=2, i"]), [0, 0, 2, 0]);
    }

    #[test]
    fn a_download_yields_once_its_length_or_its_progress_shows_what_it_is() {
        let link_and_call = || tickets(&of(&["u=0, i", "u=1, i"]));
        let mut announced = link_and_call();
        announced[0].expect_length(DOWNLOAD_BYTES + 1);
        assert_eq!(turns_of(1, &turns(announced, 80, MILLISECOND)), 70);

        let order = turns(link_and_call(), 720, MILLISECOND);
        assert_eq!(turns_of(1, &order[..80]), 10);
        assert_eq!(turns_of(1, &order[640..]), 70);
    }

    #[test]
    fn downloads_share_the_line_equally() {
        let mut downloads = tickets(&of(&["u=0", "u=0", "u=4, i"]));
        for download in &mut downloads {
            download.expect_length(u64::MAX);
        }
        let order = turns(downloads, 90, MILLISECOND);
        assert_eq!([0, 1, 2].map(|it| turns_of(it, &order)), [30; 3]);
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
        fn every_waiting_stream_gets_its_share_and_the_most_urgent_keep_theirs(
            streams in prop::collection::vec((0..8u8, any::<bool>()), 1..20),
            turn_milliseconds in 1..1000u32,
        ) {
            let priorities = Vec::from_iter(streams.into_iter().map(|(urgency, is_incremental)| Priority { urgency, is_incremental }));
            let round = usize::from(WAITING_SHARE) * priorities.len();
            let order = turns(tickets(&priorities), 3 * round, turn_milliseconds * MILLISECOND);
            for window in order.windows(round) {
                prop_assert!((0..priorities.len()).all(|stream| window.contains(&stream)), "{order:?}");
            }
            let most_urgent = priorities.iter().map(|it| it.urgency).min();
            let urgent_turns = order.iter().filter(|it| Some(priorities[**it].urgency) == most_urgent).count();
            prop_assert!(urgent_turns >= order.len() - order.len() / usize::from(OVERDUE_SHARE));
        }
    }
}
