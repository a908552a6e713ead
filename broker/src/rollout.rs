//! The next step of a fleet upgrade, and the releases on a cluster's way. Pure.

use config::broker::{Maintenance, Release};

use crate::clock::Millis;
use crate::record::{Cluster, Phase, Rollout, RolloutState, UpgradeState};

/// What a running rollout does next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Wait,
    /// Queue the upgrade of the cluster with this name.
    Admit(String),
    Finish(RolloutState),
}

/// Why a cluster that is behind is not upgraded now.
pub(crate) fn obstacle(
    rollout: &Rollout,
    cluster: &Cluster,
    config: &Maintenance,
    now: Millis,
) -> Option<&'static str> {
    if rollout.skip.contains(&cluster.name) {
        Some("skipped")
    } else if cluster.operation.is_in_progress() || cluster.upgrade.iter().any(|it| it.is_active())
    {
        Some("an operation is in progress")
    } else if !cluster.is_healthy() && !has_failed(cluster) {
        // Its upgrade would fail, and stop the rollout for everybody.
        Some("unhealthy")
    } else if cluster.window_opens(config, now) > now {
        Some("outside its maintenance window")
    } else {
        None
    }
}

/// Whether the cluster still needs the rollout's release.
pub(crate) fn is_behind(rollout: &Rollout, cluster: &Cluster) -> bool {
    let (has, wanted) = (cluster.release.version, rollout.release.version);
    matches!(cluster.phase, Phase::Creating | Phase::Running)
        && (has < wanted || (has == wanted && has_failed(cluster)))
}

fn has_failed(cluster: &Cluster) -> bool {
    cluster
        .upgrade
        .iter()
        .any(|it| matches!(it.state, UpgradeState::Failed(_)))
}

pub(crate) fn next<'a>(
    rollout: &Rollout,
    clusters: impl Iterator<Item = &'a Cluster>,
    config: &Maintenance,
    now: Millis,
) -> Step {
    let (mut active, mut done, mut behind) = (0, 0, Vec::new());
    for cluster in clusters {
        let own = cluster
            .upgrade
            .as_ref()
            .filter(|it| it.rollout == rollout.id);
        match own.map(|it| &it.state) {
            Some(UpgradeState::Failed(error)) => {
                return Step::Finish(RolloutState::Stopped {
                    cluster: cluster.name.clone(),
                    error: error.clone(),
                });
            }
            Some(UpgradeState::Done) => done += 1,
            // An upgrade that an earlier rollout started counts too.
            _ if cluster.phase == Phase::Running
                && cluster.upgrade.iter().any(|it| it.is_active()) =>
            {
                active += 1;
            }
            _ if is_behind(rollout, cluster) && !rollout.skip.contains(&cluster.name) => {
                behind.push(cluster)
            }
            _ => {}
        }
    }
    if active == 0 && behind.is_empty() {
        return Step::Finish(RolloutState::Done);
    }
    if active >= if done == 0 { 1 } else { rollout.parallel } {
        return Step::Wait;
    }
    behind.retain(|it| obstacle(rollout, it, config, now).is_none());
    // A cluster that failed before goes first, then the smallest.
    let first = behind
        .into_iter()
        .min_by_key(|it| (!has_failed(it), it.usage()));
    first.map_or(Step::Wait, |it| Step::Admit(it.name.clone()))
}

/// The releases to apply in turn: the newest of each later minor version, ending with `to`.
pub(crate) fn path(from: &Release, to: &Release, offered: &[Release]) -> Vec<Release> {
    let minors = from.kubernetes.minor + 1..to.kubernetes.minor;
    let newest = |minor| offered.iter().rfind(|it| it.kubernetes.minor == minor);
    let last = (to.version >= from.version).then_some(to);
    minors.filter_map(newest).chain(last).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, HOUR, MONDAY, release};
    use crate::record::Upgrade;

    /// Inside the example's window.
    const SATURDAY: Millis = MONDAY + 123 * HOUR;

    fn step(states: &[Option<UpgradeState>], change: fn(&mut Cluster), now: Millis) -> Step {
        let rollout = Rollout {
            id: "r".to_owned(),
            release: release("1.35.0"),
            parallel: 2,
            skip: Vec::new(),
            started: MONDAY,
            state: RolloutState::Running,
        };
        let cluster = |(index, state): (usize, &Option<UpgradeState>)| {
            let mut cluster = fixtures::running();
            cluster.name = format!("k{index}");
            cluster.upgrade = state.clone().map(|state| Upgrade {
                rollout: rollout.id.clone(),
                release: rollout.release.clone(),
                state,
            });
            change(&mut cluster);
            cluster
        };
        let clusters: Vec<Cluster> = states.iter().enumerate().map(cluster).collect();
        next(
            &rollout,
            clusters.iter(),
            &fixtures::config().maintenance,
            now,
        )
    }

    #[test]
    fn one_cluster_goes_first_and_the_first_failure_stops_the_rest() {
        let (started, done) = (Some(UpgradeState::Started), Some(UpgradeState::Done));
        let failed = Some(UpgradeState::Failed("why".to_owned()));
        let step = |states: &[&Option<UpgradeState>]| {
            step(
                &states.iter().map(|it| (*it).clone()).collect::<Vec<_>>(),
                |_| (),
                SATURDAY,
            )
        };
        assert_eq!(step(&[&None, &None]), Step::Admit("k0".to_owned()));
        assert_eq!(step(&[&started, &None]), Step::Wait);
        assert_eq!(
            step(&[&done, &started, &None]),
            Step::Admit("k2".to_owned())
        );
        assert_eq!(step(&[&done, &started, &started, &None]), Step::Wait);
        assert!(matches!(
            step(&[&done, &None, &failed]),
            Step::Finish(RolloutState::Stopped { .. })
        ));
        assert_eq!(step(&[&done, &done]), Step::Finish(RolloutState::Done));
    }

    #[test]
    fn an_upgrade_of_a_replaced_rollout_is_waited_for() {
        let earlier = |it: &mut Cluster| {
            if let Some(upgrade) = &mut it.upgrade {
                upgrade.rollout = "earlier".to_owned();
                it.release = upgrade.release.clone();
            }
        };
        let states = [Some(UpgradeState::Started), None];
        assert_eq!(step(&states, earlier, SATURDAY), Step::Wait);
        assert_eq!(step(&states[..1], earlier, SATURDAY), Step::Wait);
    }

    #[test]
    fn a_cluster_waits_for_its_window_and_for_its_health() {
        assert_eq!(step(&[None], |_| (), MONDAY), Step::Wait);
        assert_eq!(step(&[None], |it| it.health = None, SATURDAY), Step::Wait);
    }

    #[test]
    fn an_upgrade_passes_through_the_newest_release_of_each_minor_version() {
        let offered = ["1.33.0", "1.33.5", "1.34.0", "1.34.3", "1.35.0", "1.35.1"].map(release);
        assert_eq!(
            path(&offered[0], &offered[5], &offered),
            ["1.34.3", "1.35.1"].map(release)
        );
        assert_eq!(
            path(&offered[5], &offered[5], &offered),
            [release("1.35.1")]
        );
        assert_eq!(path(&offered[5], &offered[4], &offered), []);
    }
}
