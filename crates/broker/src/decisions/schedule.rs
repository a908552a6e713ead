//! What is due for a cluster, and when. Pure.

use std::time::Duration;

use config::broker::{BrokerConfig, Operations};

use crate::decisions::gate;
use crate::decisions::slots;
use crate::model::clock::{Millis, after, plausible};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{
    Chore, Cluster, Drift, Operation, OperationKind, Phase, Shape, SlotState, Subject, Upgrade,
};
use crate::model::situation::Situation;

/// Certificates that expire this soon are renewed even if a rollout has yet to reach the cluster.
const URGENT_CERTIFICATE_DAYS: i64 = 21;
const LONGEST_BACKOFF: Duration = Duration::from_secs(60 * 60);
/// A platform notices a new cluster within one `Retry-After`, and then binds.
const TIME_TO_BIND: Duration = Duration::from_secs(10);
/// How soon a cluster whose backup has no volumes is backed up again, once it has some.
const FIRST_VOLUME_BACKUP: Duration = Duration::from_secs(10 * 60);
/// One attempt at a bind or an unbind. The cluster's other bindings wait for it.
const BINDING_TIMEOUT: Duration = Duration::from_secs(120);

/// What a worker thread does for one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// The cluster's operation.
    Order,
    /// The cluster's update, if it concerns only volumes.
    Volumes,
    /// The binding's operation.
    Binding,
    Chore(Chore),
}

/// Each lane has its own capacity, so that slow work of one kind delays no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Orders,
    Bindings,
    Maintenance,
    Checks,
    /// Its tasks run beside a cluster's others.
    Backups,
}

impl Task {
    pub(crate) fn lane(self) -> Lane {
        match self {
            Self::Order => Lane::Orders,
            Self::Binding => Lane::Bindings,
            Self::Chore(Chore::Check) => Lane::Checks,
            Self::Volumes | Self::Chore(Chore::Backup | Chore::VolumeBackup) => Lane::Backups,
            Self::Chore(_) => Lane::Maintenance,
        }
    }

    /// Its name in logs and metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Order => "order",
            Self::Volumes => "volumes",
            Self::Binding => "binding",
            Self::Chore(Chore::Release) => "release",
            Self::Chore(Chore::Replace) => "replace",
            Self::Chore(Chore::Upgrade) => "upgrade",
            Self::Chore(Chore::Reconfigure) => "reconfigure",
            Self::Chore(Chore::Maintain) => "maintain",
            Self::Chore(Chore::Repair) => "repair",
            Self::Chore(Chore::Check) => "check",
            Self::Chore(Chore::Backup) => "backup",
            Self::Chore(Chore::VolumeBackup) => "volume-backup",
            Self::Chore(Chore::Purge) => "purge",
        }
    }
}

impl Lane {
    pub(crate) const ALL: [Self; 5] = [
        Self::Orders,
        Self::Bindings,
        Self::Maintenance,
        Self::Checks,
        Self::Backups,
    ];

    /// How long a task may run. A volume's first backup copies all its data, and cannot resume.
    pub(crate) fn timeout(self, config: &Operations) -> Duration {
        match self {
            Self::Backups => config.timeout.max(Duration::from_secs(86_400)),
            Self::Bindings => config.timeout.min(BINDING_TIMEOUT),
            _ => config.timeout,
        }
    }
}

/// The cluster's next task outside the backups' lane. A delete waits for the backup that it has cancelled, because it takes one itself.
pub(crate) fn next(
    cluster: &Cluster,
    is_backing_up: bool,
    at: &Situation<'_>,
) -> Option<(Millis, Task)> {
    if cluster.operation.is_doing(OperationKind::Delete) && is_backing_up {
        return None;
    }
    if cluster.operation.is_in_progress() && cluster.volume_request().is_none() {
        return Some((next_attempt(&cluster.operation, at), Task::Order));
    }
    most_urgent(cluster, at, |it| !it.is_backup())
}

/// Its next task in the backups' lane.
pub(crate) fn next_backup(cluster: &Cluster, at: &Situation<'_>) -> Option<(Millis, Task)> {
    let operation = &cluster.operation;
    if cluster.volume_request().is_some() {
        return Some((next_attempt(operation, at), Task::Volumes));
    }
    // The cluster itself is backed up between its changes, and its volumes during them too.
    most_urgent(cluster, at, |chore| match chore {
        Chore::Backup => !operation.is_in_progress(),
        Chore::VolumeBackup => !operation.is_doing(OperationKind::Delete),
        _ => false,
    })
}

