//! What ends a router: a signal, or a part that it cannot do without.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use daemon::drain::Drain;
use daemon::notify::{READY, STOPPING, notify};
use tokio::signal::unix::{SignalKind, signal};

use super::vital::Ends;
use crate::control::Control;

/// What ends the process.
pub(super) struct Ending {
    pub(super) drain: Drain,
    pub(super) ends: Ends,
    /// Whether it ends because it cannot go on.
    pub(super) failed: Arc<AtomicBool>,
}

/// Drains at the first SIGTERM or SIGINT, or when a part has ended that the router cannot do without,
/// after a delay if there is to be one; ends at the second signal.
pub(super) async fn stop_on_signal(control: &Control, ending: &mut Ending) -> std::io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // Only now, so that a signal that follows at once is heeded.
    notify(READY);
    let mut wait = async || {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    tokio::select! {
        () = wait() => {}
        part = ending.ends.next() => {
            tracing::error!(part, "exiting so that the router can be restarted");
            ending.failed.store(true, Relaxed);
        }
    }
    let drain = &ending.drain;
    let (delay, patience) = {
        let snapshot = control.published().load();
        let timeouts = &snapshot.settings.timeouts;
        (timeouts.drain_delay, timeouts.drain)
    };
    notify(STOPPING);
    control.begin_drain();
    let served = async {
        if !delay.is_zero() {
            tracing::info!(
                delay_s = delay.as_secs_f64(),
                "drain delay started: not ready, still serving"
            );
            tokio::time::sleep(delay).await;
        }
        tracing::info!(deadline_s = patience.as_secs_f64(), "draining");
        drain.begin(patience);
        pending::<()>().await;
    };
    tokio::select! {
        () = served => {}
        () = wait() => {}
    }
    tracing::warn!("second signal: exiting immediately");
    drain.begin(Duration::ZERO);
    Ok(())
}
