//! One cluster's part in a rollout: the change, the checks after it, and the rollback of settings that fail them.

use super::session::Session;
use super::{Desired, attempt, cancelled, converge, patches};
use crate::decisions::rollout;
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Chore, Cluster, Drift, RolloutState, Subject, Upgrade, UpgradeState};

/// Pods need a moment after a change.
pub(super) const CHECKS: u32 = 6;

pub(super) fn run(session: &Session<'_>, chore: Chore, subject: Subject) -> Result<(), Failure> {
    let mut part = session
        .cluster()
        .part(subject)
        .cloned()
        .ok_or_else(cancelled)?;
    if part.state == UpgradeState::Queued {
        part.state = start(session, subject, &mut part)?;
        session.try_update(|cluster| {
            let queued = cluster
                .part_mut(subject)
                .as_mut()
                .filter(|it| it.is_active());
            queued.map(|it| it.clone_from(&part)).ok_or_else(cancelled)
        })?;
        if !part.is_active() {
            return Ok(());
        }
    }
    let may_disrupt = session.at().is_window_open(&session.cluster());
    let result = attempt(session.job, || match subject {
        Subject::Release => converge::upgrade(session, &part.release),
        Subject::Settings => converge::reconcile(session, "Applying new settings"),
        Subject::Hosts => patches::run(session, None),
    });
    let failure = result.as_ref().err();
    // On a single host, the lock may be the tenant's, so the rollout waits for it only for a while.
    let failures = session
        .cluster()
        .attempts
        .get(&chore)
        .map_or(0, |it| it.failures);
    let may_wait = failures + 1 < session.at().config.operations.attempts;
    if failure.is_some_and(|it| {
        it.kind == FailureKind::Cancelled || (it.kind == FailureKind::Locked && may_wait)
    }) {
        return result;
    }
    let state = judge(session, &part, failure)?;
    session.update(|it| conclude(it, subject, &state, may_disrupt))?;
    match state {
        UpgradeState::Failed(error) => tracing::warn!(
            record = session.job.key,
            error,
            "a rollout has failed on a cluster"
        ),
        state => tracing::info!(
            record = session.job.key,
            ?state,
            "a rollout has passed a cluster"
        ),
    }
    result
}

/// The part's state after a last look at the rollout and the cluster.
fn start(
    session: &Session<'_>,
    subject: Subject,
    part: &mut Upgrade,
) -> Result<UpgradeState, Failure> {
    let (found, cluster) = (problems(session)?, session.cluster());
    let rollout = session.backend.rollout(subject)?;
    let is_wanted =
        rollout.is_some_and(|it| it.id == part.rollout && it.state == RolloutState::Running);
    if !is_wanted || (part.known_problems.is_empty() && !found.is_empty()) {
        return Ok(UpgradeState::Withdrawn);
    }
    part.known_problems = found;
    if !session.at().is_window_open(&cluster) {
        let Some(settings) = &part.settings else {
            return Ok(UpgradeState::Withdrawn);
        };
        let desired = Desired {
            shared: &settings.shared,
            ..session.desired(&cluster)
        };
        let preview = session
            .backend
            .check(&desired, &session.call("Planning new settings"));
        if preview.is_ok_and(|it| matches!(it.drift, Drift::Destructive | Drift::Mixed)) {
            return Ok(UpgradeState::Deferred);
        }
    }
    Ok(UpgradeState::Started)
}

/// The verdict, once further checks cannot improve it.
fn judge(
    session: &Session<'_>,
    part: &Upgrade,
    failure: Option<&Failure>,
) -> Result<UpgradeState, Failure> {
    let (at, cluster) = (session.at(), session.cluster());
    let verdict = |problems: &[String]| rollout::verdict(&cluster, part, failure, problems, at.now);
    let best = verdict(&[]);
    if matches!(best, UpgradeState::Failed(_)) {
        return Ok(best);
    }
    let mut state = verdict(&problems(session)?);
    for _ in 1..CHECKS {
        if state != best && !session.job.is_overdue() {
            session.progress("Waiting for the cluster to be healthy")?;
            session.backend.sleep(at.config.operations.retry_after);
            state = verdict(&problems(session)?);
        }
    }
    Ok(state)
}

/// Makes a check, and returns its problems as they are recorded.
fn problems(session: &Session<'_>) -> Result<Vec<String>, Failure> {
    session.check()?;
    Ok(session.cluster().health.unwrap_or_default().problems)
}

fn conclude(cluster: &mut Cluster, subject: Subject, state: &UpgradeState, may_disrupt: bool) {
    let Some(part) = cluster.part_mut(subject) else {
        return;
    };
    part.state = state.clone();
    part.known_problems.clear();
    match part.settings.take() {
        Some(settings) if *state == UpgradeState::Done => cluster.settings = Some(settings),
        // A repair applies the cluster's own settings again.
        Some(_) if cluster.settings.is_some() => {
            (cluster.is_settled, cluster.drift) = (false, Drift::Harmless);
            cluster.is_rolling_back |= may_disrupt;
            cluster.attempts.remove(&Chore::Repair);
        }
        _ => {}
    }
    if *state != UpgradeState::Done {
        cluster.check_at = 0;
    }
}
