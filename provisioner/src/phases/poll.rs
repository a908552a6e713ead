//! Waiting for a condition on the operator's side.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::progress::Display;

/// Asks until the condition holds or the time is over, and says whether it holds.
///
/// Ctrl-C is an error, not a timeout: some callers continue after a timeout.
pub(crate) fn until(
    display: &Display,
    timeout: Duration,
    mut holds: impl FnMut() -> Result<bool>,
) -> Result<bool> {
    let start = Instant::now();
    while !holds()? {
        ensure!(!display.is_interrupted(), "interrupted");
        if start.elapsed() > timeout {
            return Ok(false);
        }
        thread::sleep(Duration::from_millis(500));
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupt_ends_the_wait_and_does_not_pass_for_a_timeout() {
        let (calm, interrupted) = (Display::fixed(false), Display::fixed(true));
        let timeout = Duration::from_secs(5);
        let error = until(&interrupted, timeout, || Ok(false)).unwrap_err();
        assert_eq!(error.to_string(), "interrupted");
        assert!(until(&interrupted, timeout, || Ok(true)).unwrap());
        assert!(!until(&calm, Duration::ZERO, || Ok(false)).unwrap());
    }
}
