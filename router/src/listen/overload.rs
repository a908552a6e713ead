//! What happens to a new connection when its worker is at the connection limit.

use std::time::Duration;

use crate::worker::Worker;

/// Between two log lines of one kind from one listener.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Lets a log line through now and then.
#[derive(Default)]
pub(super) struct Throttle {
    next: u64,
}

impl Throttle {
    pub(super) fn is_due(&mut self, worker: &Worker) -> bool {
        let is_due = worker.timers.now() >= self.next;
        if is_due {
            self.next = worker.timers.later(LOG_INTERVAL);
        }
        is_due
    }
}

/// The warnings of one listener.
#[derive(Default)]
pub(super) struct Warnings {
    evicted: Throttle,
    rejected: Throttle,
}

/// Closes spare connections until there is room for one more. False if the new one must be rejected.
pub(super) async fn make_room(worker: &Worker, warnings: &mut Warnings) -> bool {
    while worker.is_full() {
        let connections = worker.open_connections();
        if !worker.evict() {
            worker.metrics.connections_over_limit.increment();
            worker.metrics.at_connection_limit.set(1);
            if warnings.rejected.is_due(worker) {
                tracing::warn!(
                    connections,
                    "connection limit reached: rejecting new connections; raise limits.connections or the limit on open files"
                );
            }
            return false;
        }
        worker.metrics.connections_evicted.increment();
        if warnings.evicted.is_due(worker) {
            tracing::warn!(
                connections,
                "connection limit reached: closing idle connections"
            );
        }
        // Lets the evicted connection close.
        tokio::task::yield_now().await;
    }
    true
}
