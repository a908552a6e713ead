//! The bounds on replacing hosts, for one cluster and across the fleet. Pure.

use std::collections::BTreeSet;

use config::roles::Role;

use crate::model::clock::{DAY, Millis, after};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Cluster, Phase, Shape, Slot, Stage};
use crate::model::situation::Situation;

/// Hosts that a cluster may take in a day in place of dead or unfit ones.
pub(crate) const SUBSTITUTIONS_PER_DAY: usize = 3;
/// The circuit breaker opens when hosts of this many clusters fail together, or of 1% of the fleet if that is more.
const OUTAGE_CLUSTERS: usize = 3;

/// Whether checks have found a host down for `replace_after`, and its own cluster gives no reason to wait.
pub(crate) fn is_dead(cluster: &Cluster, shape: &Shape, slot: &Slot, at: &Situation<'_>) -> bool {
    let limit = at.config.maintenance.replace_after;
    let Some((health, since)) = cluster.health.as_ref().zip(cluster.down_since(&slot.name)) else {
        return false;
    };
    !limit.is_zero()
        && (slot.role != Role::Worker || !are_most_workers_down(cluster, shape))
        && health.checked >= after(since.max(at.controls.steady_since), limit)
}

/// If so, the cause is more likely the network. An extra counts only if it works.
pub(crate) fn are_most_workers_down(cluster: &Cluster, shape: &Shape) -> bool {
    let (workers, is_down) = (
        || cluster.members(Role::Worker),
        |it: &&Slot| cluster.down_since(&it.name).is_some(),
    );
    let extras = workers()
        .skip(shape.workers)
        .filter(|it| it.stage == Stage::Joined && !is_down(it));
    workers().take(shape.workers).filter(is_down).count()
        > ((shape.workers + extras.count()) / 2).max(1)
}

/// The circuit breaker. It holds back the replacement of hosts that failed at about the same time as those of other clusters.
pub(crate) struct Breaker<'a> {
    failures: Vec<(&'a Cluster, Millis)>,
    threshold: usize,
    at: Situation<'a>,
}

impl<'a> Breaker<'a> {
    pub(crate) fn new(fleet: impl Iterator<Item = &'a Cluster>, at: Situation<'a>) -> Self {
        let (mut size, mut failures) = (0, Vec::new());
        for cluster in fleet.filter(|it| it.phase == Phase::Running) {
            let times = cluster
                .health
                .iter()
                .flat_map(|it| it.failed.values().chain(&it.unknown_since));
            failures.extend(times.filter_map(|it| Some((cluster, counted(*it, &at)?))));
            size += 1;
        }
        Self {
            failures,
            threshold: OUTAGE_CLUSTERS.max(size / 100),
            at,
        }
    }

    /// The nodes that it holds back. Another tenant counts once, however many clusters it has, since it can stop its own workers.
    pub(crate) fn holds(&self, cluster: &Cluster) -> Vec<String> {
        let config = &self.at.config.maintenance;
        let window = after(0, config.replace_after + config.check_every);
        let is_outage = |own: Millis| {
            let near = self
                .failures
                .iter()
                .filter(|(it, time)| it.name != cluster.name && own.abs_diff(*time) <= window);
            let parties = near.map(|(it, _)| {
                (
                    &it.tenant,
                    (it.tenant == cluster.tenant).then_some(&it.name),
                )
            });
            BTreeSet::from_iter(parties).len() + 1 >= self.threshold
        };
        let failed = cluster.health.iter().flat_map(|it| &it.failed);
        // A master with a data disk is replaced without an API, through which a check would find it failed.
        let masters = cluster
            .slots
            .iter()
            .filter(|it| it.role.is_master() && it.disk.is_some());
        let silent = masters.filter_map(|it| Some((&it.name, cluster.without_api_since()?)));
        failed
            .map(|(node, since)| (node, *since))
            .chain(silent)
            .filter(|it| counted(it.1, &self.at).is_some_and(is_outage))
            .map(|it| it.0.clone())
            .collect()
    }
}

/// The time of a failure that the operator has not acknowledged. Those from before a gap in the clock cannot be told apart.
fn counted(time: Millis, at: &Situation<'_>) -> Option<Millis> {
    Some(time.min(at.now).max(at.controls.steady_since)).filter(|it| *it > at.controls.resumed)
}

