//! Why a cluster waits in a rollout.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Why a cluster waits in a rollout. The names are the values of `reason` in the fleet's JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Obstacle {
    /// Only its turn has not come.
    #[serde(rename = "ready")]
    Queue,
    /// The operator has left it out.
    Skipped,
    /// It or the fleet is paused.
    Paused,
    /// An order or another rollout is changing it.
    #[serde(rename = "an operation is in progress")]
    Busy,
    /// Its tenant blocked the last attempt.
    Blocked,
    /// It has problems.
    Unhealthy,
    /// Its maintenance window is closed.
    #[serde(rename = "outside its maintenance window")]
    Window,
    /// Its reconfiguration or maintenance failed.
    Failed,
    /// Its upgrade failed.
    #[serde(rename = "its upgrade failed")]
    UpgradeFailed,
    /// What a broker of another version reports.
    #[serde(untagged)]
    Other(String),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_shown_as_it_was_read() {
        for (text, expected) in [
            ("ready", Obstacle::Queue),
            ("paused", Obstacle::Paused),
            ("new", Obstacle::Other("new".to_owned())),
        ] {
            let read: Obstacle = serde_json::from_value(text.into()).unwrap();
            assert_eq!((read.to_string(), read), (text.to_owned(), expected));
        }
    }
}
