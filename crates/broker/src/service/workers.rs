//! The threads that run tasks, and the timer behind timeouts, heartbeats and rollouts.

use std::convert::Infallible;
use std::io;
use std::sync::{Arc, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::decisions::schedule::Lane;
use crate::model::clock::{self, Millis};
use crate::model::record::Subject;
use crate::shared::Broker;
use crate::storage::disk::BackupDisk;
use crate::storage::view::Job;
use crate::tasks;
use crate::transactions::operator::{self, rollouts};

const TICK: Duration = Duration::from_millis(250);
/// A heartbeat shows a jump of the clock, and a store that takes no writes.
const HEARTBEAT_MILLIS: Millis = 5000;

const SURVEY_EVERY: Duration = Duration::from_secs(30);
const TRAFFIC_EVERY: Duration = Duration::from_secs(10);

/// Starts a thread for each lane. It exits when the view is stopped and the lane's tasks have ended.
pub(crate) fn start(broker: &Arc<Broker>) -> io::Result<Vec<JoinHandle<()>>> {
    let spawn = |lane| {
        let broker = Arc::clone(broker);
        thread_of(lane).spawn(move || dispatch(&broker, lane))
    };
    for (name, run) in [
        ("survey", survey as fn(&Broker)),
        ("traffic", read_traffic),
        ("absences", super::absences::watch),
    ] {
        let own = Arc::clone(broker);
        thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || run(&own))?;
    }
    Lane::ALL.into_iter().map(spawn).collect()
}

/// Runs each task of a lane on a thread of its own. The view decides how many may run.
fn dispatch(broker: &Broker, lane: Lane) {
    let run = |job: &Job| broker.view.finish(job, tasks::run(broker, job));
    thread::scope(|scope| {
        while let Some(job) = broker.view.take(lane) {
            let moved = job.clone();
            if let Err(error) = thread_of(lane).spawn_scoped(scope, move || run(&moved)) {
                tracing::warn!(%error, "cannot start a thread: other tasks wait for this one");
                run(&job);
            }
        }
    });
}

fn thread_of(lane: Lane) -> thread::Builder {
    thread::Builder::new().name(format!("{lane:?}").to_lowercase())
}

fn survey(broker: &Broker) {
    while !broker.view.is_stopping() {
        let disk = BackupDisk::inspect(&broker.config.backups.directory);
        *broker
            .backup_disk
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(disk);
        let found = (broker.driver.routers(), broker.driver.pool());
        broker
            .view
            .with_infrastructure(|it| (it.routers, it.pool) = found);
        thread::sleep(SURVEY_EVERY);
    }
}

fn read_traffic(broker: &Broker) {
    while !broker.view.is_stopping() {
        let readings = broker.driver.traffic();
        broker.traffic().record(readings, clock::now());
        thread::sleep(TRAFFIC_EVERY);
    }
}

pub(crate) async fn tick(broker: &Broker) -> Infallible {
    let (mut last_beat, mut has_announced) = (0, false);
    loop {
        broker.view.cancel_overdue();
        if broker.view.is_following() {
            let now = clock::now();
            if now.abs_diff(last_beat) >= HEARTBEAT_MILLIS {
                last_beat = now;
                let written = operator::change_controls(broker, |_| ()).await;
                broker.view.set_read_only(written.is_err());
                if let Err(error) = written {
                    tracing::error!(%error, "cannot write to the store");
                }
            }
        }
        if broker.view.is_following() && broker.view.is_leader() {
            // Once, so that brokers with different files do not take turns.
            has_announced = has_announced || rollouts::announce_settings(broker).await.is_ok();
            for subject in Subject::ALL {
                if let Err(error) = rollouts::advance(broker, subject).await {
                    tracing::warn!(?subject, %error, "cannot continue a rollout");
                }
            }
        }
        tokio::time::sleep(TICK).await;
    }
}
