//! The operator's reports on the clusters. Pure.

mod report;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use config::broker::{BrokerConfig, PlansFile};

pub use self::report::*;
use crate::backups;
use crate::clock::Millis;
use crate::record::{
    Chore, Cluster, Operation, OperationKind, OperationState, Phase, Rollout, RolloutState,
    UpgradeState,
};
use crate::rollout;
use crate::schedule::{self, Task};
use crate::view::Snapshot;

/// A failed update is rolled back, so it needs attention only for this long.
const FAILED_UPDATE_MILLIS: Millis = 24 * 60 * 60 * 1000;

/// What reports depend on, besides the clusters.
pub(crate) struct Reporter<'a> {
    pub(crate) config: &'a BrokerConfig,
    pub(crate) plans: &'a PlansFile,
    pub(crate) rollout: Option<Rollout>,
    pub(crate) store_connected: bool,
    pub(crate) now: Millis,
}

impl Reporter<'_> {
    pub(crate) fn fleet(&self, snapshot: &Snapshot) -> Fleet {
        let clusters = snapshot.clusters.iter();
        let clusters: Vec<Summary> = clusters.map(|it| self.summary(&it.0, it.1)).collect();
        Fleet {
            now: seconds(self.now),
            store_connected: self.store_connected,
            latest_release: self.plans.latest().version,
            totals: self.totals(&clusters),
            upgrade: self.rollout.as_ref().map(|it| self.upgrade(it, snapshot)),
            clusters,
        }
    }

    pub(crate) fn details(&self, cluster: &Cluster, is_claimed: bool) -> Details {
        let health = cluster.health.as_ref();
        let nodes = cluster.slots.iter().map(|slot| Node {
            name: slot.name.clone(),
            role: slot.role,
            state: slot.state,
            id: slot.host.as_ref().map(|it| it.id.clone()),
            address: slot.host.as_ref().map(|it| it.address),
            down_since: health.and_then(|it| it.down.get(&slot.name).copied().map(seconds)),
        });
        let backups = cluster.backups.iter().map(|it| BackupFile {
            taken: seconds(it.taken),
            kubernetes: it.release.kubernetes,
            path: backups::path(&self.config.backups, &cluster.name, &it.file)
                .display()
                .to_string(),
        });
        let operations = [&cluster.operation].into_iter().chain(&cluster.history);
        let window = cluster.shape.parameters.maintenance_window;
        Details {
            summary: self.summary(cluster, is_claimed),
            now: seconds(self.now),
            store_connected: self.store_connected,
            checked: health.map(|it| seconds(it.checked)),
            maintenance_window: window.or(self.config.maintenance.window),
            nodes: nodes.collect(),
            operations: operations.map(operation).collect(),
            backups: backups.collect(),
        }
    }

    fn summary(&self, cluster: &Cluster, is_claimed: bool) -> Summary {
        let plan = self.plans.plan(&cluster.shape.plan_id);
        let health = cluster.health.as_ref();
        Summary {
            name: cluster.name.clone(),
            account: cluster.account.clone(),
            instance_id: cluster.instance_id.clone(),
            tenant: cluster.tenant.clone(),
            plan: plan.map_or(&cluster.shape.plan_id, |it| &it.name).clone(),
            release: cluster.release.version,
            kubernetes: cluster.release.kubernetes,
            phase: cluster.phase,
            health: (cluster.phase == Phase::Running).then(|| match health {
                None => Condition::Unchecked,
                Some(_) if cluster.is_healthy() => Condition::Healthy,
                Some(_) => Condition::Unhealthy,
            }),
            hosts: cluster.slots.iter().filter(|it| it.host.is_some()).count(),
            activity: activity(cluster, is_claimed),
            problems: self.problems(cluster),
            due: self.due(cluster),
            last_backup: cluster.backups.first().map(|it| seconds(it.taken)),
            certificate_days: health.and_then(|it| it.certificate_days),
        }
    }

    fn problems(&self, cluster: &Cluster) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut add = |source: &str, failures, message: &String| {
            problems.push(Problem {
                source: source.to_owned(),
                failures,
                message: message.clone(),
            });
        };
        let operation = &cluster.operation;
        let is_past = operation.kind == OperationKind::Update
            && operation.state == OperationState::Failed
            && self.now.saturating_sub(operation.started) > FAILED_UPDATE_MILLIS;
        if let Some(failure) = operation.failure.as_ref().filter(|_| !is_past) {
            add(verb(operation.kind), operation.failures, &failure.message);
        }
        if cluster.phase == Phase::Running {
            if let Some(UpgradeState::Failed(error)) = cluster.upgrade.as_ref().map(|it| &it.state)
            {
                add(Task::Chore(Chore::Upgrade).name(), 1, error);
            }
            for problem in cluster.health.iter().flat_map(|it| &it.problems) {
                add("health", 0, problem);
            }
        }
        // A failure of a chore that is no longer needed is history.
        for (_, chore) in schedule::chores(cluster, self.config, self.now) {
            if let Some(attempt) = cluster.attempts.get(&chore)
                && let Some(failure) = &attempt.failure
            {
                add(
                    Task::Chore(chore).name(),
                    attempt.failures,
                    &failure.message,
                );
            }
        }
        problems
    }

    fn due(&self, cluster: &Cluster) -> Vec<Due> {
        let mut chores = schedule::chores(cluster, self.config, self.now);
        let awaits_upgrade = self.rollout.as_ref().is_some_and(|it| {
            it.state == RolloutState::Running
                && rollout::is_behind(it, cluster)
                && !it.skip.contains(&cluster.name)
        });
        if awaits_upgrade && chores.iter().all(|it| it.1 != Chore::Upgrade) {
            let opens = cluster.window_opens(&self.config.maintenance, self.now);
            chores.push((opens, Chore::Upgrade));
        }
        chores.sort_by_key(|(at, chore)| (self.now.max(*at), *chore));
        let due = |(at, task): (Millis, Chore)| Due {
            task,
            at: seconds(self.now.max(at)),
        };
        chores.into_iter().map(due).collect()
    }

    fn totals(&self, clusters: &[Summary]) -> Totals {
        let (mut totals, mut tenants) = (Totals::default(), BTreeSet::new());
        for cluster in clusters {
            *totals.states.entry(cluster.state().to_owned()).or_default() += 1;
            totals.hosts += cluster.hosts;
            totals.busy += usize::from(cluster.activity.is_some());
            totals.need_attention += usize::from(!cluster.problems.is_empty());
            totals.outdated += usize::from(
                cluster.phase == Phase::Running && cluster.release < self.plans.latest().version,
            );
            if cluster.phase != Phase::Deleted {
                totals.clusters += 1;
                tenants.insert(&cluster.tenant);
            }
        }
        totals.tenants = tenants.len();
        totals
    }

    fn upgrade(&self, rollout: &Rollout, snapshot: &Snapshot) -> FleetUpgrade {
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
            release: rollout.release.version,
            parallel: rollout.parallel,
            started: seconds(rollout.started),
            state,
            failure,
            upgraded: 0,
            upgrading: Vec::new(),
            waiting: Vec::new(),
            skipped: Vec::new(),
        };
        for (cluster, _) in &snapshot.clusters {
            let (name, upgrade) = (cluster.name.clone(), cluster.upgrade.as_ref());
            let own = upgrade.filter(|it| it.rollout == rollout.id);
            match own.map(|it| &it.state) {
                Some(UpgradeState::Done) => report.upgraded += 1,
                Some(UpgradeState::Failed(_)) => report.waiting.push(Waiting {
                    cluster: name,
                    reason: "its upgrade failed".to_owned(),
                    until: None,
                }),
                _ if cluster.phase == Phase::Running
                    && upgrade.is_some_and(|it| it.is_active()) =>
                {
                    report.upgrading.push(name);
                }
                _ if !rollout::is_behind(rollout, cluster) => {}
                _ if rollout.skip.contains(&name) => report.skipped.push(name),
                _ => {
                    let config = &self.config.maintenance;
                    let obstacle = rollout::obstacle(rollout, cluster, config, self.now);
                    let opens = cluster.window_opens(config, self.now);
                    report.waiting.push(Waiting {
                        cluster: name,
                        reason: obstacle.unwrap_or("ready").to_owned(),
                        until: (opens > self.now).then(|| seconds(opens)),
                    });
                }
            }
        }
        report
    }
}

