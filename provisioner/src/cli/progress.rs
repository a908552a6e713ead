//! What people see while something is done. On a terminal, what goes on now stands below what has been done
//! ([`live`]); where nobody looks, plain lines tell the same.

mod live;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use daemon::output;

use self::live::Live;
use crate::host::environment::{CancelToken, Event};
use crate::model::error::Error;
use crate::model::plan::Step;
use crate::model::problem::Problem;
use crate::model::target::Target;
use crate::model::untrusted::line;

/// Shows progress on standard error, and the result on standard output.
pub(crate) struct Display {
    target: Target,
    /// `None`: nobody looks.
    live: Option<Live>,
    /// When the step began that a host is at.
    busy: Mutex<BTreeMap<String, Instant>>,
}

impl Display {
    /// `live`: standard error is a terminal.
    #[must_use]
    pub(crate) fn new(target: Target, live: bool, cancel: &CancelToken) -> Self {
        Self {
            target,
            live: live.then(|| Live::new(cancel)),
            busy: Mutex::default(),
        }
    }

    /// Shows an event.
    pub(crate) fn show(&self, event: &Event<'_>) {
        match *event {
            Event::Problems(problems) => self.line(told(problems).trim_end()),
            Event::RoundStarted(plan) => self.live.iter().for_each(|it| it.open(plan)),
            Event::StepStarted { step, .. } => self.begins(step),
            Event::Progress { host, text } => self.says(host, text),
            Event::StepFinished { step, error } => self.ends(step, error),
            Event::RoundFinished => self.live.iter().for_each(Live::close),
            Event::Converged { rounds } => {
                // The hosts are changed already, whether or not that can be reported.
                let _ = output::print(&converged(&self.target, rounds));
            }
            Event::Notice(text) => self.line(text),
            // The error reports these.
            Event::PreflightFailed { .. } | Event::Unreachable(_) => {}
        }
    }

    /// A line that stays.
    fn line(&self, text: &str) {
        match &self.live {
            Some(live) => live.line(&output::printable(text)),
            None => output::complain(&format!("{text}\n")),
        }
    }

    /// A step begins.
    fn begins(&self, step: &Step) {
        self.lock().insert(step.host.clone(), Instant::now());
        if let Some(live) = &self.live {
            live.begins(step);
        }
    }

    /// Something about the step that a host is at.
    fn says(&self, host: &str, text: &str) {
        let text = &line(text);
        let shown = self.live.as_ref().is_some_and(|it| it.says(host, text));
        if !shown {
            self.line(&format!("  {host:16} {text}"));
        }
    }

    /// A step has ended.
    fn ends(&self, step: &Step, error: Option<&Error>) {
        let began = self.lock().remove(&step.host);
        let seconds = began.map_or(0.0, |it| it.elapsed().as_secs_f64());
        if let Some(live) = &self.live {
            live.ends(step, seconds, error.is_none());
            return;
        }
        let mark = if error.is_some() { "FAILED" } else { "ok" };
        let Step { host, what, .. } = step;
        self.line(&format!("  {host:16} {what:44} {seconds:6.1} s  {mark}"));
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Instant>> {
        // Whole values are put in and taken out.
        self.busy.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn converged(target: &Target, rounds: usize) -> String {
    let outcome = if rounds == 0 { "Nothing to do" } else { "Done" };
    format!(
        "{outcome}: every host matches the {} file.\n",
        target.noun()
    )
}

/// Problems for people.
pub(crate) fn told(problems: &[Problem]) -> String {
    let mut text = String::new();
    for problem in problems {
        let kind = if problem.fatal { "error" } else { "warning" };
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{kind}: {problem}");
    }
    text
}
