//! One attempt at work that the broker starts by itself.

use super::session::Session;
use super::{
    attempt, backup, converge, disks, hosts, order, patches, replace, rollout, superseded,
};
use crate::model::clock::Millis;
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Attempt, Chore, Cluster, Drift, Phase, Subject, Upgrade};

pub(super) fn run(session: &Session<'_>, chore: Chore) -> Result<(), Failure> {
    let result = attempt(session.job, || match chore {
        Chore::Release if session.cluster().phase == Phase::Failed => order::clean_up(session),
        Chore::Release => hosts::release(session),
        Chore::Replace => replace::run(session),
        Chore::Upgrade => rollout::run(session, chore, Subject::Release),
        Chore::Reconfigure => rollout::run(session, chore, Subject::Settings),
        Chore::Maintain
            if !session
                .cluster()
                .maintenance
                .is_some_and(|it| it.is_active()) =>
        {
            patches::run_scheduled(session)
        }
        Chore::Maintain => rollout::run(session, chore, Subject::Hosts),
        Chore::Repair => converge::reconcile(session, "Repairing the cluster"),
        Chore::Check => {
            let before = session.cluster().health.unwrap_or_default();
            let report = session.check()?;
            hosts::ask_about_silent(session, &report, &before.unreachable)?;
            disks::serve_claims(session, &report)?;
            disks::review_unowned(session)
        }
        Chore::Backup => {
            backup::take(session, "Taking a backup").and_then(|_| superseded::back_up(session))
        }
        Chore::VolumeBackup => backup::add_point(session, "Backing up the volumes", |it| {
            it.is_only_snapshots = true
        })
        .and_then(|_| superseded::back_up(session)),
        Chore::Purge => backup::purge(session),
    });
    let has_recorded = result.is_ok() && matches!(chore, Chore::Check | Chore::Purge);
    if !has_recorded {
        let now = session.at().now;
        session.update(|it| record(it, chore, result.as_ref().err(), now))?;
    }
    result
}

fn record(cluster: &mut Cluster, chore: Chore, failure: Option<&Failure>, now: Millis) {
    match chore.is_backup() {
        true => cluster.volumes.progress = None,
        false => cluster.progress = None,
    }
    // A rollout's result is in the cluster's part, and that of scheduled updates in its `patches`.
    let is_concluded = |subject| !cluster.part(subject).is_some_and(Upgrade::is_active);
    let failure = match (chore, failure.map(|it| it.kind)) {
        (_, Some(FailureKind::Cancelled)) => return,
        (Chore::Upgrade, _) if is_concluded(Subject::Release) => None,
        (Chore::Reconfigure, _) if is_concluded(Subject::Settings) => None,
        (Chore::Maintain, _) if is_concluded(Subject::Hosts) => None,
        (_, Some(FailureKind::Declined)) => {
            cluster.drift = Drift::Destructive;
            None
        }
        _ => failure,
    };
    // A backup does not contact a dead worker, and the replacement has just moved its volumes to one that works.
    let volumes = &mut cluster.volumes;
    let has_failed_volume = volumes.backups.iter().any(|it| it.failure.is_some());
    if chore == Chore::Replace && failure.is_none() && has_failed_volume {
        volumes.last_run = 0;
    }
    let before = cluster.attempts.get(&chore).map_or(0, |it| it.failures);
    let attempt = Attempt {
        finished: now,
        failures: failure.map_or(0, |_| before + 1),
        failure: failure.cloned(),
    };
    cluster.attempts.insert(chore, attempt);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, MONDAY};
    use crate::model::record::VolumeBackup;

    #[test]
    fn a_failed_backup_of_a_volume_is_repeated_as_soon_as_its_worker_is_replaced() {
        for (chore, has_failed, is_due) in [
            (Chore::Replace, true, true),
            (Chore::Replace, false, false),
            (Chore::Repair, true, false),
        ] {
            let mut cluster = fixtures::running();
            cluster.volumes.last_run = MONDAY;
            cluster.volumes.backups = vec![VolumeBackup {
                failure: has_failed.then(Default::default),
                ..VolumeBackup::default()
            }];
            record(&mut cluster, chore, None, MONDAY);
            assert_eq!(cluster.volumes.last_run == 0, is_due, "{chore:?}");
        }
    }
}
