//! One attempt at work that the broker starts by itself.

use std::fs;
use std::io;
use std::thread;

use super::session::Session;
use super::{attempt, cancelled, converge, hosts, order};
use crate::backups;
use crate::clock;
use crate::database::keys;
use crate::driver::Report;
use crate::failure::{Failure, FailureKind};
use crate::health;
use crate::record::{
    Attempt, Backup, Chore, Cluster, Drift, Phase, Rollout, RolloutState, UpgradeState,
};
use crate::schedule;
use crate::slots;

/// Pods need a moment after an upgrade.
const CHECKS_AFTER_UPGRADE: u32 = 6;

pub(super) fn run(session: &Session<'_>, chore: Chore) -> Result<(), Failure> {
    let result = attempt(session.claim.job, || match chore {
        Chore::Release if session.cluster().phase == Phase::Failed => order::tear_down(session),
        Chore::Release => hosts::release(session),
        Chore::Replace => replace(session),
        Chore::Upgrade => upgrade(session),
        Chore::Repair => repair(session),
        Chore::Check => check(session).map(drop),
        Chore::Backup => back_up(session, "Taking a backup"),
        Chore::Purge => purge(session),
    });
    let has_recorded = result.is_ok() && matches!(chore, Chore::Check | Chore::Purge);
    if !has_recorded {
        session.update(|it| record(it, chore, result.as_ref().err()))?;
    }
    result
}

fn record(cluster: &mut Cluster, chore: Chore, failure: Option<&Failure>) {
    cluster.progress = None;
    match failure.map(|it| it.kind) {
        Some(FailureKind::Cancelled) => return,
        Some(FailureKind::Declined) => return cluster.drift = Drift::Destructive,
        _ => {}
    }
    if let (Chore::Upgrade, Some(failure), Some(upgrade)) = (chore, failure, &mut cluster.upgrade)
        && failure.kind != FailureKind::Locked
    {
        upgrade.state = UpgradeState::Failed(failure.message.clone());
        cluster.attempts.remove(&chore);
        cluster.check_at = 0;
        return;
    }
    let before = cluster.attempts.get(&chore).map_or(0, |it| it.failures);
    let attempt = Attempt {
        finished: clock::now(),
        failures: failure.map_or(0, |_| before + 1),
        failure: failure.cloned(),
    };
    cluster.attempts.insert(chore, attempt);
}

/// Returns the problems. A check that cannot be made is one.
fn check(session: &Session<'_>) -> Result<Vec<String>, Failure> {
    let target = session.target(&session.cluster().release);
    let report = match attempt(session.claim.job, || {
        session
            .broker
            .driver
            .check(&target, &session.call("Checking health"))
    }) {
        Ok(report) => report,
        Err(failure) if failure.kind == FailureKind::Cancelled => return Err(failure),
        Err(failure) => Report {
            problems: vec![format!("not checked: {failure}")],
            ..Report::default()
        },
    };
    let config = &session.broker.config.maintenance;
    session.update(|it| health::record(it, &report, config, clock::now()))?;
    Ok(report.problems)
}

fn repair(session: &Session<'_>) -> Result<(), Failure> {
    let (cluster, now) = (converge::fill(session, None)?, clock::now());
    let is_open = cluster.window_opens(&session.broker.config.maintenance, now) == now;
    let may_disrupt = is_open || cluster.slots.iter().any(slots::is_departing);
    converge::apply(
        session,
        &cluster.release,
        may_disrupt,
        "Repairing the cluster",
    )
}

fn replace(session: &Session<'_>) -> Result<(), Failure> {
    // The last check may be old, and a worker that has recovered must keep its volumes.
    check(session)?;
    let cluster = session.cluster();
    let Some(dead) = schedule::dead_worker(&cluster, &session.broker.config) else {
        return Ok(());
    };
    converge::fill(session, Some(dead))?;
    converge::apply(
        session,
        &cluster.release,
        true,
        &format!("Replacing {dead}"),
    )
}

fn upgrade(session: &Session<'_>) -> Result<(), Failure> {
    let (cluster, now, config) = (session.cluster(), clock::now(), &session.broker.config);
    let upgrade = cluster.upgrade.clone().ok_or_else(cancelled)?;
    let set = |state: UpgradeState| {
        session
            .update(|it| {
                it.upgrade
                    .iter_mut()
                    .for_each(|it| it.state = state.clone())
            })
            .map(drop)
    };
    if upgrade.state == UpgradeState::Queued {
        let rollout: Option<Rollout> = session.claim.read(keys::ROLLOUT)?;
        let is_wanted =
            rollout.is_some_and(|it| it.id == upgrade.rollout && it.state == RolloutState::Running);
        if !is_wanted || cluster.window_opens(&config.maintenance, now) > now {
            return session.update(|it| it.upgrade = None).map(drop);
        }
        set(UpgradeState::Started)?;
    }
    converge::upgrade(session, &upgrade.release)?;
    let mut problems = check(session)?;
    for _ in 1..CHECKS_AFTER_UPGRADE {
        if !problems.is_empty() {
            session.progress("Waiting for the cluster to be healthy")?;
            thread::sleep(config.operations.retry_after);
            problems = check(session)?;
        }
    }
    match problems.is_empty() {
        true => set(UpgradeState::Done),
        false => Err(Failure::new(
            FailureKind::Step,
            format!("unhealthy after the upgrade: {}", problems.join("; ")),
        )),
    }
}

/// Takes and verifies a backup. Only then are older ones deleted.
pub(super) fn back_up(session: &Session<'_>, title: &str) -> Result<(), Failure> {
    let (cluster, config, taken) = (
        session.progress(title)?,
        &session.broker.config.backups,
        clock::now(),
    );
    let backup = Backup {
        file: format!("{}-{}.backup", cluster.name, clock::rfc3339(taken)),
        taken,
        release: cluster.release.clone(),
    };
    let directory = config.directory.join(&cluster.name);
    let failed = |error| file_failure(&directory, &error);
    backups::create_directory(&directory).map_err(failed)?;
    let file = directory.join(&backup.file);
    let result = session.broker.driver.backup(
        &session.target(&cluster.release),
        &file,
        &session.call(title),
    );
    if result.is_err() {
        // It may not exist. If it stays, the next backup deletes it.
        let _ = fs::remove_file(&file);
    }
    result?;
    let cluster = session.update(|it| {
        if !it.backups.contains(&backup) {
            it.backups.insert(0, backup.clone());
        }
        it.backups.truncate(config.keep);
    })?;
    let kept: Vec<&str> = cluster.backups.iter().map(|it| it.file.as_str()).collect();
    backups::retain(config, &cluster.name, &kept).map_err(failed)
}

fn purge(session: &Session<'_>) -> Result<(), Failure> {
    // From here on, no restore is accepted.
    let cluster = session.update(|it| it.backups.clear())?;
    let directory = session.broker.config.backups.directory.join(&cluster.name);
    backups::remove_directory(&directory).map_err(|error| file_failure(&directory, &error))?;
    session.claim.write(async |transaction| {
        transaction.delete(keys::instance(&cluster.account, &cluster.instance_id));
        transaction.delete(keys::cluster(&cluster.name));
        Ok(Some(()))
    })
}

fn file_failure(path: &std::path::Path, error: &io::Error) -> Failure {
    Failure::new(FailureKind::Step, format!("{}: {error}", path.display()))
}
