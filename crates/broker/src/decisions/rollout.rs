//! The next step of a rollout, its verdict on a cluster, and the releases on a cluster's way. Pure.

use config::broker::Release;

use crate::model::clock::{DAY, Millis, after, plausible};
use crate::model::failure::{Failure, FailureKind};
use crate::model::obstacle::Obstacle;
use crate::model::record::{
    Chore, Cluster, Phase, Rollout, RolloutState, Settings, Subject, Upgrade, UpgradeState,
};
use crate::model::situation::Situation;

/// Settings are tried again on a blocked cluster after this many check intervals.
const RETRY_CHECKS: u32 = 12;

/// What a running rollout does next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Wait,
    /// Record that a cluster has passed its check.
    Prove,
    /// Queue the cluster with this name.
    Admit(String),
    Finish(RolloutState),
}

/// A rollout of what the broker's files say, in place of `last`.
pub(crate) fn new(
    subject: Subject,
    id: String,
    last: Option<&Rollout>,
    at: &Situation<'_>,
) -> Rollout {
    Rollout {
        id,
        release: at
            .policy
            .releases
            .last()
            .expect("a plans file has a release")
            .clone(),
        settings: (subject == Subject::Settings).then(|| at.policy.settings.clone()),
        fallback: last.and_then(last_good).cloned(),
        continues: (subject == Subject::Hosts).then(|| unfinished_runs(last, at.now)),
        is_proven: false,
        parallel: 1,
        skip: Vec::new(),
        started: at.now,
        state: RolloutState::Running,
    }
}

/// A repeated maintenance does not drain the clusters again that its last attempts have patched, unless those are old.
fn unfinished_runs(last: Option<&Rollout>, now: Millis) -> Vec<String> {
    let last = last.filter(|it| {
        matches!(
            it.state,
            RolloutState::Running | RolloutState::Stopped { .. }
        ) && now < it.started + 7 * DAY
    });
    last.into_iter()
        .flat_map(|it| it.continues.iter().flatten().chain([&it.id]))
        .cloned()
        .collect()
}

/// The settings of a new cluster: the plans file's once they have passed a check, and until then the last ones that did.
pub(crate) fn settings_for_new<'a>(
    last: Option<&Rollout>,
    current: &Settings,
    mut fleet: impl Iterator<Item = &'a Cluster>,
) -> Settings {
    // In an empty fleet, new settings have nothing to wait for, even before their rollout has noticed that.
    let is_in_use = fleet.any(|it| it.is_installed);
    let last = last
        .filter(|it| is_in_use || !matches!(it.state, RolloutState::Running | RolloutState::Done));
    Settings {
        build: current.build.clone(),
        shared: last.and_then(last_good).unwrap_or(current).shared.clone(),
    }
}

fn last_good(rollout: &Rollout) -> Option<&Settings> {
    match (&rollout.state, rollout.is_proven) {
        (RolloutState::Done, _) | (RolloutState::Running, true) => rollout.settings.as_ref(),
        _ => rollout.fallback.as_ref(),
    }
}

/// The cluster's state in this very rollout.
pub(crate) fn state_in<'a>(rollout: &Rollout, cluster: &'a Cluster) -> Option<&'a UpgradeState> {
    let part = cluster.part(rollout.subject());
    part.filter(|it| it.rollout == rollout.id)
        .map(|it| &it.state)
}

/// Whether the cluster is being changed, by this rollout or by one that it has replaced.
pub(crate) fn is_active(subject: Subject, cluster: &Cluster) -> bool {
    cluster.phase == Phase::Running && cluster.part(subject).is_some_and(Upgrade::is_active)
}

/// Whether the change waits for the cluster's maintenance window. Settings do only if they have proved disruptive.
pub(crate) fn needs_window(rollout: &Rollout, cluster: &Cluster) -> bool {
    rollout.subject() != Subject::Settings
        || state_in(rollout, cluster) == Some(&UpgradeState::Deferred)
}

/// Why a cluster that is behind is not changed now.
pub(crate) fn obstacle(
    rollout: &Rollout,
    cluster: &Cluster,
    at: &Situation<'_>,
) -> Option<Obstacle> {
    let is_upgrade = rollout.subject() != Subject::Settings;
    let rest = RETRY_CHECKS * at.config.maintenance.check_every;
    let chore = if is_upgrade {
        Chore::Upgrade
    } else {
        Chore::Reconfigure
    };
    if rollout.skip.contains(&cluster.name) {
        Some(Obstacle::Skipped)
    } else if at.holds(chore, cluster) {
        Some(Obstacle::Paused)
    } else if cluster.operation.is_in_progress()
        || Subject::ALL.iter().any(|it| is_active(*it, cluster))
    {
        Some(Obstacle::Busy)
    } else if let Some(UpgradeState::Blocked { at: tried, .. }) = state_in(rollout, cluster)
        && plausible(after(*tried, rest), rest, at.now) > at.now
    {
        Some(Obstacle::Blocked)
    } else if is_upgrade && !cluster.is_healthy() && !has_failed(rollout, cluster) {
        // Its upgrade would fail, and stop the rollout for everybody. New settings may be the cure.
        Some(Obstacle::Unhealthy)
    } else if needs_window(rollout, cluster) && !at.is_window_open(cluster) {
        Some(Obstacle::Window)
    } else {
        None
    }
}

