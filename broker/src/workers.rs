//! The threads that run tasks, and the timer behind timeouts and fleet upgrades.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::operator;
use crate::schedule::Lane;
use crate::shared::Broker;
use crate::tasks;

const TICK: Duration = Duration::from_millis(250);

/// Starts the threads of all lanes. They exit when the view is stopped.
pub(crate) fn start(broker: &Arc<Broker>) -> io::Result<Vec<JoinHandle<()>>> {
    let threads = |lane: Lane| std::iter::repeat_n(lane, lane.threads(&broker.config.operations));
    let spawn = |lane| {
        let broker = Arc::clone(broker);
        thread::Builder::new()
            .name(format!("{lane:?}").to_lowercase())
            .spawn(move || {
                while let Some(job) = broker.view.take(lane) {
                    let seen = tasks::run(&broker, &job);
                    broker.view.finish(&job, seen);
                }
            })
    };
    Lane::ALL.into_iter().flat_map(threads).map(spawn).collect()
}

pub(crate) async fn tick(broker: &Broker) -> Infallible {
    loop {
        broker.view.cancel_overdue();
        if let Err(error) = operator::advance_rollout(broker).await {
            tracing::warn!(%error, "cannot continue the fleet upgrade");
        }
        tokio::time::sleep(TICK).await;
    }
}
