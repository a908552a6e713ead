//! Waiting for a condition on the operator's side.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

/// Asks until the condition holds or the time is over, and says whether it holds.
pub(crate) fn until(timeout: Duration, mut holds: impl FnMut() -> Result<bool>) -> Result<bool> {
    let start = Instant::now();
    while !holds()? {
        if start.elapsed() > timeout {
            return Ok(false);
        }
        thread::sleep(Duration::from_millis(500));
    }
    Ok(true)
}
