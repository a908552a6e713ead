//! A change to all clusters: a fleet upgrade, new shared settings, or the maintenance of hosts.

use config::broker::{Release, Template};
use serde::{Deserialize, Serialize};

use crate::model::clock::Millis;

/// What a [`Rollout`] changes. One of each can run at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Subject {
    /// The release.
    Release,
    /// The [`Settings`].
    Settings,
    /// The hosts' operating systems.
    Hosts,
}

/// What all clusters' hosts are configured from, besides their release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Identifies the provisioner's binary.
    pub build: String,
    /// The shared `cluster` of the plans file.
    pub shared: Template,
}

/// The latest rollout of a [`Subject`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// Tells it from earlier ones.
    pub id: String,
    /// The target of a fleet upgrade.
    pub release: Release,
    /// The target of a rollout of settings.
    pub settings: Option<Settings>,
    /// The last settings that passed a check. New clusters get them until these do.
    pub fallback: Option<Settings>,
    /// Set for the maintenance of hosts: the IDs of the unfinished runs that it continues.
    pub continues: Option<Vec<String>>,
    /// Whether a cluster has passed its check.
    #[serde(default)]
    pub is_proven: bool,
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
    /// Every cluster that is not skipped has the change.
    Done,
}

/// One cluster's part in a [`Rollout`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The rollout's ID.
    pub rollout: String,
    /// The target of a fleet upgrade.
    pub release: Release,
    /// The target of a rollout of settings.
    pub settings: Option<Settings>,
    /// The problems that the cluster had before.
    #[serde(default)]
    pub known_problems: Vec<String>,
    /// Whether another cluster had passed its check when this one was admitted.
    #[serde(default)]
    pub is_proven: bool,
    /// How far it is.
    pub state: UpgradeState,
}

/// The states of an [`Upgrade`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpgradeState {
    /// Admitted. It is withdrawn if the rollout stops or the window closes first.
    Queued,
    /// Admitted, but not started. It has to be admitted again.
    Withdrawn,
    /// Started. It is resumed in any case.
    Started,
    /// Upgraded, and healthy afterwards.
    Done,
    /// Failed, for this reason.
    Failed(String),
    /// The settings need disruptive steps, which wait for the maintenance window.
    Deferred,
    /// The cluster's own state is in the way. The rollout continues without it.
    Blocked {
        /// The cause.
        reason: String,
        /// When it was tried.
        at: Millis,
    },
}

impl Subject {
    pub(crate) const ALL: [Self; 3] = [Self::Release, Self::Settings, Self::Hosts];

    /// Its rollout, in messages.
    #[must_use]
    pub fn noun(self) -> &'static str {
        match self {
            Self::Release => "fleet upgrade",
            Self::Settings => "rollout of settings",
            Self::Hosts => "maintenance of hosts",
        }
    }

    /// The command that starts its rollout.
    #[must_use]
    pub fn command(self) -> &'static str {
        match self {
            Self::Release => "provisioner fleet upgrade",
            Self::Settings => "provisioner fleet reconfigure",
            Self::Hosts => "provisioner fleet maintain",
        }
    }
}

impl Rollout {
    pub(crate) fn subject(&self) -> Subject {
        match self.settings {
            Some(_) => Subject::Settings,
            None if self.continues.is_some() => Subject::Hosts,
            None => Subject::Release,
        }
    }
}

impl Upgrade {
    /// Whether it has no result yet.
    #[must_use]
    pub fn is_active(&self) -> bool {
        matches!(self.state, UpgradeState::Queued | UpgradeState::Started)
    }
}