/// Whether the cluster still needs the rollout's change.
pub(crate) fn is_behind(rollout: &Rollout, cluster: &Cluster) -> bool {
    matches!(cluster.phase, Phase::Creating | Phase::Running)
        && match rollout.subject() {
            Subject::Release => lacks(cluster, &rollout.release),
            Subject::Settings => cluster.settings != rollout.settings,
            Subject::Hosts => awaits_maintenance(rollout, cluster),
        }
}

fn awaits_maintenance(rollout: &Rollout, cluster: &Cluster) -> bool {
    let mut runs = rollout.continues.iter().flatten().chain([&rollout.id]);
    match cluster
        .maintenance
        .as_ref()
        .filter(|part| runs.any(|it| *it == part.rollout))
    {
        Some(part) => part.state != UpgradeState::Done,
        // Otherwise it was created afterwards.
        None => rollout.state != RolloutState::Done || rollout.skip.contains(&cluster.name),
    }
}

/// Whether a cluster has an older release, or its upgrade to this one is unfinished.
pub(crate) fn lacks(cluster: &Cluster, release: &Release) -> bool {
    let (has, wanted) = (cluster.release.version, release.version);
    let is_unfinished = |it: &Upgrade| {
        matches!(
            it.state,
            UpgradeState::Failed(_) | UpgradeState::Blocked { .. } | UpgradeState::Withdrawn
        )
    };
    has < wanted || (has == wanted && cluster.upgrade.iter().any(is_unfinished))
}

fn has_failed(rollout: &Rollout, cluster: &Cluster) -> bool {
    cluster
        .part(rollout.subject())
        .is_some_and(|it| matches!(it.state, UpgradeState::Failed(_)))
}

pub(crate) fn next<'a>(
    rollout: &Rollout,
    clusters: impl Iterator<Item = &'a Cluster>,
    at: &Situation<'_>,
) -> Step {
    let (mut active, mut is_proven, mut behind) = (0, false, Vec::new());
    for cluster in clusters {
        match state_in(rollout, cluster) {
            Some(UpgradeState::Failed(error)) => {
                return Step::Finish(RolloutState::Stopped {
                    cluster: cluster.name.clone(),
                    error: error.clone(),
                });
            }
            Some(UpgradeState::Done) => is_proven = true,
            Some(UpgradeState::Blocked { .. }) if rollout.subject() != Subject::Settings => {}
            _ if is_active(rollout.subject(), cluster) => active += 1,
            _ if is_behind(rollout, cluster) && !rollout.skip.contains(&cluster.name) => {
                behind.push(cluster)
            }
            _ => {}
        }
    }
    if active == 0 && behind.is_empty() {
        return Step::Finish(RolloutState::Done);
    }
    if is_proven && !rollout.is_proven {
        return Step::Prove;
    }
    if active
        >= if rollout.is_proven {
            rollout.parallel
        } else {
            1
        }
    {
        return Step::Wait;
    }
    behind.retain(|it| obstacle(rollout, it, at).is_none());
    // A cluster that failed before goes first, then one whose check can prove something, then one that expects maintenance.
    let first = behind.into_iter().min_by_key(|it| {
        (
            !has_failed(rollout, it),
            !it.is_healthy(),
            !at.is_window_open(it),
            it.usage(),
        )
    });
    first.map_or(Step::Wait, |it| Step::Admit(it.name.clone()))
}

pub(crate) fn admit(rollout: &Rollout, cluster: &mut Cluster) {
    let known_problems = cluster
        .health
        .iter()
        .flat_map(|it| it.problems.clone())
        .collect();
    *cluster.part_mut(rollout.subject()) = Some(Upgrade {
        rollout: rollout.id.clone(),
        release: rollout.release.clone(),
        settings: rollout.settings.clone(),
        known_problems,
        is_proven: rollout.is_proven,
        state: UpgradeState::Queued,
    });
}

