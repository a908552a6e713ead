//! Waits until a peer has acknowledged what was written to its socket.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::timers::TICK;

/// How long the peer may acknowledge nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns when `unacknowledged_bytes` is 0, or has stopped falling. A reset of the socket also empties its queue.
pub(super) async fn until_delivered(unacknowledged_bytes: impl Fn() -> usize) {
    let mut least = usize::MAX;
    let mut moved_at = Instant::now();
    let mut pause = Duration::from_millis(1);
    while let left @ 1.. = unacknowledged_bytes() {
        if left < least {
            least = left;
            moved_at = Instant::now();
        } else if moved_at.elapsed() >= STALL_TIMEOUT {
            return;
        }
        sleep(pause).await;
        pause = TICK.min(2 * pause);
    }
}
