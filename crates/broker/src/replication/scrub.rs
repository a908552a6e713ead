//! Reads all backups again and again, so that damage is repaired before the other copies are lost too.

use std::thread;
use std::time::Duration;

use anyhow::Result;

use super::connection::Refresh;
use super::environment::Environment;
use super::follower::Follower;
use super::repair;
use crate::storage::manifest::{Depth, Manifest};
use crate::storage::replicas::{self, ReplicaPaths};

/// The pause before each round.
const PAUSE: Duration = Duration::from_secs(30);
/// The average rate, unless a round would then take more than a day.
const BYTES_PER_SECOND: u64 = 2 << 20;
/// What opening a file counts for.
const BYTES_PER_FILE: u64 = 32 << 10;

/// Reads one cluster's files, and repairs those that are damaged or missing.
pub(crate) async fn scrub(
    broker: &impl Environment,
    follower: &Follower,
    cluster: &str,
) -> Result<()> {
    let paths = ReplicaPaths::new(broker.directory(), cluster);
    let manifest = Manifest::load(&paths.manifest);
    let suspects = manifest.iter();
    let suspects = suspects.flat_map(|it| it.suspects(&paths.root, Depth::AllData));
    let request = Refresh {
        suspects: suspects.collect(),
        merges: false,
    };
    if manifest.is_some() && request.suspects.is_empty() {
        Ok(())
    } else if broker.view().is_leader() {
        repair::refresh(broker, cluster, &request).await.map(drop)
    } else {
        follower.repair(broker, cluster, &request.suspects).await
    }
}

/// Calls `scrub` for every cluster, slowly enough to leave the disk to other work.
pub(super) fn round(broker: &impl Environment, scrub: impl Fn(&str) -> Result<()>) -> Result<()> {
    thread::sleep(PAUSE);
    let cost = |cluster: String| {
        let manifest = Manifest::load(&ReplicaPaths::new(broker.directory(), &cluster).manifest);
        let files = manifest.unwrap_or_default().files.into_values();
        let bytes = files.map(|entry| entry.version.bytes + BYTES_PER_FILE);
        (bytes.sum::<u64>(), cluster)
    };
    let clusters = Vec::from_iter(
        replicas::clusters(broker.directory())?
            .into_iter()
            .map(cost),
    );
    let total: u64 = clusters.iter().map(|(bytes, _)| bytes).sum();
    let rate = BYTES_PER_SECOND.max(total / 86_400);
    for (bytes, cluster) in clusters {
        // The next round tries again. So does a follower's next pass, which reports its failure as a problem.
        if let Err(error) = scrub(&cluster) {
            let error = format!("{error:#}");
            tracing::warn!(cluster, error, "cannot repair a cluster's backups");
        }
        thread::sleep(Duration::from_secs_f64(bytes as f64 / rate as f64));
    }
    Ok(())
}
