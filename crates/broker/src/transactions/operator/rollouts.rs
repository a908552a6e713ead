//! Starts, cancels and advances rollouts.

use crate::decisions::rollout::{self, Step};
use crate::model::random;
use crate::model::record::{Cluster, Rollout, RolloutState, Subject};
use crate::model::rejection::Rejection;
use crate::shared::Broker;
use crate::storage::database::{DatabaseError, decode, keys};

/// A rollout of what the broker's files say. It is not started.
pub(crate) fn draft(broker: &Broker, subject: Subject) -> Rollout {
    rollout::new(
        subject,
        random::name("", 16),
        broker.view.rollout(subject).as_ref(),
        &broker.view.situation(),
    )
}

/// Starts a rollout, in place of any earlier one of its subject.
pub(crate) async fn start(broker: &Broker, rollout: &Rollout) -> Result<(), DatabaseError> {
    let mut transaction = broker.transaction();
    transaction.put(keys::rollout(rollout.subject()).to_owned(), rollout, None);
    transaction.commit().await.map(drop)
}

/// Starts to roll out this broker's settings, unless that has been tried. A restart thus repeats no failed rollout.
pub(crate) async fn announce_settings(broker: &Broker) -> Result<(), DatabaseError> {
    let rollout = draft(broker, Subject::Settings);
    let is_tried = |last: Rollout| {
        // A broker with older files may have created a cluster since.
        let is_missed =
            |it: &Cluster| rollout::is_behind(&last, it) && !last.skip.contains(&it.name);
        last.settings == rollout.settings
            && (last.state != RolloutState::Done
                || !broker
                    .view
                    .snapshot()
                    .clusters
                    .iter()
                    .any(|it| is_missed(&it.0)))
    };
    match broker.view.rollout(Subject::Settings).is_some_and(is_tried) {
        true => Ok(()),
        false => start(broker, &rollout).await,
    }
}

/// Admits no further cluster. Those that have started continue.
pub(crate) async fn cancel(broker: &Broker, subject: Subject) -> Result<Rollout, Rejection> {
    loop {
        let mut transaction = broker.transaction();
        let rollout = transaction.get::<Rollout>(keys::rollout(subject)).await?;
        let rollout = rollout.filter(|it| it.state == RolloutState::Running);
        let mut rollout = rollout
            .ok_or_else(|| Rejection::NotFound(format!("no {} is running", subject.noun())))?;
        rollout.state = RolloutState::Cancelled;
        transaction.put(keys::rollout(subject).to_owned(), &rollout, None);
        if transaction.commit().await?.is_some() {
            return Ok(rollout);
        }
    }
}

/// Takes one step of a running rollout. Every step rewrites the rollout's record, so several brokers cannot exceed its limit.
pub(crate) async fn advance(broker: &Broker, subject: Subject) -> Result<(), DatabaseError> {
    if broker
        .view
        .rollout(subject)
        .is_none_or(|it| it.state != RolloutState::Running)
    {
        return Ok(());
    }
    let (mut transaction, snapshot) = (broker.transaction(), broker.view.snapshot());
    let entry = transaction.entry(keys::rollout(subject)).await?;
    let Some(entry) = entry.filter(|it| it.modified <= snapshot.revision) else {
        return Ok(());
    };
    let mut rollout: Rollout = decode(&entry)?;
    let clusters = snapshot.clusters.iter().map(|it| &*it.0);
    match rollout::next(&rollout, clusters, &broker.view.situation()) {
        _ if rollout.state != RolloutState::Running => return Ok(()),
        Step::Wait => return Ok(()),
        Step::Finish(state) => {
            tracing::info!(?subject, ?state, "a rollout has finished");
            rollout.state = state;
        }
        Step::Prove => rollout.is_proven = true,
        Step::Admit(name) => {
            let Some(before) = transaction.get::<Cluster>(&keys::cluster(&name)).await? else {
                return Ok(());
            };
            if rollout::obstacle(&rollout, &before, &broker.view.situation()).is_some() {
                return Ok(());
            }
            let mut cluster = before.clone();
            rollout::admit(&rollout, &mut cluster);
            transaction.put_cluster(Some(&before), &cluster);
        }
    }
    transaction.put(entry.key, &rollout, None);
    transaction.commit().await.map(drop)
}