/// Fails if the cluster has had its substitutions for the day.
pub(crate) fn check_substitutions(cluster: &Cluster, now: Millis) -> Result<(), Failure> {
    let recent = cluster
        .substitutions
        .iter()
        .filter(|it| it.abs_diff(now) < DAY);
    if recent.count() < SUBSTITUTIONS_PER_DAY {
        return Ok(());
    }
    Err(Failure::new(
        FailureKind::NoCapacity,
        format!(
            "the cluster has taken {SUBSTITUTIONS_PER_DAY} replacement hosts in 24 hours, which is the limit: find out why they fail, then run `provisioner fleet resume {}`",
            cluster.name
        ),
    ))
}

/// How many hosts a tenant may have, quarantined ones included, when its cluster acquires one for this role.
///
/// A running cluster is repaired beyond the quota, but not without end, because its tenant can break its hosts.
pub(crate) fn tenant_hosts(
    cluster: &Cluster,
    shape: &Shape,
    role: Role,
    at: &Situation<'_>,
) -> usize {
    let quota = at.config.quota_of(&cluster.tenant).hosts;
    let slots = cluster
        .slots
        .iter()
        .filter(|slot| slot.role == role)
        .count();
    let is_repair = slots > shape.count(role) || !cluster.operation.is_in_progress();
    match cluster.phase == Phase::Running && is_repair {
        true => quota + SUBSTITUTIONS_PER_DAY,
        false => quota,
    }
}

pub(crate) fn count_substitution(cluster: &mut Cluster, now: Millis) {
    cluster.substitutions.insert(0, now);
    cluster.substitutions.truncate(SUBSTITUTIONS_PER_DAY);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, MINUTE, MONDAY, down};

    #[test]
    fn a_worker_is_dead_after_the_limit_unless_most_are_down() {
        let is_dead = |workers: &[&str], minutes| {
            let mut cluster = fixtures::running();
            down(&mut cluster, workers, minutes * MINUTE);
            is_dead(
                &cluster,
                &cluster.shape,
                &cluster.slots[4],
                &fixtures::at(MONDAY),
            )
        };
        assert!(!is_dead(&["worker-5"], 9));
        assert!(is_dead(&["worker-5"], 10));
        assert!(!is_dead(&["worker-4", "worker-5"], 60));
    }

    #[test]
    fn a_working_spare_counts_towards_the_majority() {
        let mut cluster = fixtures::running();
        cluster.shape.workers = 3;
        down(&mut cluster, &["worker-4", "worker-5"], 0);
        for (name, expected) in [("worker-6", true), ("worker-7", false)] {
            cluster.slots.push(Slot {
                name: name.to_owned(),
                ..cluster.slots[4].clone()
            });
            assert_eq!(are_most_workers_down(&cluster, &cluster.shape), expected);
        }
    }

    #[test]
    fn neither_a_silent_api_nor_a_later_failure_frees_a_host_from_the_circuit_breaker() {
        let mut fleet = ["a", "b", "c"].map(|it| Cluster {
            name: it.to_owned(),
            ..fixtures::running()
        });
        fleet
            .iter_mut()
            .for_each(|it| down(it, &["worker-4"], 60 * MINUTE));
        for workers_down in [
            None,
            Some(vec!["worker-4".to_owned(), "worker-5".to_owned()]),
        ] {
            let report = crate::driver::Report {
                workers_down,
                ..Default::default()
            };
            crate::decisions::health::record(&mut fleet[0], &report, &fixtures::at(MONDAY));
            let breaker = Breaker::new(fleet.iter(), fixtures::at(MONDAY));
            assert!(fleet.iter().all(|it| breaker.holds(it) == ["worker-4"]));
        }
    }

    #[test]
    fn one_tenant_cannot_open_the_circuit_breaker_for_another() {
        let is_open = |failed: &[(&str, Millis)]| {
            let cluster = |(index, (tenant, minutes)): (usize, &(&str, Millis))| {
                let mut cluster = fixtures::running();
                (cluster.name, cluster.tenant) = (format!("k{index}"), (*tenant).to_owned());
                down(&mut cluster, &["worker-4"], minutes * MINUTE);
                cluster
            };
            let fleet: Vec<Cluster> = failed.iter().enumerate().map(cluster).collect();
            !Breaker::new(fleet.iter(), fixtures::at(MONDAY))
                .holds(&fleet[0])
                .is_empty()
        };
        assert!(is_open(&[("a", 10), ("b", 6), ("c", 14)]));
        assert!(is_open(&[("a", 10), ("a", 10), ("a", 10)]));
        assert!(!is_open(&[("a", 10), ("b", 10), ("b", 10), ("b", 10)]));
        assert!(!is_open(&[("a", 10), ("b", 10), ("c", 600)]));
    }
}
