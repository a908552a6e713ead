//! The report on a rollout, which is also its preview.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{FleetUpgrade, FleetUpgradeState, Reporter, UpgradeFailure, Waiting, seconds};
use crate::decisions::rollout;
use crate::model::obstacle::Obstacle;
use crate::model::record::{Rollout, RolloutState, Settings, Subject, UpgradeState};
use crate::storage::view::Snapshot;

impl Reporter<'_> {
    pub(crate) fn progress(&self, rollout: &Rollout, snapshot: &Snapshot) -> FleetUpgrade {
        let (state, failure) = match &rollout.state {
            RolloutState::Running => (FleetUpgradeState::Running, None),
            RolloutState::Stopped { cluster, error } => {
                let (cluster, error) = (cluster.clone(), error.clone());
                let failure = UpgradeFailure { cluster, error };
                (FleetUpgradeState::Stopped, Some(failure))
            }
            RolloutState::Cancelled => (FleetUpgradeState::Cancelled, None),
            RolloutState::Done => (FleetUpgradeState::Done, None),
        };
        let mut report = FleetUpgrade {
            id: rollout.id.clone(),
            subject: rollout.subject(),
            release: rollout.release.version,
            parallel: rollout.parallel,
            started: seconds(rollout.started),
            state,
            failure,
            upgraded: 0,
            upgrading: Vec::new(),
            waiting: Vec::new(),
            skipped: Vec::new(),
            blocked: Vec::new(),
            changes: BTreeMap::new(),
        };
        for (cluster, _) in &snapshot.clusters {
            let (name, is_behind) = (cluster.name.clone(), rollout::is_behind(rollout, cluster));
            if let Some(settings) = rollout.settings.as_ref().filter(|_| is_behind) {
                for change in changes(cluster.settings.as_ref(), settings) {
                    *report.changes.entry(change).or_default() += 1;
                }
            }
            match rollout::state_in(rollout, cluster) {
                Some(UpgradeState::Done) => report.upgraded += 1,
                Some(UpgradeState::Failed(_)) => report.waiting.push(Waiting {
                    cluster: name,
                    reason: if rollout.subject() == Subject::Release {
                        Obstacle::UpgradeFailed
                    } else {
                        Obstacle::Failed
                    },
                    until: None,
                }),
                _ if rollout::is_active(rollout.subject(), cluster) => report.upgrading.push(name),
                _ if !is_behind => {}
                _ if rollout.skip.contains(&name) => report.skipped.push(name),
                Some(UpgradeState::Blocked { reason, .. }) => report.blocked.push(UpgradeFailure {
                    cluster: name,
                    error: reason.clone(),
                }),
                _ => {
                    let opens = cluster.window_opens(&self.at.config.maintenance, self.at.now);
                    report.waiting.push(Waiting {
                        cluster: name,
                        reason: rollout::obstacle(rollout, cluster, &self.at)
                            .unwrap_or(Obstacle::Queue),
                        until: (rollout::needs_window(rollout, cluster) && opens > self.at.now)
                            .then(|| seconds(opens)),
                    });
                }
            }
        }
        report
    }
}

/// One line for each field that differs.
fn changes(old: Option<&Settings>, new: &Settings) -> Vec<String> {
    let Some(old) = old else {
        return vec!["the earlier settings are not recorded".to_owned()];
    };
    let fields: BTreeSet<&String> = old.shared.keys().chain(new.shared.keys()).collect();
    let changed = fields
        .into_iter()
        .filter(|it| old.shared.get(*it) != new.shared.get(*it));
    let lines = changed.map(|field| {
        let [old, new] = [old, new].map(|it| {
            it.shared
                .get(field)
                .map_or("(default)".to_owned(), Value::to_string)
        });
        format!("{field}: {old} -> {new}")
    });
    lines
        .chain((old.build != new.build).then(|| "a new provisioner binary".to_owned()))
        .collect()
}
