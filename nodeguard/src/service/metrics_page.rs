//! The listener of the metrics page, which follows `metrics` and `metrics_allow`.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use anyhow::Context as _;
use daemon::page::{self, AllowList};
use tokio::task::JoinHandle;

use super::{lock, show};
use crate::guard::Guard;

#[derive(Default)]
pub(super) struct MetricsPage {
    allow: AllowList,
    running: Option<(SocketAddr, JoinHandle<()>)>,
}

impl MetricsPage {
    /// Applies the guard's current settings.
    pub(super) async fn update(&mut self, guard: &Arc<Mutex<Guard>>) -> anyhow::Result<()> {
        self.allow.set(&lock(guard).config().metrics_allow);
        let wanted = lock(guard).config().metrics;
        if let Some((_, task)) = self
            .running
            .take_if(|(address, _)| Some(*address) != wanted)
        {
            task.abort();
            // The port is free once the task has ended.
            let _ = task.await;
        }
        if let (Some(address), None) = (wanted, &self.running) {
            let listener = page::bind_early(address)
                .with_context(|| format!("metrics page: cannot listen on {address}"))?;
            let (guard, allow) = (Arc::clone(guard), self.allow.clone());
            let task = tokio::spawn(async move {
                if let Err(error) =
                    page::serve_to(listener, allow, move |it| show(&guard, it)).await
                {
                    tracing::error!(%error, "the metrics page failed");
                }
            });
            self.running = Some((address, task));
        }
        Ok(())
    }
}
