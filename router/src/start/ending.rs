//! What ends a router: a signal, a part that it cannot do without, or an upgrade.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

use config::router::Timeouts;
use daemon::notify::{READY, STOPPING, notify};
use nix::sys::signal::{Signal::SIGTERM, kill};
use nix::unistd::Pid;
use registry::shared::RouteRegistry;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::upgrade::{Predecessor, Requests, Upgraded, Upgrader, try_reload};
use super::vital::Ends;
use super::watchdog::{Heartbeat, report_liveness};
use super::workers::Drain;
use crate::acme::Renewals;
use crate::observe::metrics::Metrics;

/// Characters of an error that are shown by `systemctl status`.
const MAX_STATUS: usize = 500;

/// What ends the process.
pub(super) struct Ending {
    pub(super) workers: watch::Sender<Option<Drain>>,
    pub(super) heartbeats: Vec<Heartbeat>,
    pub(super) ends: Ends,
    /// Whether it ends because it cannot go on.
    pub(super) failed: Arc<AtomicBool>,
    /// Whether a new process has taken its place.
    pub(super) replaced: Arc<AtomicBool>,
    pub(super) routes: Option<Arc<RouteRegistry>>,
    pub(super) renewals: Option<Renewals>,
    pub(super) upgrader: Upgrader,
    pub(super) predecessor: Option<Arc<Predecessor>>,
    pub(super) metrics: Arc<Metrics>,
}

/// SIGTERM and SIGINT.
struct StopSignals([Signal; 2]);

impl StopSignals {
    async fn next(&mut self) {
        let [terminate, interrupt] = &mut self.0;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}

impl Ending {
    /// Drains after an upgrade; or, after a delay if there is to be one, at the first SIGTERM or SIGINT or when a part
    /// has ended that the router cannot do without. Returns at the second signal. An upgrade aborts the tasks in `active`.
    pub(super) async fn wait(&mut self, active: &mut JoinSet<()>) -> io::Result<()> {
        let mut signals = StopSignals([
            signal(SignalKind::terminate())?,
            signal(SignalKind::interrupt())?,
        ]);
        let requests = Requests::listen(self.renewals.take())?;
        // Only now, so that a signal that follows at once is heeded.
        match self.predecessor.take() {
            Some(predecessor) => predecessor.replace(),
            None => notify(READY),
        }
        active.spawn(report_liveness(self.heartbeats.clone()));
        let replaced = self.serve(&mut signals, requests, active).await;
        if replaced {
            // Counted from the upgrade: systemd restarts a crashed successor only after this process has exited.
            let deadline = Instant::now() + self.timeouts().drain;
            signals.next().await;
            self.workers.send_modify(|drain| {
                *drain = drain.map(|it| Drain::until(it.deadline.min(deadline)))
            });
            signals.next().await;
        } else {
            tokio::select! {
                () = self.stop() => {}
                () = signals.next() => {}
            }
        }
        tracing::warn!("second signal: exiting immediately");
        Ok(())
    }

    /// Returns false when the router is to stop, and true when it was replaced.
    async fn serve(
        &mut self,
        signals: &mut StopSignals,
        mut requests: Requests,
        active: &mut JoinSet<()>,
    ) -> bool {
        loop {
            let request = tokio::select! {
                request = requests.next() => request,
                () = signals.next() => return false,
                part = self.ends.next() => {
                    tracing::error!(part, "exiting so that the router can be restarted");
                    self.failed.store(true, Relaxed);
                    return false;
                }
            };
            if request.prefers_reload && self.reload().await {
                request.reply(&Ok(None::<Upgraded>)).await;
                continue;
            }
            let (result, stopping) = self.upgrade(signals).await;
            if let Ok(upgraded) = &result {
                // Before the reply, so that the next `router upgrade` finds only the new process.
                drop(requests);
                self.replaced.store(true, Relaxed);
                self.upgrader.control.stop_saving();
                active.shutdown().await;
                if let Some(routes) = &self.routes {
                    routes.set_replaced();
                }
                self.drain(Drain::after_upgrade(&self.timeouts()));
                if stopping {
                    let _ = kill(Pid::from_raw(upgraded.pid.cast_signed()), SIGTERM);
                }
                request.reply(&result).await;
                return true;
            }
            request.reply(&result).await;
            if stopping {
                return false;
            }
        }
    }

