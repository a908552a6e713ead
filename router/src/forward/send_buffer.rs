//! The response data that waits inside the h2 crate for one client connection.
//!
//! h2 does not tell what it holds, so each [`Payload`] counts itself until h2 has written or dropped it.
//!
//! Nothing can overtake what h2, TLS and the kernel have taken. On a slow line that would be seconds of data, so there
//! all three get little at a time, and the [`Scheduler`] decides what comes next.

use std::cell::Cell;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};

use super::coalesce::FRAME_PAYLOAD;
use super::peer::Closed;
use crate::limits::buffers;
use crate::scheduler::Scheduler;
use crate::system::tcp_info::TcpInfo;
use crate::timers::Timer;
use crate::worker::{ClientSocket, LARGE_BYTES};

/// What the streams of a connection share. Beyond it, each of them queues one frame.
pub(super) const SHARED_BYTES: usize = 256 << 10;
/// What they share on a slow line.
const SLOW_SHARED_BYTES: usize = 32 << 10;
/// A line below this many bytes per second (48 Mbit/s) is slow. A faster one sends all buffers within 80 ms.
const SLOW_RATE: u64 = 6_000_000;
/// Milliseconds between two measurements of the line.
const MEASURE_INTERVAL: u64 = 200;
/// What h2 allocates for a queued frame.
const FRAME_OVERHEAD: usize = 256;

/// The data of all streams of a connection.
pub(super) struct SendBuffer {
    socket: ClientSocket,
    clock: Rc<Timer>,
    queued: Cell<usize>,
    /// Payload written so far, and when it last grew.
    written: Cell<u64>,
    written_at: Cell<u64>,
    /// The socket is full, so the line and not flow control holds the data back.
    pub(super) is_congested: Cell<bool>,
    is_slow: Cell<bool>,
    measure_at: Cell<u64>,
    pub(super) scheduler: Scheduler,
}

/// The data of one stream.
#[derive(Default)]
pub(super) struct StreamQueue {
    queued: Cell<usize>,
    /// h2 serves streams in turn. One that has had no turn by the time the connection has written this much is held
    /// back by its own window.
    turn_by: Cell<u64>,
    moved_at: Cell<u64>,
    /// h2 has dropped data, because the stream or the connection was closed.
    is_lost: Cell<bool>,
    waker: Cell<Option<Waker>>,
}

/// The payload of a DATA frame.
pub(super) struct Payload {
    data: Bytes,
    cost: usize,
    buffer: Rc<SendBuffer>,
    /// Without a stream that waits for it, it is charged to the connection.
    stream: Option<Rc<StreamQueue>>,
}

impl SendBuffer {
    pub(super) fn new(socket: &ClientSocket) -> Rc<Self> {
        Rc::new(Self {
            socket: socket.clone(),
            clock: socket.timer(),
            queued: Cell::new(0),
            written: Cell::new(0),
            written_at: Cell::new(0),
            is_congested: Cell::new(false),
            is_slow: Cell::new(false),
            measure_at: Cell::new(0),
            scheduler: Scheduler::default(),
        })
    }

    #[inline]
    pub(super) fn has_room(&self) -> bool {
        self.queued.get() < SHARED_BYTES && !self.is_congested.get()
    }

    /// Whether streams must wait for the scheduler. On a fast line a full h2 does not count, so that many responses leave in one write.
    #[inline]
    pub(super) fn is_contended(&self) -> bool {
        self.is_congested.get() || (self.is_slow.get() && self.queued.get() >= SLOW_SHARED_BYTES)
    }

    /// How much a stream should read at a time.
    #[inline]
    pub(super) fn piece_bytes(&self) -> usize {
        if self.has_room() && !self.is_slow.get() {
            LARGE_BYTES
        } else {
            FRAME_PAYLOAD
        }
    }