/// The result of a cluster's part, from the change's own `failure` and the `problems` that checks found afterwards.
///
/// Only a failure of the platform stops the rollout: not the tenant's objects, and not a fault that the cluster had before.
pub(crate) fn verdict(
    cluster: &Cluster,
    part: &Upgrade,
    failure: Option<&Failure>,
    problems: &[String],
    now: Millis,
) -> UpgradeState {
    let was_unhealthy = part.settings.is_some() && !part.known_problems.is_empty();
    let is_worse = problems
        .iter()
        .any(|it| !was_unhealthy || !part.known_problems.contains(it));
    let unhealthy = || format!("unhealthy afterwards: {}", problems.join("; "));
    let blocked = |reason| UpgradeState::Blocked { reason, at: now };
    match failure {
        Some(it)
            if !was_unhealthy
                && !it.is_tenants()
                && !matches!(it.kind, FailureKind::Declined | FailureKind::Locked) =>
        {
            UpgradeState::Failed(it.message.clone())
        }
        _ if is_worse && !(was_unhealthy && part.is_proven) => UpgradeState::Failed(unhealthy()),
        Some(it) if it.kind == FailureKind::Declined => UpgradeState::Deferred,
        Some(it) => blocked(it.message.clone()),
        None if problems.is_empty() || (part.is_proven && !is_worse) => UpgradeState::Done,
        // Without recorded settings it cannot be rolled back, so no second cluster may follow on trial.
        None if cluster.settings.is_none() && !part.is_proven => UpgradeState::Failed(unhealthy()),
        None => blocked(unhealthy()),
    }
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

    /// Inside the example's window.
    const SATURDAY: Millis = MONDAY + 123 * HOUR;

    fn step(states: &[Option<UpgradeState>], change: fn(&mut Cluster), now: Millis) -> Step {
        let rollout = Rollout {
            parallel: 2,
            is_proven: states.contains(&Some(UpgradeState::Done)),
            ..fixtures::rollout()
        };
        let cluster = |(index, state): (usize, &Option<UpgradeState>)| {
            let mut cluster = fixtures::running();
            cluster.name = format!("k{index}");
            if let Some(state) = state {
                admit(&rollout, &mut cluster);
                cluster.upgrade.as_mut().unwrap().state = state.clone();
            }
            change(&mut cluster);
            cluster
        };
        let clusters: Vec<Cluster> = states.iter().enumerate().map(cluster).collect();
        next(&rollout, clusters.iter(), &fixtures::at(now))
    }

    #[test]
    fn an_empty_fleet_gets_new_settings_at_once_unless_their_rollout_has_failed() {
        let settings = |name: &str| Settings {
            build: String::new(),
            shared: [(name.to_owned(), true.into())].into_iter().collect(),
        };
        let stopped = RolloutState::Stopped {
            cluster: String::new(),
            error: String::new(),
        };
        for (state, if_empty, if_in_use) in [
            (RolloutState::Running, "current", "fallback"),
            (RolloutState::Done, "current", "last"),
            (RolloutState::Cancelled, "fallback", "fallback"),
            (stopped, "fallback", "fallback"),
        ] {
            let last = Rollout {
                state,
                settings: Some(settings("last")),
                fallback: Some(settings("fallback")),
                ..fixtures::rollout()
            };
            for (installed, expected) in [
                (None, if_empty),
                (Some(false), if_empty),
                (Some(true), if_in_use),
            ] {
                let fleet = installed.map(|is_installed| Cluster {
                    is_installed,
                    ..fixtures::running()
                });
                let chosen = settings_for_new(Some(&last), &settings("current"), fleet.iter());
                assert_eq!(chosen, settings(expected), "{:?} {installed:?}", last.state);
            }
        }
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
    fn an_old_fault_stops_new_settings_only_if_they_are_unproven_and_cannot_be_rolled_back() {
        let mut cluster = fixtures::running();
        fixtures::down(&mut cluster, &["worker-4"], 0);
        let rollout = new(
            Subject::Settings,
            "r".to_owned(),
            None,
            &fixtures::at(MONDAY),
        );
        let judge = |cluster: &mut Cluster, is_proven| {
            admit(
                &Rollout {
                    is_proven,
                    ..rollout.clone()
                },
                cluster,
            );
            let part = cluster.reconfiguration.as_ref().unwrap();
            verdict(cluster, part, None, &part.known_problems, MONDAY)
        };
        assert!(matches!(
            judge(&mut cluster, false),
            UpgradeState::Blocked { .. }
        ));
        cluster.settings = None;
        assert!(matches!(
            judge(&mut cluster, false),
            UpgradeState::Failed(_)
        ));
        assert_eq!(judge(&mut cluster, true), UpgradeState::Done);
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
