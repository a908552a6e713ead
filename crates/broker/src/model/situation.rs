//! What decisions depend on, besides a cluster's record.

use std::sync::Arc;

use config::broker::{BrokerConfig, Release, Template};

use crate::model::clock::Millis;
use crate::model::record::{Backup, Chore, Cluster, Controls, Settings, UpgradeState};

/// What a broker has read from its files.
pub(crate) struct Policy {
    pub(crate) config: Arc<BrokerConfig>,
    pub(crate) releases: Vec<Release>,
    /// Those of them whose bundles are too old to be installed.
    pub(crate) unsupported: Vec<Release>,
    pub(crate) settings: Settings,
    /// The fingerprints of the keys in `backups.key` that encrypt, and of those that only decrypt.
    pub(crate) keys: Vec<String>,
    pub(crate) retired_keys: Vec<String>,
}

/// A [`Policy`] at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Situation<'a> {
    pub(crate) policy: &'a Policy,
    pub(crate) config: &'a BrokerConfig,
    pub(crate) controls: Controls,
    pub(crate) now: Millis,
}

impl Policy {
    /// A jump of the clock shows in the result even before a heartbeat has recorded it.
    pub(crate) fn at(&self, controls: Controls, now: Millis) -> Situation<'_> {
        Situation {
            policy: self,
            config: &self.config,
            controls: controls.at(now),
            now,
        }
    }

    /// The shared settings that a cluster's hosts should have. The plans file reaches it only through a rollout.
    pub(crate) fn shared<'a>(&'a self, cluster: &'a Cluster) -> &'a Template {
        let trial = cluster.reconfiguration.as_ref();
        let trial = trial.filter(|it| it.state == UpgradeState::Started);
        let own = trial
            .and_then(|it| it.settings.as_ref())
            .or(cluster.settings.as_ref());
        &own.unwrap_or(&self.settings).shared
    }

    /// Whether a backup is known to need a key that `backups.key` lacks.
    pub(crate) fn lacks_key(&self, backup: &Backup) -> bool {
        let is_known = |key| self.keys.contains(key) || self.retired_keys.contains(key);
        !backup.keys.is_empty() && !backup.keys.iter().any(is_known)
    }
}

impl Situation<'_> {
    pub(crate) fn is_paused(&self, cluster: &Cluster) -> bool {
        self.controls.is_paused || cluster.is_paused
    }

    /// Whether a pause holds this chore back.
    pub(crate) fn holds(&self, chore: Chore, cluster: &Cluster) -> bool {
        let is_exempt =
            chore == Chore::Reconfigure && self.controls.allows_settings && !cluster.is_paused;
        let is_renewal = chore == Chore::Repair && cluster.has_expiring_certificate();
        chore.is_change() && self.is_paused(cluster) && !is_exempt && !is_renewal
    }

    pub(crate) fn is_window_open(&self, cluster: &Cluster) -> bool {
        cluster.window_opens(&self.config.maintenance, self.now) <= self.now
    }
}
