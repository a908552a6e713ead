//! What is due for a cluster, and when. Pure.

mod turns;

use std::time::Duration;

use config::broker::{BrokerConfig, Operations};
use serde::{Deserialize, Serialize};

pub(crate) use self::turns::{NextTry, RunningTasks, awaited, is_interrupted, next_try};
use crate::decisions::{gate, patches, slots};
use crate::model::clock::{Millis, after, plausible};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{
    Chore, Cluster, Drift, Operation, OperationKind, Phase, Shape, SlotState, Subject, Upgrade,
};
use crate::model::situation::Situation;

const LONGEST_BACKOFF: Duration = Duration::from_secs(60 * 60);
/// A platform notices a new cluster within one `Retry-After`, and then binds.
const TIME_TO_BIND: Duration = Duration::from_secs(10);
/// How soon a cluster whose backup has no volumes is backed up again, once it has some.
const FIRST_VOLUME_BACKUP: Duration = Duration::from_secs(10 * 60);
/// How soon a restore point may follow the last one once the claims have changed. A tenant can change them all the time.
const POINT_AFTER_NEW_CLAIM: Duration = Duration::from_secs(5 * 60);
/// One attempt at a bind or an unbind. The cluster's other bindings wait for it.
const BINDING_TIMEOUT: Duration = Duration::from_secs(120);

/// What a worker thread does for one record. Its claim in the store holds it, by its [name](Task::name).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Task {
    /// The cluster's operation.
    Order,
    /// The cluster's update, if it concerns only volumes.
    Volumes,
    /// The binding's operation.
    Binding,
    #[serde(untagged)]
    Chore(Chore),
}

