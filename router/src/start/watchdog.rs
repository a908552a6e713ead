//! systemd's watchdog (`WatchdogSec=`): the router reports that it is alive while every worker's loop runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use daemon::notify::notify;

/// Set by one worker on each tick, and cleared by the watchdog.
pub(super) type Heartbeat = Arc<AtomicBool>;

/// Runs until dropped; returns at once if the unit has no watchdog.
pub(super) async fn report_liveness(workers: Vec<Heartbeat>) {
    let variable = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let is_ours = variable("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
    let Some(microseconds) = variable("WATCHDOG_USEC").filter(|it| *it > 0 && is_ours) else {
        return;
    };
    loop {
        if take_heartbeats(&workers) {
            notify("WATCHDOG=1");
        }
        tokio::time::sleep(Duration::from_micros(microseconds / 4)).await;
    }
}

/// Whether every worker has ticked since the last time that this returned true.
fn take_heartbeats(workers: &[Heartbeat]) -> bool {
    let alive = workers.iter().all(|it| it.load(Relaxed));
    if alive {
        workers.iter().for_each(|it| it.store(false, Relaxed));
    }
    alive
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stuck_worker_stops_the_reports() {
        let workers = [true, true].map(|it| Arc::new(AtomicBool::new(it)));
        assert!(take_heartbeats(&workers));
        workers[0].store(true, Relaxed);
        assert!(!take_heartbeats(&workers));
        workers[1].store(true, Relaxed);
        assert!(take_heartbeats(&workers));
    }
}
