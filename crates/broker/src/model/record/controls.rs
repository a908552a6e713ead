//! The state that all clusters share.

use serde::{Deserialize, Serialize};

use crate::model::clock::Millis;

/// A longer gap between two heartbeats counts as a jump of the clock.
pub(crate) const LONGEST_GAP: Millis = 5 * 60 * 1000;

/// The operator's switches, and the brokers' heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Controls {
    /// Whether automatic changes are paused for all clusters.
    pub is_paused: bool,
    /// Whether a rollout of settings runs despite that pause.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_settings: bool,
    /// The last `fleet resume` outside a pause. Hosts that failed before it do not open the circuit breaker.
    pub resumed: Millis,
    /// The last heartbeat.
    pub heartbeat: Millis,
    /// Since when the heartbeats have had no gap. Only time after it counts towards a replacement or a purge.
    pub steady_since: Millis,
    /// The heartbeat before that gap; zero if there was none.
    pub before_gap: Millis,
}

impl Controls {
    /// Ending a pause leaves the circuit breaker open: the operator may not have seen it yet.
    pub(crate) fn set_paused(&mut self, is_paused: bool) {
        self.allows_settings = false;
        if !std::mem::replace(&mut self.is_paused, is_paused) && !is_paused {
            self.resumed = self.heartbeat;
        }
    }

    /// The record after a heartbeat at `now`.
    #[must_use]
    pub(crate) fn at(mut self, now: Millis) -> Self {
        if now.abs_diff(self.heartbeat) > LONGEST_GAP {
            (self.steady_since, self.before_gap) = (now, self.heartbeat);
            self.resumed = self.resumed.min(now);
        }
        self.heartbeat = now;
        self
    }
}
