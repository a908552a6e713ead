//! The one way to wait: it times out, can be cancelled, and reports what it waits for.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::host::environment::{Environment, Event};
use crate::model::untrusted;

/// The pause between two checks is a tenth of the time so far, within these bounds.
const MIN_PAUSE: Duration = Duration::from_millis(500);
/// The lower bound while an application is down.
const URGENT_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// How often a blocking call is reported. It has no obstacles to name, so there is less to say.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(15);
/// How many obstacles a message names.
const MAX_OBSTACLES: usize = 20;

/// A wait for a condition. Cancellation is an error and never looks like a timeout, after which some callers continue.
#[derive(Clone, Copy)]
#[must_use]
pub(crate) struct Wait<'a> {
    environment: &'a Environment<'a>,
    host: &'a str,
    what: &'a str,
    timeout: Duration,
    min_pause: Duration,
    is_cancellable: bool,
}

impl<'a> Wait<'a> {
    /// `what` completes "waiting for", and is shown under the name `host`.
    pub(crate) fn new(
        environment: &'a Environment<'a>,
        host: &'a str,
        what: &'a str,
        timeout: Duration,
    ) -> Self {
        Self {
            environment,
            host,
            what,
            timeout,
            min_pause: MIN_PAUSE,
            is_cancellable: true,
        }
    }

    /// For a wait that prolongs an outage.
    pub(crate) fn urgent(self) -> Self {
        Self {
            min_pause: URGENT_PAUSE,
            ..self
        }
    }

    /// For the clean-up after a cancellation.
    pub(crate) fn ignoring_cancellation(self) -> Self {
        Self {
            is_cancellable: false,
            ..self
        }
    }

    /// Checks until there are no obstacles. Returns those that are left at the timeout.
    pub(crate) fn remaining<T: ToString>(
        self,
        mut obstacles: impl FnMut() -> Result<Vec<T>>,
    ) -> Result<Vec<T>> {
        let Self {
            environment,
            host,
            what,
            ..
        } = self;
        let start = environment.clock.now();
        let mut next_report = REPORT_INTERVAL;
        loop {
            let found = obstacles()?;
            if found.is_empty() {
                return Ok(found);
            }
            if self.is_cancellable {
                environment.cancel.check()?;
            }
            let elapsed = environment.clock.now() - start;
            if elapsed >= self.timeout {
                return Ok(found);
            }
            if elapsed >= next_report {
                next_report = elapsed + REPORT_INTERVAL;
                let text = &format!(
                    "waiting for {what} ({} s){}",
                    elapsed.as_secs(),
                    listed(&Vec::from_iter(found.iter().map(T::to_string)))
                );
                environment.emit(&Event::Progress { host, text });
            }
            environment
                .clock
                .sleep((elapsed / 10).clamp(self.min_pause, MAX_PAUSE));
        }
    }

    /// As [`Wait::remaining`], but a timeout is an error that names the obstacles.
    pub(crate) fn require(self, obstacles: impl FnMut() -> Result<Vec<String>>) -> Result<()> {
        let left = self.remaining(obstacles)?;
        ensure!(left.is_empty(), self.timed_out(&left));
        Ok(())
    }

    /// As [`Wait::remaining`], but a timeout is only reported.
    pub(crate) fn best_effort(self, obstacles: impl FnMut() -> Result<Vec<String>>) -> Result<()> {
        let left = self.remaining(obstacles)?;
        if !left.is_empty() {
            let (host, text) = (self.host, &format!("continuing: {}", self.timed_out(&left)));
            self.environment.emit(&Event::Progress { host, text });
        }
        Ok(())
    }

    fn timed_out(self, obstacles: &[String]) -> String {
        let (seconds, what) = (self.timeout.as_secs(), self.what);
        format!(
            "timed out after {seconds} s waiting for {what}{}",
            listed(obstacles)
        )
    }

    /// Returns whether the condition became true in time.
    pub(crate) fn until(self, mut is_true: impl FnMut() -> Result<bool>) -> Result<bool> {
        let left = self.remaining(|| is_true().map(unless))?;
        Ok(left.is_empty())
    }

    /// Repeats an attempt until it succeeds, and returns its last result. The outer error is a cancellation.
    pub(crate) fn retry<T>(self, attempt: impl FnMut() -> Result<T>) -> Result<Result<T>> {
        self.retry_if(|_| true, attempt)
    }

    /// As [`Wait::retry`], but only after errors whose message is accepted.
    pub(crate) fn retry_if<T>(
        self,
        is_transient: impl Fn(&str) -> bool,
        mut attempt: impl FnMut() -> Result<T>,
    ) -> Result<Result<T>> {
        let mut last = None;
        self.remaining(|| {
            let error = last.insert(attempt()).as_ref().err();
            Ok(Vec::from_iter(
                error
                    .map(|it| format!("{it:#}"))
                    .filter(|it| is_transient(it)),
            ))
        })?;
        Ok(last.expect("a wait checks at least once"))
    }
}

/// An obstacle without a name, unless the condition is true.
pub(crate) fn unless(is_true: bool) -> Vec<String> {
    Vec::from_iter((!is_true).then(String::new))
}

/// `: first; second`, or nothing.
pub(crate) fn listed(obstacles: &[String]) -> String {
    let lines = obstacles
        .iter()
        .take(MAX_OBSTACLES)
        .map(|it| untrusted::line(it));
    match Vec::from_iter(lines).join("; ") {
        text if text.is_empty() => text,
        text => format!(": {text}"),
    }
}

/// Runs a call that cannot be polled, and reports it while it blocks.
pub(crate) fn reporting<T>(
    environment: &Environment<'_>,
    host: &str,
    what: &str,
    call: impl FnOnce() -> T,
) -> T {
    thread::scope(|scope| {
        let (_running, finished) = channel::<()>();
        scope.spawn(move || {
            let mut elapsed = Duration::ZERO;
            while finished.recv_timeout(BLOCKED_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                elapsed += BLOCKED_INTERVAL;
                let text = &format!("waiting for {what} ({} s)", elapsed.as_secs());
                environment.emit(&Event::Progress { host, text });
            }
        });
        call()
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::host::scripted;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn a_cancellation_ends_the_wait_and_does_not_look_like_a_timeout() {
        let environment = scripted::environment(|_, _| unreachable!());
        let wait = Wait::new(&environment, "w1", "a pod", MINUTE);
        assert!(!wait.until(|| Ok(false)).unwrap());
        environment.cancel.cancel();
        assert_eq!(
            wait.until(|| Ok(false)).unwrap_err().to_string(),
            "interrupted"
        );
        assert!(wait.until(|| Ok(true)).unwrap());
        assert!(!wait.ignoring_cancellation().until(|| Ok(false)).unwrap());
    }

    #[test]
    fn obstacles_are_named_during_the_wait_and_at_its_timeout() {
        let reports = Mutex::new(Vec::new());
        let mut environment = scripted::environment(|_, _| unreachable!());
        environment.events = Box::new(|event| {
            if let Event::Progress { text, .. } = event {
                reports.lock().unwrap().push((*text).to_owned());
            }
        });
        let result = Wait::new(&environment, "w1", "a pod", MINUTE)
            .require(|| Ok(vec!["no\nimage".to_owned()]));
        assert_eq!(
            result.unwrap_err().to_string(),
            "timed out after 60 s waiting for a pod: no image"
        );
        let reports = reports.lock().unwrap();
        assert_eq!(reports[0], "waiting for a pod (5 s): no image");
        assert!((8..=12).contains(&reports.len()), "{reports:?}");
    }
}