    #[inline]
    pub(super) fn payload(
        self: &Rc<Self>,
        data: Bytes,
        stream: Option<&Rc<StreamQueue>>,
    ) -> Payload {
        let cost = data.len() + FRAME_OVERHEAD;
        self.queued.update(|it| it + cost);
        if (self.is_slow.get() || self.queued.get() >= SLOW_SHARED_BYTES)
            && self.clock.now() >= self.measure_at.get()
        {
            self.measure_line();
        }
        match stream {
            Some(stream) => {
                stream.queued.update(|it| it + cost);
                stream.await_turn(self);
            }
            None => self.socket.framed_bytes().update(|it| it + cost),
        }
        Payload {
            data,
            cost,
            buffer: Rc::clone(self),
            stream: stream.cloned(),
        }
    }

    /// How long ago the client last accepted response data.
    pub(super) fn idle_time(&self) -> Duration {
        let since_write = self.since(self.written_at.get());
        // On a socket that keeps up, replies to PINGs would count too.
        if self.is_congested.get() || self.socket.is_behind() {
            return since_write.min(self.socket.idle_time().unwrap_or(Duration::MAX));
        }
        since_write
    }

    #[cold]
    fn measure_line(&self) {
        self.measure_at.set(self.clock.now() + MEASURE_INTERVAL);
        let tcp = self.socket.tcp();
        let is_slow = TcpInfo::of(&*tcp).is_some_and(|info| info.pacing_rate < SLOW_RATE);
        match (self.is_slow.replace(is_slow), is_slow) {
            (false, true) => buffers::shrink_unsent(&*tcp),
            (true, false) => drop(buffers::limit_unsent(&*tcp)),
            _ => {}
        }
    }

    fn since(&self, then: u64) -> Duration {
        Duration::from_millis(self.clock.now() - then)
    }
}

impl StreamQueue {
    pub(super) fn queued_bytes(&self) -> usize {
        self.queued.get()
    }

    /// Ready if at most `bytes` are queued. Otherwise the task is woken when nothing is.
    pub(super) fn poll_at_most(
        &self,
        bytes: usize,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Closed>> {
        if self.is_lost.get() {
            return Poll::Ready(Err(Closed));
        }
        if self.queued.get() <= bytes {
            return Poll::Ready(Ok(()));
        }
        self.waker.set(Some(cx.waker().clone()));
        Poll::Pending
    }

    /// A stream that waits for its turn moves as long as its connection does.
    pub(super) fn idle_time(&self, buffer: &SendBuffer) -> Duration {
        if buffer.written.get() <= self.turn_by.get() {
            buffer.idle_time()
        } else {
            buffer.since(self.moved_at.get())
        }
    }

    /// It queues twice behind the others: for the connection's window, and for the socket.
    fn await_turn(&self, buffer: &SendBuffer) {
        let ahead = 2 * buffer.queued.get() as u64;
        self.turn_by.set(buffer.written.get() + ahead);
        self.moved_at.set(buffer.clock.now());
    }
}

impl Buf for Payload {
    fn remaining(&self) -> usize {
        self.data.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.data
    }

    fn advance(&mut self, count: usize) {
        if count == 0 {
            return;
        }
        self.data.advance(count);
        let buffer = &self.buffer;
        buffer.written.update(|it| it + count as u64);
        buffer.written_at.set(buffer.clock.now());
        if let Some(stream) = &self.stream {
            stream.await_turn(buffer);
        }
    }
}

impl Drop for Payload {
    fn drop(&mut self) {
        self.buffer.queued.update(|it| it - self.cost);
        let Some(stream) = &self.stream else {
            let charged = self.buffer.socket.framed_bytes();
            return charged.update(|it| it - self.cost);
        };
        stream.queued.update(|it| it - self.cost);
        stream.is_lost.update(|it| it || !self.data.is_empty());
        if (stream.queued.get() == 0 || stream.is_lost.get())
            && let Some(waker) = stream.waker.take()
        {
            waker.wake();
        }
    }
}
