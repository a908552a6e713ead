//! The scheduled security updates of a cluster's hosts, or of one host of the platform.

use serde::{Deserialize, Serialize};

use crate::model::clock::Millis;
use crate::model::failure::Failure;

/// When the hosts were last patched, and with what result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patches {
    /// When the schedule began.
    pub since: Millis,
    /// Whether it began on a cluster that was already running, whose tenant does not expect it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_retrofitted: bool,
    /// When the last attempt finished.
    pub finished: Option<Millis>,
    /// How many attempts in a row have failed.
    pub failures: u32,
    /// Why the last one failed.
    pub failure: Option<Failure>,
}

impl Patches {
    /// A schedule that begins now.
    #[must_use]
    pub fn new(now: Millis) -> Self {
        Self {
            since: now,
            is_retrofitted: false,
            finished: None,
            failures: 0,
            failure: None,
        }
    }

    /// Records the result of an attempt.
    pub fn record(&mut self, failure: Option<&Failure>, now: Millis) {
        self.finished = Some(now);
        self.failures = failure.map_or(0, |_| self.failures.saturating_add(1));
        self.failure = failure.cloned();
    }
}