/// The most urgent of the chores that are due, or else the earliest.
fn most_urgent(
    cluster: &Cluster,
    at: &Situation<'_>,
    is_wanted: impl Fn(Chore) -> bool,
) -> Option<(Millis, Task)> {
    let chores = chores(cluster, at).into_iter().filter(|it| is_wanted(it.1));
    let allowed = chores.filter(|it| !at.holds(it.1, cluster));
    let (due, chore) = allowed.min_by_key(|(due, chore)| (at.now.max(*due), *chore))?;
    Some((due, Task::Chore(chore)))
}

/// The earliest start of an operation's next attempt.
pub(crate) fn next_attempt(operation: &Operation, at: &Situation<'_>) -> Millis {
    plausible(
        operation.not_before,
        backoff(operation.failures, &at.config.operations),
        at.now,
    )
}

/// Every chore that the cluster needs, with its earliest start.
pub(crate) fn chores(cluster: &Cluster, at: &Situation<'_>) -> Vec<(Millis, Chore)> {
    let (config, now) = (at.config, at.now);
    let has_surplus = match cluster.phase {
        Phase::Failed => !cluster.slots.is_empty(),
        _ => cluster
            .slots
            .iter()
            .any(|it| it.state == SlotState::Releasing),
    };
    let sweep_at = cluster
        .sweep_at
        .map(|it| plausible(it, config.provider.timeout, now));
    let kept = (0..cluster.kept_hosts.len()).map(|it| gate::release_at(cluster, it, at));
    let mut wanted = vec![
        (
            Chore::Release,
            kept.chain(sweep_at).chain(has_surplus.then_some(0)).min(),
        ),
        (
            Chore::Purge,
            gate::purge_at(cluster, at).filter(|_| sweep_at.is_none()),
        ),
    ];
    if cluster.phase == Phase::Running {
        let every = config.backups.every;
        let check = plausible(cluster.check_at, config.maintenance.check_every, now);
        let usable = cluster
            .backups
            .first()
            .filter(|it| !at.policy.lacks_key(it));
        let (volumes, volumes_every) = (&cluster.volumes, config.backups.volumes_every);
        // Restore points need a backup with their password.
        let has_points = volumes.exist
            && usable.is_some_and(|it| it.has_volumes)
            && !every.is_zero()
            && !volumes_every.is_zero();
        let point = plausible(after(volumes.last_run, volumes_every), volumes_every, now);
        let backup = match (usable, &cluster.health) {
            (Some(last), _) => {
                let lacks_volumes = volumes.exist && !last.has_volumes;
                let every = if lacks_volumes {
                    every.min(FIRST_VOLUME_BACKUP)
                } else {
                    every
                };
                plausible(after(last.taken, every), every, now)
            }
            (_, Some(_)) => 0,
            (_, None) => check,
        };
        let rollout = |subject| {
            cluster
                .part(subject)
                .is_some_and(Upgrade::is_active)
                .then_some(0)
        };
        wanted.extend([
            (
                Chore::Replace,
                cluster
                    .health
                    .iter()
                    .any(|it| it.needs_replacement)
                    .then_some(0),
            ),
            (Chore::Upgrade, rollout(Subject::Release)),
            (Chore::Reconfigure, rollout(Subject::Settings)),
            (Chore::Maintain, rollout(Subject::Hosts)),
            (Chore::Repair, needs_repair(cluster, at).then_some(0)),
            (Chore::Check, Some(check)),
            (Chore::Backup, (!every.is_zero()).then_some(backup)),
            (Chore::VolumeBackup, has_points.then_some(point)),
        ]);
    }
    let timed = wanted.into_iter().filter_map(|(chore, due)| {
        let due = due?.max(rested(cluster, chore, at));
        let waits = chore == Chore::Repair
            && cluster.drift == Drift::Destructive
            && !is_urgent(cluster, &cluster.shape);
        Some(match waits {
            true => (
                cluster.window_opens(&config.maintenance, due.max(now)),
                chore,
            ),
            false => (due, chore),
        })
    });
    timed.collect()
}

/// Whether a replacement or a rollback has begun. It is finished outside the maintenance window too.
pub(crate) fn is_urgent(cluster: &Cluster, shape: &Shape) -> bool {
    cluster.is_rolling_back || !slots::is_complete(cluster, shape)
}

fn needs_repair(cluster: &Cluster, at: &Situation<'_>) -> bool {
    // A new binary finds drift in every cluster at once. That is left to its rollout, unless the cluster is in trouble.
    let may_repair = || {
        let days = cluster.health.as_ref().and_then(|it| it.certificate_days);
        days.is_some_and(|it| it <= URGENT_CERTIFICATE_DAYS)
            || cluster
                .settings
                .iter()
                .any(|it| it.build == at.policy.settings.build || !cluster.is_healthy())
    };
    !cluster.is_settled || (cluster.drift != Drift::None && may_repair())
}

