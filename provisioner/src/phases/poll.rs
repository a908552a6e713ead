//! Waiting for a condition on the operator's side.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::environment::CancelToken;

/// Asks until the condition holds or the time is over, and says whether it holds.
///
/// Ctrl-C is an error, not a timeout: some callers continue after a timeout.
pub(crate) fn until(
    cancel: &CancelToken,
    timeout: Duration,
    mut holds: impl FnMut() -> Result<bool>,
) -> Result<bool> {
    let start = Instant::now();
    while !holds()? {
        cancel.check()?;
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
        let (calm, interrupted) = (CancelToken::default(), CancelToken::default());
        interrupted.cancel();
        let timeout = Duration::from_secs(5);
        let error = until(&interrupted, timeout, || Ok(false)).unwrap_err();
        assert_eq!(error.to_string(), "interrupted");
        assert!(until(&interrupted, timeout, || Ok(true)).unwrap());
        assert!(!until(&calm, Duration::ZERO, || Ok(false)).unwrap());
    }
}
