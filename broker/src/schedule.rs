//! What is due for a cluster, and when. Pure.

use std::time::Duration;

use config::broker::{BrokerConfig, Operations};

use crate::clock::{Millis, after};
use crate::failure::Failure;
use crate::record::{Chore, Cluster, Drift, Operation, Phase, SlotState, Upgrade};

const LONGEST_BACKOFF: Duration = Duration::from_secs(60 * 60);
/// A platform notices a new cluster within one `Retry-After`, and then binds.
const TIME_TO_BIND: Duration = Duration::from_secs(10);

/// What a worker thread does for one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// The cluster's operation.
    Order,
    /// The binding's operation.
    Binding,
    Chore(Chore),
}

/// Each lane has its own threads, so that slow work of one kind delays no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Orders,
    Bindings,
    Maintenance,
    Checks,
}

impl Task {
    pub(crate) fn lane(self) -> Lane {
        match self {
            Self::Order => Lane::Orders,
            Self::Binding => Lane::Bindings,
            Self::Chore(Chore::Check) => Lane::Checks,
            Self::Chore(_) => Lane::Maintenance,
        }
    }

    /// Its name in logs and metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Order => "order",
            Self::Binding => "binding",
            Self::Chore(Chore::Release) => "release",
            Self::Chore(Chore::Replace) => "replace",
            Self::Chore(Chore::Upgrade) => "upgrade",
            Self::Chore(Chore::Repair) => "repair",
            Self::Chore(Chore::Check) => "check",
            Self::Chore(Chore::Backup) => "backup",
            Self::Chore(Chore::Purge) => "purge",
        }
    }
}

impl Lane {
    pub(crate) const ALL: [Self; 4] = [
        Self::Orders,
        Self::Bindings,
        Self::Maintenance,
        Self::Checks,
    ];

    pub(crate) fn threads(self, config: &Operations) -> usize {
        match self {
            Self::Orders | Self::Bindings => config.orders,
            Self::Maintenance => config.maintenance,
            Self::Checks => config.checks,
        }
    }
}

/// The cluster's next task: the most urgent of those that are due, or else the earliest.
pub(crate) fn next(
    cluster: &Cluster,
    config: &BrokerConfig,
    now: Millis,
) -> Option<(Millis, Task)> {
    if cluster.operation.is_in_progress() {
        return Some((cluster.operation.not_before, Task::Order));
    }
    let chores = chores(cluster, config, now).into_iter();
    let (at, chore) = chores.min_by_key(|(at, chore)| (now.max(*at), *chore))?;
    Some((at, Task::Chore(chore)))
}

/// Every chore that the cluster needs, with its earliest start.
pub(crate) fn chores(
    cluster: &Cluster,
    config: &BrokerConfig,
    now: Millis,
) -> Vec<(Millis, Chore)> {
    let is_running = cluster.phase == Phase::Running;
    let has_surplus = match cluster.phase {
        Phase::Failed => !cluster.slots.is_empty(),
        _ => cluster
            .slots
            .iter()
            .any(|it| it.state == SlotState::Releasing),
    };
    let mut wanted = vec![
        (
            Chore::Release,
            has_surplus.then_some(0).or(cluster.sweep_at),
        ),
        (
            Chore::Purge,
            cluster.purge_at.filter(|_| cluster.sweep_at.is_none()),
        ),
    ];
    if is_running {
        let every = config.backups.every;
        let backup = match (cluster.backups.first(), &cluster.health) {
            (Some(last), _) => after(last.taken, every),
            (None, Some(_)) => 0,
            (None, None) => cluster.check_at,
        };
        let needs_repair = !cluster.is_settled || cluster.drift != Drift::None;
        wanted.extend([
            (Chore::Replace, dead_worker(cluster, config).map(|_| 0)),
            (
                Chore::Upgrade,
                cluster
                    .upgrade
                    .as_ref()
                    .is_some_and(Upgrade::is_active)
                    .then_some(0),
            ),
            (Chore::Repair, needs_repair.then_some(0)),
            (Chore::Check, Some(cluster.check_at)),
            (Chore::Backup, (!every.is_zero()).then_some(backup)),
        ]);
    }
    // A replacement or a rollback that has begun is finished at any time.
    let mut states = cluster.slots.iter().map(|it| it.state);
    let has_departures = states.any(|it| matches!(it, SlotState::Leaving | SlotState::Dead));
    let timed = wanted.into_iter().filter_map(|(chore, at)| {
        let at = at?.max(rested(cluster, chore, config));
        let waits =
            chore == Chore::Repair && cluster.drift == Drift::Destructive && !has_departures;
        Some(match waits {
            true => (
                cluster.window_opens(&config.maintenance, at.max(now)),
                chore,
            ),
            false => (at, chore),
        })
    });
    timed.collect()
}

