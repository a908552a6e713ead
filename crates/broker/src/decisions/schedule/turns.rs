//! How the tasks of one cluster take turns. Pure.
//!
//! A cluster has two claims, one for the backups' lane and one for its other tasks. The invariant is that the two tasks that hold
//! them never both lock the hosts, and never both write to the backup repository. A task that would is not due until the other has
//! finished, so it takes no thread and no attempt.
//!
//! When both are due, the tenant's request goes first. A restore may need a dead worker's replacement, however, so after a failed
//! attempt it lets a due replacement pass. A replacement that fails backs off, which gives the turn back to the restore. A rollout
//! that has begun on the cluster also goes first: other tenants' clusters wait for it, and a tenant can make its restore hang.
//!
//! An operator's command has no claim, and a task that has lost its claim may still be running. Only the hosts' locks show those,
//! so an operation tries again at intervals.

use std::time::Duration;

use super::{Task, backoff, chores, next_attempt, retry_in};
use crate::model::clock::{Millis, after};
use crate::model::failure::Failure;
use crate::model::record::{Chore, Cluster, OperationKind, Phase, Subject, Upgrade, VolumeRequest};
use crate::model::situation::Situation;

/// The longest delay between two tries for a lock, unless `operations.retry_after` is longer.
pub(super) const LONGEST_LOCK_POLL: Duration = Duration::from_secs(60);

/// The tasks that hold a cluster's two claims.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunningTasks {
    pub(crate) main: Option<Task>,
    pub(crate) backup: Option<Task>,
}

/// What follows a try of a cluster's operation that has not succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextTry {
    /// It waits this long for a lock. The try was no attempt.
    Wait(Duration),
    /// The attempt has failed, and another follows after this delay.
    Retry(Duration),
    GiveUp,
}

/// Whether `task` may run while `other` holds the cluster's other claim.
pub(super) fn may_run_beside(task: Task, other: Option<Task>, cluster: &Cluster) -> bool {
    other.is_none_or(|other| {
        let both = |uses: fn(Task, &Cluster) -> bool| uses(task, cluster) && uses(other, cluster);
        !both(locks_hosts) && !both(writes_repository)
    })
}

fn locks_hosts(task: Task, cluster: &Cluster) -> bool {
    match task {
        Task::Order => true,
        // A job outlasts its request for a moment.
        Task::Volumes => cluster
            .volume_request()
            .is_none_or(VolumeRequest::locks_hosts),
        Task::Binding | Task::Chore(Chore::Check | Chore::Purge) => false,
        Task::Chore(Chore::Release) => cluster.phase == Phase::Failed,
        Task::Chore(chore) => !chore.is_backup(),
    }
}

fn writes_repository(task: Task, cluster: &Cluster) -> bool {
    match task {
        // It takes the final backup.
        Task::Order => cluster.operation.is_doing(OperationKind::Delete),
        Task::Volumes => true,
        Task::Binding => false,
        Task::Chore(chore) => chore.is_backup(),
    }
}

/// Whether a request for volumes is due, and goes ahead of the chores that cannot run beside it.
pub(super) fn is_request_next(cluster: &Cluster, at: &Situation<'_>) -> bool {
    cluster.volume_request().is_some()
        && next_attempt(&cluster.operation, at) <= at.now
        && chore_ahead(cluster, at).is_none()
}

/// The chore that a request for volumes lets pass.
pub(super) fn chore_ahead(cluster: &Cluster, at: &Situation<'_>) -> Option<Chore> {
    let ahead = rivals(cluster, at).find(|(due, chore)| match chore {
        Chore::Replace => cluster.operation.failures > 0 && *due <= at.now,
        Chore::Upgrade | Chore::Reconfigure => true,
        Chore::Maintain => cluster.part(Subject::Hosts).is_some_and(Upgrade::is_active),
        _ => false,
    });
    ahead.map(|it| it.1)
}

/// The chores that the cluster needs and may run, if its request for volumes locks the hosts.
fn rivals(cluster: &Cluster, at: &Situation<'_>) -> impl Iterator<Item = (Millis, Chore)> {
    let request = cluster.volume_request().filter(|it| it.locks_hosts());
    let all = request.map(|_| chores(cluster, at)).unwrap_or_default();
    all.into_iter().filter(|it| !at.holds(it.1, cluster))
}

/// Whether a restore cancels this running task. A scheduled backup can take a day, and would save the data that is to be replaced.
pub(crate) fn is_interrupted(task: Task, cluster: &Cluster) -> bool {
    matches!(task, Task::Chore(chore) if chore.is_backup())
        && matches!(
            cluster.volume_request(),
            Some(VolumeRequest::Restore { .. })
        )
}

