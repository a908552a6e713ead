//! The bounds on replacing hosts, for one cluster and across the fleet. Pure.

use std::collections::BTreeSet;

use config::roles::Role;

use crate::clock::{DAY, Millis, after};
use crate::failure::{Failure, FailureKind};
use crate::record::{Cluster, Phase, Shape, Slot};
use crate::situation::Situation;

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
    let down = |role| {
        let members = cluster.members(role).take(shape.count(role));
        members
            .filter(|it| health.down.contains_key(&it.name))
            .count()
    };
    // When most workers are down, the cause is more likely the network.
    let is_isolated = slot.role != Role::Worker || down(Role::Worker) <= (shape.workers / 2).max(1);
    !limit.is_zero()
        && is_isolated
        && health.checked >= after(since.max(at.controls.steady_since), limit)
}

/// The circuit breaker: fails if this cluster's latest host went down at about the same time as hosts of several others.
///
/// Another tenant counts once, however many clusters it has, because a tenant can stop its own workers.
pub(crate) fn check_outage<'a>(
    cluster: &Cluster,
    fleet: impl Iterator<Item = &'a Cluster>,
    at: &Situation<'_>,
) -> Result<(), Failure> {
    let failures = |cluster: &Cluster| -> Vec<Millis> {
        let health = cluster.health.iter();
        let times = health.flat_map(|it| it.down.values().chain(&it.unknown_since));
        // Times from before a gap in the clock cannot be told apart.
        let times = times.map(|it| (*it).min(at.now).max(at.controls.steady_since));
        times.filter(|it| *it > at.controls.resumed).collect()
    };
    let (own, config) = (failures(cluster).into_iter().max(), &at.config.maintenance);
    let window = after(0, config.replace_after + config.check_every);
    let is_near = |time: &Millis| own.iter().any(|it| it.abs_diff(*time) <= window);
    let (mut size, mut affected) = (1, BTreeSet::new());
    for other in fleet.filter(|it| it.phase == Phase::Running && it.name != cluster.name) {
        size += 1;
        if failures(other).iter().any(is_near) {
            affected.insert((
                &other.tenant,
                (other.tenant == cluster.tenant).then_some(&other.name),
            ));
        }
    }
    if affected.len() + 1 < OUTAGE_CLUSTERS.max(size / 100) {
        return Ok(());
    }
    Err(Failure::new(
        FailureKind::Outage,
        format!(
            "hosts of {} or more clusters failed together, so none is replaced: fix the cause, or run `provisioner fleet resume` to replace them",
            affected.len() + 1
        ),
    ))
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
    fn one_tenant_cannot_open_the_circuit_breaker_for_another() {
        let is_open = |failed: &[(&str, Millis)]| {
            let cluster = |(index, (tenant, minutes)): (usize, &(&str, Millis))| {
                let mut cluster = fixtures::running();
                (cluster.name, cluster.tenant) = (format!("k{index}"), (*tenant).to_owned());
                down(&mut cluster, &["worker-4"], minutes * MINUTE);
                cluster
            };
            let fleet: Vec<Cluster> = failed.iter().enumerate().map(cluster).collect();
            check_outage(&fleet[0], fleet.iter(), &fixtures::at(MONDAY)).is_err()
        };
        assert!(is_open(&[("a", 10), ("b", 6), ("c", 14)]));
        assert!(is_open(&[("a", 10), ("a", 10), ("a", 10)]));
        assert!(!is_open(&[("a", 10), ("b", 10), ("b", 10), ("b", 10)]));
        assert!(!is_open(&[("a", 10), ("b", 10), ("c", 600)]));
    }
}
