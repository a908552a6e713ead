//! A fleet upgrade.

use config::broker::Release;
use serde::{Deserialize, Serialize};

use crate::clock::Millis;

/// The latest fleet upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// Tells it from earlier ones.
    pub id: String,
    /// The target.
    pub release: Release,
    /// How many clusters are upgraded at a time, after the first.
    pub parallel: usize,
    /// The names of clusters to leave out.
    pub skip: Vec<String>,
    /// When it was requested.
    pub started: Millis,
    /// How far it is.
    pub state: RolloutState,
}

/// The states of a [`Rollout`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutState {
    /// Clusters are being upgraded, or are waiting.
    Running,
    /// A cluster's upgrade failed, and no further one starts.
    Stopped {
        /// Its name.
        cluster: String,
        /// The cause.
        error: String,
    },
    /// The operator cancelled it.
    Cancelled,
    /// Every cluster has the release.
    Done,
}

/// One cluster's part in a [`Rollout`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The rollout's ID.
    pub rollout: String,
    /// The target.
    pub release: Release,
    /// How far it is.
    pub state: UpgradeState,
}

/// The states of an [`Upgrade`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpgradeState {
    /// Admitted. It is withdrawn if the rollout stops or the window closes first.
    Queued,
    /// Started. It is resumed in any case.
    Started,
    /// Upgraded, and healthy afterwards.
    Done,
    /// Failed, for this reason.
    Failed(String),
}

impl Upgrade {
    /// Whether it has no result yet.
    #[must_use]
    pub fn is_active(&self) -> bool {
        matches!(self.state, UpgradeState::Queued | UpgradeState::Started)
    }
}