/// Who wants a task. Each lane has a queue for either, so that no request waits behind a chore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Tenant,
    Broker,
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

    pub(crate) fn origin(self) -> Origin {
        match self {
            Self::Chore(_) => Origin::Broker,
            _ => Origin::Tenant,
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

/// The cluster's next task outside the backups' lane. `beside` is its running task in that lane.
pub(crate) fn next(
    cluster: &Cluster,
    beside: Option<Task>,
    at: &Situation<'_>,
) -> Option<(Millis, Task)> {
    if cluster.operation.is_in_progress() && cluster.volume_request().is_none() {
        return turns::may_run_beside(Task::Order, beside, cluster)
            .then(|| (next_attempt(&cluster.operation, at), Task::Order));
    }
    let ahead = turns::is_request_next(cluster, at).then_some(Task::Volumes);
    most_urgent(cluster, at, |it| {
        let may_run_beside = |other| turns::may_run_beside(Task::Chore(it), other, cluster);
        !it.is_backup() && may_run_beside(beside) && may_run_beside(ahead)
    })
}

/// Its next task in the backups' lane. `beside` is its running task outside that lane.
pub(crate) fn next_backup(
    cluster: &Cluster,
    beside: Option<Task>,
    at: &Situation<'_>,
) -> Option<(Millis, Task)> {
    let operation = &cluster.operation;
    if cluster.volume_request().is_some() {
        let has_turn = turns::may_run_beside(Task::Volumes, beside, cluster)
            && turns::chore_ahead(cluster, at).is_none();
        return has_turn.then(|| (next_attempt(operation, at), Task::Volumes));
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
    let mut longest = backoff(operation.failures, &at.config.operations);
    if operation.lock_wait.is_some() {
        longest = longest.max(turns::LONGEST_LOCK_POLL);
    }
    plausible(operation.not_before, longest, at.now)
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
    // A disk without an ID waits for the sweep.
    let mut spent = cluster.disks.spent.iter();
    let has_surplus = has_surplus || spent.any(|it| it.id.is_some() || cluster.sweep_at.is_none());
    let sweep_at = cluster
        .sweep_at
        .map(|it| plausible(it, config.provider.timeout, now));
    let kept = (0..cluster.kept_hosts.len()).filter_map(|it| gate::release_at(cluster, it, at));
    let mut wanted = vec![
        (
            Chore::Release,
            kept.chain(sweep_at).chain(has_surplus.then_some(0)).min(),
        ),
        (
            Chore::Purge,
            gate::purge_at(cluster, at).filter(|_| {
                sweep_at.is_none() && cluster.kept_hosts.is_empty() && !cluster.has_disks()
            }),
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
        // A cluster's restore starts from a backup file.
        let has_points = usable.is_some() && !every.is_zero() && !volumes_every.is_zero();
        let has_other_claims = (volumes.last_run + 1..=now).contains(&volumes.claims_changed);
        let interval = match has_other_claims {
            true => volumes_every.min(POINT_AFTER_NEW_CLAIM),
            false => volumes_every,
        };
        let point = plausible(after(volumes.last_run, interval), interval, now);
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
            (
                Chore::Maintain,
                rollout(Subject::Hosts).or_else(|| patches::due(cluster, &config.maintenance, now)),
            ),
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
        cluster.has_expiring_certificate()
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
    use config::broker::WindowChoice;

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
        cluster.shape.parameters.maintenance_window = WindowChoice::parse("03:00-04:00").ok();
        assert_eq!(when(&cluster, Chore::Repair), Some(MONDAY + 3 * HOUR));
        cluster.slots[4].state = SlotState::Dead;
        assert_eq!(when(&cluster, Chore::Repair), Some(MONDAY));
    }

    #[test]
    fn a_cluster_without_volumes_gets_restore_points_and_a_new_claim_gets_one_early() {
        let mut cluster = fixtures::running();
        assert_eq!(when(&cluster, Chore::VolumeBackup), None);
        cluster.backups.push(crate::model::record::Backup {
            file: String::new(),
            taken: MONDAY - HOUR,
            release: cluster.release.clone(),
            bytes: 0,
            keys: Vec::new(),
            has_volumes: false,
            is_expired: false,
        });
        let mut due = |last_run, claims: &[&str]| {
            cluster.volumes.last_run = last_run;
            let claims = claims.iter().map(ToString::to_string).collect();
            crate::decisions::volumes::note_claims(&mut cluster, &claims, MONDAY);
            when(&cluster, Chore::VolumeBackup).unwrap()
        };
        assert_eq!(due(MONDAY - MINUTE, &[]), MONDAY + 14 * MINUTE);
        assert_eq!(due(MONDAY - MINUTE, &["shop/db"]), MONDAY + 4 * MINUTE);
        assert_eq!(due(MONDAY, &["shop/db"]), MONDAY + 15 * MINUTE);
    }

    #[test]
    fn a_pause_holds_a_repair_back_until_a_certificate_is_about_to_expire() {
        let mut cluster = fixtures::running();
        (cluster.drift, cluster.is_paused, cluster.check_at) =
            (Drift::Harmless, true, MONDAY + MINUTE);
        for (days, chore) in [(22, Chore::Check), (21, Chore::Repair)] {
            cluster.health.as_mut().unwrap().certificate_days = Some(days);
            let task = next(&cluster, None, &fixtures::at(MONDAY)).unwrap().1;
            assert_eq!(task, Task::Chore(chore));
        }
    }

    #[test]
    fn a_new_cluster_is_left_alone_for_its_first_binding() {
        let (mut cluster, config) = (fixtures::running(), fixtures::config());
        (cluster.health, cluster.check_at) = (None, first_check(&config, MONDAY));
        let check = (MONDAY + 10_000, Task::Chore(Chore::Check));
        assert_eq!(next(&cluster, None, &fixtures::at(MONDAY)), Some(check));
    }

    #[test]
    fn a_failing_repair_backs_off_and_backups_do_not_wait_for_it() {
        let mut cluster = fixtures::running();
        (cluster.drift, cluster.check_at) = (Drift::Harmless, MONDAY + MINUTE);
        let at = fixtures::at(MONDAY);
        assert_eq!(
            next(&cluster, Some(Task::Chore(Chore::Backup)), &at),
            Some((0, Task::Chore(Chore::Repair)))
        );
        assert_eq!(
            next_backup(&cluster, Some(Task::Chore(Chore::Repair)), &at),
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