/// The chore that the operation in progress is queued behind. A health check gives way or is brief, so it is not named.
pub(crate) fn awaited(
    cluster: &Cluster,
    running: RunningTasks,
    at: &Situation<'_>,
) -> Option<Chore> {
    let (task, own, other) = match cluster.volume_request() {
        _ if !cluster.operation.is_in_progress() => return None,
        Some(_) => (Task::Volumes, running.backup, running.main),
        None => (Task::Order, running.main, running.backup),
    };
    let blocking = own.or(other.filter(|_| !may_run_beside(task, other, cluster)));
    match blocking {
        Some(Task::Chore(chore)) => (chore != Chore::Check).then_some(chore),
        Some(_) => None,
        None => chore_ahead(cluster, at),
    }
}

/// Decides on the cluster's operation, which has [noted](crate::model::record::Operation::note_lock) the failure's lock.
pub(crate) fn next_try(cluster: &Cluster, failure: &Failure, at: &Situation<'_>) -> NextTry {
    let (operation, config) = (&cluster.operation, &at.config.operations);
    let retry = NextTry::Retry(backoff(operation.failures + 1, config));
    // A task's locks last no longer than its timeout, and a tenant can lock its own hosts for ever.
    let holds_up_rollout = Subject::ALL
        .iter()
        .any(|it| cluster.part(*it).is_some_and(Upgrade::is_active));
    let lock_wait = operation.lock_wait.as_ref().filter(|_| !holds_up_rollout);
    let is_replacement_due =
        || rivals(cluster, at).any(|it| it.1 == Chore::Replace && it.0 <= at.now);
    match lock_wait.filter(|it| at.now < after(it.since, config.timeout)) {
        _ if operation.cancelled_by.is_some() => NextTry::GiveUp,
        Some(wait) => {
            // Each try connects to every host, so a long wait has fewer of them.
            let waited = Duration::from_millis(at.now.saturating_sub(wait.since));
            NextTry::Wait((waited / 4).min(LONGEST_LOCK_POLL).max(backoff(0, config)))
        }
        // The cluster is half destroyed: there is no way back.
        None if cluster.phase == Phase::Deleting => retry,
        // The operator's delete may have arrived during the last attempt of the tenant's.
        None if operation.skip_backup.is_some() => retry,
        // Even a rejection may be for lack of the room that the new host brings.
        None if operation.failures == 0 && is_replacement_due() => retry,
        None => retry_in(operation, failure, config).map_or(NextTry::GiveUp, NextTry::Retry),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{next, next_backup};
    use super::*;
    use crate::decisions::rollout;
    use crate::fixtures::{self, HOUR, MINUTE, MONDAY};
    use crate::model::failure::{FailureKind, LockHolder};
    use crate::model::record::{Attempt, Drift};

    const REPAIR: Task = Task::Chore(Chore::Repair);
    const REPLACE: Task = Task::Chore(Chore::Replace);
    const CHECK: Task = Task::Chore(Chore::Check);
    const BACKUP: Task = Task::Chore(Chore::VolumeBackup);

    fn requesting(request: VolumeRequest) -> Cluster {
        let mut cluster = fixtures::running();
        cluster.begin(OperationKind::Update, MONDAY);
        (cluster.volumes.request, cluster.drift) = (Some(request), Drift::Harmless);
        cluster
    }

    fn restoring() -> Cluster {
        requesting(VolumeRequest::Restore {
            claims: Vec::new(),
            time: None,
            point: None,
            is_partial: false,
            is_without_undo: false,
        })
    }

    /// The tasks that are due under each claim, if `running` holds the other one.
    fn due(cluster: &Cluster, running: Option<Task>, now: Millis) -> [Option<Task>; 2] {
        let at = fixtures::at(now);
        [next, next_backup].map(|next| {
            next(cluster, running, &at)
                .filter(|it| it.0 <= now)
                .map(|it| it.1)
        })
    }

    #[test]
    fn a_claim_holds_the_name_of_its_task_as_in_earlier_releases() {
        for task in [Task::Order, Task::Volumes, Task::Binding, REPAIR, BACKUP] {
            let name = serde_json::json!(task.name());
            assert_eq!(serde_json::json!(task), name);
            assert_eq!(serde_json::from_value::<Task>(name).unwrap(), task);
        }
    }

    #[test]
    fn a_restore_goes_ahead_of_a_repair_and_never_runs_beside_one() {
        let cluster = restoring();
        assert_eq!(
            due(&cluster, None, MONDAY),
            [Some(CHECK), Some(Task::Volumes)]
        );
        assert_eq!(due(&cluster, Some(Task::Volumes), MONDAY)[0], Some(CHECK));
        assert_eq!(due(&cluster, Some(BACKUP), MONDAY)[0], Some(CHECK));
        assert_eq!(due(&cluster, Some(CHECK), MONDAY)[1], Some(Task::Volumes));
        for task in [REPAIR, REPLACE, Task::Chore(Chore::Upgrade)] {
            assert_eq!(due(&cluster, Some(task), MONDAY)[1], None, "{task:?}");
        }
    }

    #[test]
    fn a_backup_runs_beside_a_repair_and_only_a_restore_interrupts_one() {
        let cluster = requesting(VolumeRequest::BackUp);
        assert_eq!(due(&cluster, Some(Task::Volumes), MONDAY)[0], Some(REPAIR));
        assert_eq!(due(&cluster, Some(REPAIR), MONDAY)[1], Some(Task::Volumes));
        assert!(!is_interrupted(BACKUP, &cluster));
        assert!(is_interrupted(BACKUP, &restoring()) && !is_interrupted(REPAIR, &restoring()));
    }

    #[test]
    fn a_restore_and_a_replacement_do_not_starve_each_other() {
        let (mut cluster, at) = (restoring(), fixtures::at(MONDAY));
        let no_room = Failure::new(FailureKind::Rejected, "no room");
        assert_eq!(next_try(&cluster, &no_room, &at), NextTry::GiveUp);
        cluster.health.as_mut().unwrap().needs_replacement = true;
        assert_eq!(
            due(&cluster, None, MONDAY),
            [Some(CHECK), Some(Task::Volumes)]
        );
        assert!(matches!(
            next_try(&cluster, &no_room, &at),
            NextTry::Retry(_)
        ));

        cluster
            .operation
            .fail(no_room.clone(), Some(Duration::ZERO), MONDAY);
        assert_eq!(due(&cluster, None, MONDAY), [Some(REPLACE), None]);
        assert_eq!(
            awaited(&cluster, RunningTasks::default(), &at),
            Some(Chore::Replace)
        );
        assert_eq!(next_try(&cluster, &no_room, &at), NextTry::GiveUp);

        cluster.is_paused = true;
        assert_eq!(due(&cluster, None, MONDAY)[1], Some(Task::Volumes));
        cluster.is_paused = false;
        let failed = Attempt {
            finished: MONDAY,
            failures: 1,
            failure: Some(Failure::new(FailureKind::NoCapacity, "")),
        };
        cluster.attempts.insert(Chore::Replace, failed);
        assert_eq!(
            due(&cluster, None, MONDAY),
            [Some(CHECK), Some(Task::Volumes)]
        );
    }

    #[test]
    fn neither_a_restore_nor_a_wait_for_a_lock_holds_up_a_rollout() {
        let (mut cluster, at) = (restoring(), fixtures::at(MONDAY));
        rollout::admit(&fixtures::rollout(), &mut cluster);
        assert_eq!(
            due(&cluster, None, MONDAY),
            [Some(Task::Chore(Chore::Upgrade)), None]
        );
        cluster.volumes.request = None;
        let locked = Failure::new(FailureKind::Locked, "");
        cluster.operation.note_lock(&locked, MONDAY);
        assert!(matches!(
            next_try(&cluster, &locked, &at),
            NextTry::Retry(_)
        ));
    }

    #[test]
    fn a_lock_is_no_attempt_until_the_timeout_and_holds_up_no_chore() {
        let mut cluster = restoring();
        let locked = Failure::new(FailureKind::Unreachable, "").held_by(Some(LockHolder::Broker));
        let mut try_at = |now| {
            cluster.operation.note_lock(&locked, now);
            next_try(&cluster, &locked, &fixtures::at(now))
        };
        let (first, later) = (fixtures::config().operations.retry_after, LONGEST_LOCK_POLL);
        assert_eq!(try_at(MONDAY), NextTry::Wait(first));
        assert_eq!(try_at(MONDAY + HOUR), NextTry::Wait(later));
        assert_eq!(try_at(MONDAY + 2 * HOUR), NextTry::Retry(first));
        assert_eq!(try_at(MONDAY + 2 * HOUR + MINUTE), NextTry::Retry(first));

        cluster.operation.not_before = after(MONDAY, later);
        assert_eq!(due(&cluster, None, MONDAY), [Some(REPAIR), None]);
    }
}