/// When a new cluster is first checked and backed up. At once, both would slow down its first binding.
pub(crate) fn first_check(config: &BrokerConfig, created: Millis) -> Millis {
    after(created, config.maintenance.check_every.min(TIME_TO_BIND))
}

/// When a chore may follow its last attempt.
fn rested(cluster: &Cluster, chore: Chore, at: &Situation<'_>) -> Millis {
    let Some(last) = cluster.attempts.get(&chore) else {
        return 0;
    };
    let delay = match &last.failure {
        Some(failure) if failure.kind == FailureKind::Outage => at.config.maintenance.check_every,
        Some(_) => backoff(last.failures, &at.config.operations),
        // Drift that returns at once must not keep a thread busy.
        None if chore == Chore::Repair && cluster.is_settled => at.config.maintenance.check_every,
        None => return 0,
    };
    plausible(after(last.finished, delay), delay, at.now)
}

/// The delay after this many failures in a row.
pub(crate) fn backoff(failures: u32, config: &Operations) -> Duration {
    let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
    config
        .retry_after
        .saturating_mul(factor)
        .min(LONGEST_BACKOFF)
}

/// The delay before an operation's next attempt; `None` if the one that just failed was its last.
pub(crate) fn retry_in(
    operation: &Operation,
    failure: &Failure,
    config: &Operations,
) -> Option<Duration> {
    let failures = operation.failures + 1;
    (failure.is_transient() && failures < config.attempts).then(|| backoff(failures, config))
}

#[cfg(test)]
mod tests {
    use config::broker::Window;

    use super::*;
    use crate::fixtures::{self, HOUR, MINUTE, MONDAY, down};
    use crate::model::record::Attempt;

    fn when(cluster: &Cluster, chore: Chore) -> Option<Millis> {
        let all = chores(cluster, &fixtures::at(MONDAY));
        all.into_iter()
            .find(|it| it.1 == chore)
            .map(|it| it.0.max(MONDAY))
    }

    #[test]
    fn only_a_destructive_repair_waits_for_the_window() {
        let mut cluster = fixtures::running();
        assert_eq!(when(&cluster, Chore::Repair), None);
        cluster.drift = Drift::Harmless;
        assert_eq!(when(&cluster, Chore::Repair), Some(MONDAY));
        cluster.drift = Drift::Destructive;
        assert_eq!(when(&cluster, Chore::Repair), Some(MONDAY + 122 * HOUR));
        cluster.shape.parameters.maintenance_window = Window::parse("03:00-04:00").ok();
        assert_eq!(when(&cluster, Chore::Repair), Some(MONDAY + 3 * HOUR));
        cluster.slots[4].state = SlotState::Dead;
        assert_eq!(when(&cluster, Chore::Repair), Some(MONDAY));
    }

    #[test]
    fn a_new_cluster_is_left_alone_for_its_first_binding() {
        let (mut cluster, config) = (fixtures::running(), fixtures::config());
        (cluster.health, cluster.check_at) = (None, first_check(&config, MONDAY));
        let check = (MONDAY + 10_000, Task::Chore(Chore::Check));
        assert_eq!(next(&cluster, false, &fixtures::at(MONDAY)), Some(check));
    }

    #[test]
    fn a_failing_repair_backs_off_and_backups_do_not_wait_for_it() {
        let mut cluster = fixtures::running();
        (cluster.drift, cluster.check_at) = (Drift::Harmless, MONDAY + MINUTE);
        let at = fixtures::at(MONDAY);
        assert_eq!(
            next(&cluster, true, &at),
            Some((0, Task::Chore(Chore::Repair)))
        );
        assert_eq!(
            next_backup(&cluster, &at),
            Some((0, Task::Chore(Chore::Backup)))
        );
        let attempt = Attempt {
            finished: MONDAY,
            failures: 99,
            failure: Some(Failure::new(FailureKind::Step, "")),
        };
        cluster.attempts.insert(Chore::Repair, attempt);
        assert_eq!(when(&cluster, Chore::Repair), Some(MONDAY + HOUR));
    }

    #[test]
    fn the_drift_that_a_new_binary_finds_in_a_healthy_cluster_is_left_to_the_rollout() {
        let mut cluster = fixtures::running();
        cluster.drift = Drift::Harmless;
        cluster.settings.as_mut().unwrap().build = "older".to_owned();
        assert_eq!(when(&cluster, Chore::Repair), None);
        down(&mut cluster, &["worker-4"], 0);
        assert_eq!(when(&cluster, Chore::Repair), Some(MONDAY));
        cluster.settings = None;
        assert_eq!(when(&cluster, Chore::Repair), None);
        cluster.health.as_mut().unwrap().certificate_days = Some(20);
        assert_eq!(when(&cluster, Chore::Repair), Some(MONDAY));
    }
}
