//! Waiting for a condition in a cluster, where things take longer and each probe costs CPU time that the cluster needs.

use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};

use crate::wait;

/// Far beyond what a pod or a restarted controller needs on a slow machine.
const PATIENCE: Duration = Duration::from_secs(240);

const PAUSE: Duration = Duration::from_millis(250);

/// Calls `probe` until it succeeds.
///
/// # Errors
/// On timeout, with `what` and the probe's last error.
pub fn until_ok<T>(what: &str, mut probe: impl FnMut() -> Result<T>) -> Result<T> {
    let mut last = String::new();
    wait::until(what, PATIENCE, || match probe() {
        Ok(value) => Some(value),
        Err(error) => {
            last = format!("{error:#}");
            thread::sleep(PAUSE);
            None
        }
    })
    .map_err(|error| anyhow!("{error:#}: {last}"))
}

/// Calls `probe` until it gives a value.
///
/// # Errors
/// On timeout, with `what`.
pub fn until<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> Result<T> {
    until_ok(what, || probe().ok_or_else(|| anyhow!("it did not happen")))
}

/// Calls `probe` until it returns true.
///
/// # Errors
/// On timeout, with `what`.
pub fn until_true(what: &str, mut probe: impl FnMut() -> bool) -> Result<()> {
    until(what, || probe().then_some(()))
}