fn activity(cluster: &Cluster, is_claimed: bool) -> Option<String> {
    // The progress of a broker that has died stays in the record.
    let progress = cluster.progress.clone().filter(|_| is_claimed);
    let operation = &cluster.operation;
    if !operation.is_in_progress() {
        return progress;
    }
    let verb = verb(operation.kind);
    Some(
        progress.unwrap_or_else(|| match (is_claimed, operation.failures) {
            (true, _) => format!("Starting to {verb}"),
            (false, 0) => format!("Waiting to {verb}"),
            (false, _) => format!("Waiting to retry the {verb}"),
        }),
    )
}

fn operation(operation: &Operation) -> OperationReport {
    OperationReport {
        kind: operation.kind,
        state: operation.state,
        started: seconds(operation.started),
        failures: operation.failures,
        error: operation.failure.as_ref().map(|it| it.message.clone()),
        next_attempt: (operation.is_in_progress() && operation.failures > 0)
            .then(|| seconds(operation.not_before)),
    }
}

fn verb(kind: OperationKind) -> &'static str {
    match kind {
        OperationKind::Create => "create",
        OperationKind::Update => "update",
        OperationKind::Delete => "delete",
        OperationKind::Bind => "bind",
        OperationKind::Unbind => "unbind",
    }
}

fn seconds(moment: Millis) -> Seconds {
    moment / 1000
}
