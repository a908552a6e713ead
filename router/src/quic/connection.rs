//! What a connection's task shares with the tasks of its streams.
//!
//! quinn keeps sent data until it is acknowledged, as a TCP socket does. That buffer is bounded here and not in quinn, which would
//! neither report its size nor let waiting streams take turns.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::Waker;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hashbrown::HashMap;
use quinn_proto::{StreamId, VarInt};

use crate::scheduler::Scheduler;

/// What may wait beyond the congestion window, usually and while memory is short. TCP clients have the same bounds.
const UNSENT_BYTES: usize = 128 << 10;
const SHRUNK_UNSENT_BYTES: usize = 16 << 10;
/// As Linux's default for TCP.
const MAX_WINDOW_BYTES: u64 = 4 << 20;
/// quinn keeps everything behind a lost packet until that is repaired, which takes about two more round trips.
const WINDOWS_HELD_AFTER_LOSS: u64 = 3;
/// The most receive credit that may be free without the client knowing it.
const MAX_UNANNOUNCED_BYTES: usize = 32 << 10;

pub(crate) struct Connection {
    pub(super) state: RefCell<State>,
    /// The size of all [`Counted`] buffers. quinn requires them to be `Send`, but they never leave the thread.
    counted: Arc<AtomicUsize>,
    /// The part of that which streams have not fully passed to quinn. Their requests pay for it.
    pub(super) held: Cell<usize>,
    is_shrunk: Cell<bool>,
    pub(super) scheduler: Scheduler,
    pub(super) opened_at: Instant,
    pub(super) driver: RefCell<Waker>,
    /// Whether the driver is running or has been woken.
    pub(super) is_due: Cell<bool>,
}

pub(super) struct State {
    pub(super) quic: quinn_proto::Connection,
    pub(super) streams: HashMap<StreamId, Slot, foldhash::fast::RandomState>,
    /// Absent until it has been changed.
    receive_window: Option<u32>,
    unannounced_bytes: usize,
}

/// A stream that has an owner.
pub(super) struct Slot {
    pub(super) waker: Waker,
    pub(super) is_readable: bool,
    /// The client wants no more of it.
    pub(super) is_stopped: bool,
}

/// Data that counts until it is acknowledged.
struct Counted(Vec<u8>, Arc<AtomicUsize>);

impl Connection {
    pub(super) fn new(quic: quinn_proto::Connection) -> Self {
        let state = State {
            quic,
            streams: HashMap::default(),
            receive_window: None,
            unannounced_bytes: 0,
        };
        Self {
            state: state.into(),
            counted: Arc::default(),
            held: Cell::new(0),
            is_shrunk: Cell::new(false),
            scheduler: Scheduler::default(),
            opened_at: Instant::now(),
            driver: Waker::noop().clone().into(),
            is_due: Cell::new(false),
        }
    }

    /// Makes a change after which there may be something to send.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        if !self.is_due.replace(true) {
            self.driver.borrow().wake_by_ref();
        }
        change(&mut self.state.borrow_mut())
    }

    /// The source of its latest packet. After a migration, the client may not have proved it yet.
    pub(crate) fn remote_address(&self) -> SocketAddr {
        self.state.borrow().quic.remote_address()
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.state.borrow().quic.rtt()
    }

    /// The memory of the data that the client has not acknowledged.
    pub(crate) fn unacknowledged_bytes(&self) -> usize {
        self.counted.load(Relaxed).saturating_sub(self.held.get())
    }

    /// The streams on which the client has not acknowledged the end.
    pub(crate) fn unfinished_streams(&self) -> usize {
        self.state.borrow_mut().quic.streams().send_streams()
    }

    /// How many frames with data were sent, and how many acknowledgements received.
    pub(crate) fn progress(&self) -> [u64; 2] {
        let counts = self.state.borrow().quic.stats();
        [counts.frame_tx.stream, counts.frame_rx.acks]
    }

    /// Lets less data wait, because memory is short.
    pub(crate) fn shrink(&self) {
        self.is_shrunk.set(true);
    }

    /// Lets the client send so many bytes ahead on all streams together.
    pub(crate) fn set_receive_window(&self, bytes: u32) {
        self.change(|state| {
            state.receive_window = Some(bytes);
            state.quic.set_receive_window(bytes.into());
        });
    }

    pub(crate) fn ping(&self) {
        self.change(|state| state.quic.ping());
    }

    /// Has no effect on a closed connection.
    pub(crate) fn close(&self, code: u32) {
        self.change(|state| {
            state
                .quic
                .close(Instant::now(), VarInt::from_u32(code), Bytes::new())
        });
    }

    pub(super) fn has_room(&self, state: &State) -> bool {
        let congestion = state.quic.congestion_state().metrics();
        let has_lost = congestion.ssthresh.is_some_and(|it| it < u64::MAX);
        let windows = if has_lost && !self.is_shrunk.get() {
            WINDOWS_HELD_AFTER_LOSS
        } else {
            1
        };
        let window = congestion
            .congestion_window
            .saturating_mul(windows)
            .min(MAX_WINDOW_BYTES);
        let unsent = if self.is_shrunk.get() {
            SHRUNK_UNSENT_BYTES
        } else {
            UNSENT_BYTES
        };
        self.unacknowledged_bytes() < window as usize + unsent
    }

    pub(super) fn count(&self, data: Vec<u8>) -> Bytes {
        self.counted.fetch_add(data.capacity(), Relaxed);
        Bytes::from_owner(Counted(data, Arc::clone(&self.counted)))
    }
}

impl State {
    /// Counts received bytes that have left the window. quinn tells the client only of an eighth of the window at a time, and
    /// uploads that wait for their endpoints can leave less than that to all other streams.
    pub(super) fn count_freed(&mut self, bytes: usize) {
        let Some(window) = self.receive_window else {
            return;
        };
        self.unannounced_bytes = self.unannounced_bytes.saturating_add(bytes);
        if self.unannounced_bytes >= MAX_UNANNOUNCED_BYTES {
            self.unannounced_bytes = 0;
            // quinn announces every increase at once.
            self.quic.set_receive_window((window - 1).into());
            self.quic.set_receive_window(window.into());
        }
    }

    pub(super) fn wake(&self, id: StreamId) {
        if let Some(slot) = self.streams.get(&id) {
            slot.waker.wake_by_ref();
        }
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0.capacity(), Relaxed);
    }
}
