//! What people see while something is done. On a terminal, what goes on now stands below what has been done
//! ([`live`]); where nobody looks, plain lines tell the same.

mod live;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use daemon::output;

use self::live::Live;
use crate::plan::{Plan, Step};
use crate::untrusted;

/// Shows progress on standard error.
pub struct Display {
    /// `None`: nobody looks.
    live: Option<Live>,
    /// When the step began that a host is at.
    busy: Mutex<BTreeMap<String, Instant>>,
    interrupted: Arc<AtomicBool>,
}

/// While this lives, the steps of a plan are shown as parts of a whole.
#[must_use = "dropping it ends what is shown"]
pub struct Run<'a>(Option<&'a Live>);

impl Drop for Run<'_> {
    fn drop(&mut self) {
        if let Some(live) = self.0 {
            live.close();
        }
    }
}

impl Display {
    /// `live`: standard error is a terminal. SIGINT and SIGTERM end a run after the steps that are under way; the second one
    /// ends it at once.
    ///
    /// # Errors
    /// If signals cannot be listened to.
    pub fn new(live: bool) -> std::io::Result<Self> {
        let interrupted = Arc::new(AtomicBool::new(false));
        for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
            // In this order: the first signal finds the flag unset.
            signal_hook::flag::register_conditional_shutdown(
                signal,
                130,
                Arc::clone(&interrupted),
            )?;
            signal_hook::flag::register(signal, Arc::clone(&interrupted))?;
        }
        Ok(Self {
            live: live.then(|| Live::new(&interrupted)),
            busy: Mutex::default(),
            interrupted,
        })
    }

    /// One that handles no signals, and is interrupted or not from the start.
    #[cfg(test)]
    pub(crate) fn fixed(interrupted: bool) -> Self {
        Self {
            live: None,
            busy: Mutex::default(),
            interrupted: Arc::new(AtomicBool::new(interrupted)),
        }
    }

    /// Whether somebody wants us to end.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    /// A line that stays.
    pub fn line(&self, text: &str) {
        match &self.live {
            Some(live) => live.line(&output::printable(text)),
            None => output::complain(&format!("{text}\n")),
        }
    }

    /// The steps of a plan are about to begin.
    pub fn run(&self, plan: &Plan) -> Run<'_> {
        if let Some(live) = &self.live {
            live.open(plan);
        }
        Run(self.live.as_ref())
    }

    /// A step begins.
    pub fn begins(&self, step: &Step) {
        self.lock().insert(step.host.clone(), Instant::now());
        if let Some(live) = &self.live {
            live.begins(step);
        }
    }

    /// Something about the step that a host is at.
    pub fn says(&self, host: &str, text: &str) {
        let text = &untrusted::line(text);
        let shown = self.live.as_ref().is_some_and(|it| it.says(host, text));
        if !shown {
            self.line(&format!("  {host:16} {text}"));
        }
    }

    /// A step has ended.
    pub fn ends(&self, step: &Step, error: Option<&anyhow::Error>) {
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
