//! Stops the pods with volumes on a worker that was replaced while it was cut off.
//!
//! To that worker, its removal looks like an API outage, during which pods must keep running. The route registry tells the two
//! apart: the token of a removed host is revoked.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use config::registrar::RegistrarConfig;
use registry_client::{Client, Credentials, Proof};

use crate::layout::{REGISTRAR_CONFIG, REGISTRAR_TOKEN};
use crate::storage::{disk, pause};

/// Exists while kubelet is stopped for this reason.
const MARKER: &str = "/run/gatehouse-storage/fenced";
const INTERVAL: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Fence {
    /// During an outage: when to ask the registry next.
    due: Option<Instant>,
}

impl Fence {
    /// Called while the API does not respond.
    pub(super) async fn check(&mut self) -> Result<()> {
        if Instant::now() < *self.due.get_or_insert_with(|| Instant::now() + INTERVAL) {
            return Ok(());
        }
        self.due = Some(Instant::now() + INTERVAL);
        if !disk::inventory()?.in_use.is_empty() && is_revoked().await? {
            fs::write(MARKER, "")?;
            pause::stop_pods()?;
            anyhow::bail!(
                "this worker was removed from the cluster, so its pods with volumes are stopped: reset the host"
            );
        }
        Ok(())
    }

    /// Called when the API responds.
    pub(super) fn lift(&mut self) -> Result<()> {
        self.due = None;
        if fs::exists(MARKER)? {
            pause::start_pods()?;
            fs::remove_file(MARKER)?;
        }
        Ok(())
    }
}

async fn is_revoked() -> Result<bool> {
    let Ok(config) = daemon::files::parse(Path::new(REGISTRAR_CONFIG), RegistrarConfig::parse)
    else {
        return Ok(false);
    };
    let credentials = Credentials {
        ca: config.ca,
        proof: Proof::Token(REGISTRAR_TOKEN.into()),
    };
    for address in &config.registries {
        match Client::new(address.parse()?, credentials.clone())
            .zones(Some(&config.tenant))
            .await
        {
            Err(error) if error.problem().is_some_and(|it| it.status == 401) => return Ok(true),
            Err(error) if error.is_worth_another_registry() => {}
            _ => break,
        }
    }
    Ok(false)
}