    /// Whether a reload has applied every change.
    async fn reload(&self) -> bool {
        let Upgrader {
            control,
            start_files,
            ..
        } = self.upgrader.clone();
        let reloading = tokio::task::spawn_blocking(move || try_reload(&control, &start_files));
        let reloaded = reloading.await.unwrap_or(false);
        if reloaded {
            self.metrics.upgrade_failed.set(0);
            notify("STATUS=");
        }
        reloaded
    }

    /// One attempt, and whether a signal to stop came during it.
    async fn upgrade(&self, signals: &mut StopSignals) -> (Result<Upgraded, String>, bool) {
        tracing::info!("upgrading: starting the new binary");
        let cancelled = Arc::new(AtomicBool::new(false));
        let (upgrader, flag) = (self.upgrader.clone(), Arc::clone(&cancelled));
        let mut attempt = tokio::task::spawn_blocking(move || upgrader.upgrade(&flag));
        let joined = tokio::select! {
            joined = &mut attempt => joined,
            () = signals.next() => {
                cancelled.store(true, Relaxed);
                attempt.await
            }
        };
        let result = joined.unwrap_or_else(|panic| Err(panic.into()));
        let result = result.map_err(|error| format!("{error:#}"));
        match &result {
            Ok(Upgraded { pid, version }) => tracing::info!(pid, version, "upgraded"),
            Err(error) => {
                tracing::error!(error, "upgrade failed: this process keeps serving");
                self.upgrader.listeners.keep_open();
                self.metrics.upgrade_failed.set(1);
                // A line feed would start another variable of the notification.
                let line = error.chars().take_while(|it| *it != '\n').take(MAX_STATUS);
                notify(&format!(
                    "STATUS=upgrade failed: {}",
                    String::from_iter(line)
                ));
            }
        }
        (result, cancelled.load(Relaxed))
    }

    /// Reports that the router is not ready, and drains after the delay. Never returns.
    async fn stop(&self) {
        let control = &self.upgrader.control;
        let delay = self.timeouts().drain_delay;
        notify(STOPPING);
        control.begin_drain();
        if !delay.is_zero() {
            tracing::info!(
                delay_s = delay.as_secs_f64(),
                "drain delay started: not ready, still serving"
            );
            tokio::time::sleep(delay).await;
        }
        let listeners = Arc::clone(&self.upgrader.listeners);
        let prepared = tokio::task::spawn_blocking(move || listeners.prepare_to_close()).await;
        if let Ok(Err(error)) = prepared {
            tracing::warn!(%error, "cannot stop new connections: clients that are connecting may be reset");
        }
        self.drain(Drain::until(Instant::now() + self.timeouts().drain));
        std::future::pending().await
    }

    fn timeouts(&self) -> Timeouts {
        let snapshot = self.upgrader.control.published().load();
        snapshot.settings.timeouts.clone()
    }

    fn drain(&self, drain: Drain) {
        let timeout = drain.deadline.saturating_duration_since(Instant::now());
        tracing::info!(deadline_s = timeout.as_secs_f64().ceil(), "draining");
        self.order(drain);
    }

    /// Closes all connections.
    pub(super) fn now(&self) {
        self.order(Drain::until(Instant::now()));
    }

    fn order(&self, drain: Drain) {
        self.upgrader.listeners.close();
        self.workers.send_replace(Some(drain));
        if let Some(registry) = &self.upgrader.registry {
            let left = drain.deadline.saturating_duration_since(Instant::now());
            registry.drain(left.min(self.timeouts().drain));
        }
    }
}
