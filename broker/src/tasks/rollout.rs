//! One cluster's part in a rollout: the change, the checks after it, and the rollback of settings that fail them.

use super::session::Session;
use super::{Desired, attempt, cancelled, converge};
use crate::failure::Failure;
use crate::record::{Chore, Cluster, Drift, RolloutState, Subject, Upgrade, UpgradeState};
use crate::rollout;

/// Pods need a moment after a change.
const CHECKS: u32 = 6;

pub(super) fn run(session: &Session<'_>, subject: Subject) -> Result<(), Failure> {
    let mut part = session
        .cluster()
        .part(subject)
        .cloned()
        .ok_or_else(cancelled)?;
    if part.state == UpgradeState::Queued {
        let started = start(session, subject, part)?;
        session.update(|it| it.part_mut(subject).clone_from(&started))?;
        match started.filter(Upgrade::is_active) {
            Some(started) => part = started,
            None => return Ok(()),
        }
    }
    let may_disrupt = session.at().is_window_open(&session.cluster());
    let result = attempt(session.job, || match subject {
        Subject::Release => converge::upgrade(session, &part.release),
        Subject::Settings => converge::reconcile(session, "Applying new settings"),
    });
    let failure = result.as_ref().err();
    if failure.is_some_and(Failure::is_interruption) {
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

/// The part after a last look at the rollout and the cluster. `None` withdraws it.
fn start(
    session: &Session<'_>,
    subject: Subject,
    mut part: Upgrade,
) -> Result<Option<Upgrade>, Failure> {
    let (found, cluster) = (problems(session)?, session.cluster());
    let rollout = session.backend.rollout(subject)?;
    let is_wanted =
        rollout.is_some_and(|it| it.id == part.rollout && it.state == RolloutState::Running);
    if !is_wanted || (part.known_problems.is_empty() && !found.is_empty()) {
        return Ok(None);
    }
    (part.known_problems, part.state) = (found, UpgradeState::Started);
    if !session.at().is_window_open(&cluster) {
        let Some(settings) = &part.settings else {
            return Ok(None);
        };
        let desired = Desired {
            shared: &settings.shared,
            ..session.desired(&cluster)
        };
        let preview = session
            .backend
            .check(&desired, &session.call("Planning new settings"));
        if preview.is_ok_and(|it| matches!(it.drift, Drift::Destructive | Drift::Mixed)) {
            part.state = UpgradeState::Deferred;
        }
    }
    Ok(Some(part))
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
