use std::sync::Arc;

use store::Revision;

use super::*;
use crate::fixtures::{self, HOUR, MONDAY};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Attempt, Drift};

fn report(cluster: &Cluster, rollout: Option<Rollout>, now: Millis) -> Fleet {
    let reporter = Reporter {
        at: fixtures::at(now),
        plans: &fixtures::plans(),
        upgrade: rollout,
        reconfiguration: None,
        maintenance: None,
        store_connected: true,
        infrastructure: crate::model::infrastructure::Infrastructure::default(),
        problems: BTreeMap::new(),
    };
    reporter.fleet(&Snapshot {
        revision: Revision(1),
        clusters: vec![(Arc::new(cluster.clone()), false)],
    })
}

fn sources(cluster: &Cluster, now: Millis) -> Vec<String> {
    let mut cluster = cluster.clone();
    cluster.health.as_mut().unwrap().checked = now;
    let problems = report(&cluster, None, now).clusters.remove(0).problems;
    problems.into_iter().map(|it| it.source).collect()
}

#[test]
fn a_failed_update_needs_attention_for_a_day_and_a_failed_delete_until_it_is_repeated() {
    for (kind, later) in [(OperationKind::Update, 0), (OperationKind::Delete, 1)] {
        let mut cluster = fixtures::running();
        cluster.begin(kind, MONDAY);
        let failure = Failure::new(FailureKind::Step, "why");
        cluster.operation.fail(failure, None, MONDAY);
        assert_eq!(sources(&cluster, MONDAY + HOUR), [verb(kind)]);
        assert_eq!(sources(&cluster, MONDAY + 25 * HOUR).len(), later);
    }
}

#[test]
fn a_failed_chore_needs_attention_only_while_it_is_needed() {
    let mut cluster = fixtures::running();
    let attempt = Attempt {
        finished: MONDAY,
        failures: 2,
        failure: Some(Failure::new(FailureKind::Step, "why")),
    };
    cluster.attempts.insert(Chore::Repair, attempt);
    assert!(sources(&cluster, MONDAY).is_empty());
    cluster.drift = Drift::Harmless;
    assert_eq!(sources(&cluster, MONDAY), ["repair"]);
}

#[test]
fn the_progress_of_a_task_that_no_broker_runs_is_not_shown() {
    let mut cluster = fixtures::running();
    cluster.progress = Some("Taking a backup".to_owned());
    assert_eq!(activity(&cluster, true), cluster.progress);
    assert_eq!(activity(&cluster, false), None);
}

#[test]
fn an_upgrade_is_due_when_the_window_opens() {
    let fleet = report(&fixtures::running(), Some(fixtures::rollout()), MONDAY);
    let (task, at) = (Chore::Upgrade, seconds(MONDAY + 122 * HOUR));
    assert!(fleet.clusters[0].due.contains(&Due { task, at }));
    assert_eq!(fleet.upgrade.unwrap().waiting[0].until, Some(at));
}

#[test]
fn a_cluster_whose_api_stays_down_names_the_restore() {
    let names_restore = |down_for: Millis| {
        let mut cluster = fixtures::running();
        let health = cluster.health.get_or_insert_default();
        (health.checked, health.unknown_since) = (MONDAY, Some(MONDAY - down_for));
        sources(&cluster, MONDAY).contains(&"replace".to_owned())
    };
    assert_eq!([60_000, 600_000].map(names_restore), [false, true]);
}

#[test]
fn a_check_that_is_overdue_or_from_the_future_is_a_problem() {
    for (now, state, problems) in [
        (MONDAY, "healthy", 0),
        (MONDAY + HOUR, "unchecked", 1),
        (MONDAY - HOUR, "unchecked", 1),
    ] {
        let summary = report(&fixtures::running(), None, now).clusters.remove(0);
        assert_eq!((summary.state(), summary.problems.len()), (state, problems));
    }
}
