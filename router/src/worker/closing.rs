//! Keeps a finished connection open until closing it loses nothing and leaves little in the kernel.

use std::time::Duration;

use super::context::OpenConnection;
use super::socket::MAX_ORPHANED;
use crate::timers::TICK;

/// How long a client that has received everything may be silent before it counts as finished.
pub(crate) const SILENCE: Duration = Duration::from_secs(2);

/// A client that sends more than this is not just acknowledging responses.
const MAX_INPUT: usize = 64 << 10;

impl OpenConnection {
    /// Keeps the connection charged to its tenant until the client has read most of the rest. Resets it after
    /// `body_idle` without progress, or if it is evicted. A drain leaves the rest to the kernel.
    ///
    /// The kernel answers input on a closed socket with a reset, which destroys what the client has not read. So while
    /// input is expected, the connection stays open to the last byte, also in a drain.
    pub(crate) async fn finish_sending(&self) {
        let Self { worker, socket, .. } = self;
        let (timer, timers) = (socket.timer(), &worker.timers);
        let (mut least, mut deadline) = (usize::MAX, 0);
        let (mut input, mut silent_at) = (0, timers.later(SILENCE));
        let mut expects_input = socket.expects_input();
        socket.end_output();
        loop {
            let unsent = socket.unsent_bytes();
            if expects_input {
                let read = socket.discard_input();
                input += read.unwrap_or(0);
                if unsent > 0 || read != Some(0) {
                    silent_at = timers.later(SILENCE);
                }
                expects_input = read.is_some() && input < MAX_INPUT && timers.now() < silent_at;
            }
            let is_behind = unsent >= MAX_ORPHANED;
            if !expects_input && (!is_behind || worker.is_draining()) {
                return;
            }
            if unsent < least {
                least = unsent;
                deadline = timers.later(worker.settings().timeouts.body_idle);
            }
            if timer.is_evicted() || timers.now() >= deadline {
                if is_behind {
                    socket.reset();
                }
                return;
            }
            timer.mark_busy();
            timer.set(4 * TICK);
            timer.expired().await;
        }
    }
}