/// When a new cluster is first checked and backed up. At once, both would slow down its first binding.
pub(crate) fn first_check(config: &BrokerConfig, created: Millis) -> Millis {
    after(created, config.maintenance.check_every.min(TIME_TO_BIND))
}

/// When a chore may follow its last attempt.
fn rested(cluster: &Cluster, chore: Chore, config: &BrokerConfig) -> Millis {
    match cluster.attempts.get(&chore) {
        Some(last) if last.failures > 0 => {
            after(last.finished, backoff(last.failures, &config.operations))
        }
        // Drift that returns at once must not keep a thread busy.
        Some(last) if chore == Chore::Repair && cluster.is_settled => {
            after(last.finished, config.maintenance.check_every)
        }
        _ => 0,
    }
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

/// The worker to replace: one that checks have found down for `replace_after`.
pub(crate) fn dead_worker<'a>(cluster: &'a Cluster, config: &BrokerConfig) -> Option<&'a str> {
    let (health, limit) = (cluster.health.as_ref()?, config.maintenance.replace_after);
    let active = cluster
        .slots
        .iter()
        .filter(|it| it.state == SlotState::Active);
    let down: Vec<(&String, &Millis)> = active
        .filter_map(|it| health.down.get_key_value(&it.name))
        .collect();
    // When most workers are down, the cause is more likely the network, and their volumes are intact.
    if limit.is_zero() || down.len() > (cluster.shape.workers / 2).max(1) {
        return None;
    }
    let (name, since) = down.into_iter().min_by_key(|it| it.1)?;
    (health.checked >= after(*since, limit)).then_some(name)
}

#[cfg(test)]
mod tests {
    use config::broker::Window;

    use super::*;
    use crate::failure::FailureKind;
    use crate::fixtures::{self, HOUR, MINUTE, MONDAY, down};
    use crate::record::Attempt;

    fn when(cluster: &Cluster, chore: Chore) -> Option<Millis> {
        let all = chores(cluster, &fixtures::config(), MONDAY);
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
        assert_eq!(next(&cluster, &config, MONDAY), Some(check));
    }

    #[test]
    fn a_failing_repair_does_not_starve_backups() {
        let mut cluster = fixtures::running();
        (cluster.drift, cluster.check_at) = (Drift::Harmless, MONDAY + MINUTE);
        let task = |cluster: &Cluster| next(cluster, &fixtures::config(), MONDAY).unwrap().1;
        assert_eq!(task(&cluster), Task::Chore(Chore::Repair));
        let attempt = Attempt {
            finished: MONDAY,
            failures: 99,
            failure: Some(Failure::new(FailureKind::Step, "")),
        };
        cluster.attempts.insert(Chore::Repair, attempt);
        assert_eq!(task(&cluster), Task::Chore(Chore::Backup));
        assert_eq!(when(&cluster, Chore::Repair), Some(MONDAY + HOUR));
    }

    #[test]
    fn a_worker_is_replaced_after_the_limit_unless_most_are_down() {
        let dead = |workers: &[&str], minutes| {
            let mut cluster = fixtures::running();
            down(&mut cluster, workers, minutes * MINUTE);
            dead_worker(&cluster, &fixtures::config()).map(str::to_owned)
        };
        assert_eq!(dead(&["worker-5"], 9), None);
        assert_eq!(dead(&["worker-5"], 10).as_deref(), Some("worker-5"));
        assert_eq!(dead(&["worker-4", "worker-5"], 60), None);
    }
}
