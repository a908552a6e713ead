//! What needs the operator's attention. A tenant's own mistakes are [`notices`].

use super::{Problem, Reporter, notices, verb};
use crate::decisions::health;
use crate::decisions::schedule::{self, Task};
use crate::decisions::{limits, volumes};
use crate::model::clock::{DAY, Millis, after};
use crate::model::record::{
    Cluster, OperationKind, OperationState, Phase, RolloutState, Slot, UpgradeState,
};

/// A failed update is rolled back, so it needs attention only for this long.
const FAILED_UPDATE_MILLIS: Millis = DAY;
/// An operator's own command holds the hosts' locks for a while: about 20 minutes with the default backoff.
const LOCKED_ATTEMPTS: u32 = 7;

impl Reporter<'_> {
    /// The problems that belong to no single cluster.
    pub(super) fn own_problems(&self) -> Vec<Problem> {
        let mut problems = Vec::from_iter(
            self.problems
                .iter()
                .map(|(source, text)| problem(source, 0, text)),
        );
        if let Some(RolloutState::Stopped { cluster, .. }) =
            self.reconfiguration.as_ref().map(|it| &it.state)
        {
            let text = format!(
                "the new shared settings failed on {cluster}: correct the plans file and restart the broker, or run `provisioner fleet reconfigure`"
            );
            problems.push(problem("reconfigure", 0, &text));
        }
        if let Some(RolloutState::Stopped { cluster, .. }) =
            self.maintenance.as_ref().map(|it| &it.state)
        {
            let text = format!(
                "the maintenance of hosts failed on {cluster}: fix the cause, and run `provisioner fleet maintain`"
            );
            problems.push(problem("maintain", 0, &text));
        }
        problems
    }

    pub(super) fn problems(&self, cluster: &Cluster, is_claimed: bool) -> Vec<Problem> {
        let (mut problems, operation) = (Vec::new(), &cluster.operation);
        let is_past = operation.kind == OperationKind::Update
            && operation.state == OperationState::Failed
            && self.at.now.saturating_sub(operation.started) > FAILED_UPDATE_MILLIS;
        if let Some(failure) = operation
            .failure
            .as_ref()
            .filter(|it| !is_past && !it.is_tenants())
        {
            problems.push(problem(
                verb(operation.kind),
                operation.failures,
                &failure.message,
            ));
        }
        if cluster.phase == Phase::Running {
            if let Some(UpgradeState::Failed(error)) = cluster.upgrade.as_ref().map(|it| &it.state)
            {
                problems.push(problem("upgrade", 1, error));
            }
            // No check runs beside an operation, which has a timeout of its own.
            if health::is_overdue(cluster, &self.at) && !(is_claimed && cluster.progress.is_some())
            {
                problems.push(problem("health", 0, "its health check is overdue: see the broker's log, or raise `operations.checks`"));
            }
            if let Some(health) = &cluster.health {
                for (index, message) in health.problems.iter().enumerate() {
                    problems.push(Problem {
                        code: health.codes.get(index).cloned(),
                        ..problem("health", 0, message)
                    });
                }
            }
            let replace_after = self.at.config.maintenance.replace_after;
            let without_api = cluster.health.as_ref().and_then(|it| it.unknown_since);
            if without_api.is_some_and(|since| after(since, replace_after) <= self.at.now) {
                let text = format!(
                    "no API server responds, so the broker replaces no host: if the only master or most masters are lost for good, run `provisioner fleet delete {0} --skip-backup`, and then `provisioner fleet undelete {0}`",
                    cluster.name
                );
                problems.push(problem("replace", 0, &text));
            }
            if limits::are_most_workers_down(cluster, &cluster.shape) {
                problems.push(problem("replace", 0, "most workers are down, so none is replaced: revive them, or use `provisioner fleet replace`"));
            }
            // A claim may also have appeared since a working host's replacement was requested.
            let waits = |it: &&Slot| {
                it.request.is_some()
                    && cluster.down_since(&it.name).is_none()
                    && notices::has_needed_volumes(cluster, it)
            };
            for slot in notices::held(cluster).chain(cluster.slots.iter().filter(waits)) {
                let text = format!(
                    "{1} is held for its volumes: to delete them, or restore an old backup of them, run `provisioner fleet replace {0} {1} --accept-data-loss`",
                    cluster.name, slot.name
                );
                problems.push(problem("replace", 0, &text));
            }
        }
        for volume in volumes::at_risk(cluster, &self.at) {
            let text = notices::without_backup(volume, volume.failure.as_ref().map(|it| &*it[0]));
            problems.push(problem("backup", 0, &text));
        }
        if volumes::is_report_stale(cluster, &self.at) {
            let text =
                "no recent backup of its volumes is recorded: check the broker's clock and log";
            problems.push(problem("backup", 0, text));
        }
        if cluster
            .volumes
            .repaired
            .is_some_and(|it| self.at.now < it + DAY)
        {
            let text = "its volumes' repository was damaged, so a new one has taken its place, and older restore points may be unreadable: check the backups' storage";
            problems.push(problem("backup", 0, text));
        }
        if cluster
            .backups
            .iter()
            .any(|it| self.at.policy.lacks_key(it))
        {
            problems.push(problem(
                "backup",
                0,
                "`backups.key` lacks the key of a backup: add the earlier key to that file",
            ));
        }
        // A failure of a chore that is no longer needed is history.
        for (_, chore) in schedule::chores(cluster, &self.at) {
            if let Some(attempt) = cluster.attempts.get(&chore)
                && let Some(failure) = attempt.failure.as_ref().filter(|it| !it.is_tenants())
                && (!failure.is_interruption() || attempt.failures > LOCKED_ATTEMPTS)
            {
                problems.push(problem(
                    Task::Chore(chore).name(),
                    attempt.failures,
                    &failure.message,
                ));
            }
        }
        problems
    }
}

fn problem(source: &str, failures: u32, message: &str) -> Problem {
    Problem {
        code: None,
        source: source.to_owned(),
        failures,
        message: message.to_owned(),
    }
}
