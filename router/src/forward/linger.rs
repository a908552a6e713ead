//! Reading on after an answer that ends the connection.
//!
//! Closing a connection on which the client still sends makes the kernel reset it, and the reset
//! takes the answer away from a client that has not read it yet (RFC 9112, section 9.6). So our side
//! is closed first, and what still comes is thrown away until the client has closed its own. Some
//! clients read nothing before they have sent everything.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::timers::Timer;
use crate::worker::{READ_BYTES, SILENCE, Worker};

/// How long input may keep coming. As NGINX's `lingering_time`.
const LONGEST: Duration = Duration::from_secs(30);
/// How much may: some 300 Mbit/s for [`LONGEST`].
const MOST_BYTES: usize = 1 << 30;

/// What is left of the time and the bytes for which input is discarded.
pub(super) struct Allowance {
    bytes: usize,
    until: u64,
}

impl Allowance {
    pub(super) fn new(worker: &Worker) -> Self {
        Self {
            bytes: MOST_BYTES,
            until: worker.timers.later(LONGEST),
        }
    }

    /// A drain shortens the time.
    pub(super) fn has_time(&mut self, worker: &Worker) -> bool {
        if worker.is_draining() {
            self.until = self.until.min(worker.timers.later(SILENCE));
        }
        worker.timers.now() < self.until
    }

    /// False if the bytes are used up.
    pub(super) fn take(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.bytes > 0
    }
}

/// Closes our side of a connection, and then waits for the client's.
pub(crate) async fn linger(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    timer: &Timer,
    worker: &Worker,
) {
    timer.set(SILENCE);
    let closed = tokio::select! {
        closed = io.shutdown() => closed.is_ok(),
        () = timer.expired() => false,
    };
    if !closed {
        return;
    }
    let mut sink = worker.buffers.take();
    let mut allowance = Allowance::new(worker);
    while allowance.has_time(worker) {
        sink.clear();
        sink.reserve(READ_BYTES);
        let read = tokio::select! {
            biased;
            read = io.read_buf(&mut sink) => read.unwrap_or(0),
            () = timer.expired() => 0,
        };
        if read == 0 || !allowance.take(read) {
            break;
        }
        timer.set(SILENCE);
    }
    worker.buffers.give(sink);
}
