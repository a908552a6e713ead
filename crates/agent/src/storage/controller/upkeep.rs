//! Keeps mounted volumes writable, with or without the API: thaws those left frozen, and frees the space that snapshots hold.

use std::fs::File;
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use deletion::{Expiry, Reason};

use super::reclaimer::Reclaimer;
use crate::storage::container::Container;
use crate::storage::{disk, import, snapshot};

/// Half of a container's margin must last this long.
const SPACE_INTERVAL: Duration = Duration::from_millis(250);
const THAW_INTERVAL: Duration = Duration::from_secs(20);
/// A weekly backup still finds its parent. Older snapshots belong to backups or moves that were given up.
const SNAPSHOT_LIFETIME: Duration = Duration::from_secs(8 * 86_400);

/// Starts its threads.
pub(super) fn start() {
    thread::spawn(|| repeat(THAW_INTERVAL, thaw_and_expire));
    let mut reclaimer = Reclaimer::default();
    thread::spawn(move || repeat(SPACE_INTERVAL, || reclaimer.step()));
}

fn repeat(interval: Duration, mut step: impl FnMut() -> Result<()>) {
    let mut logged = None;
    loop {
        let error = step().err().map(|it| format!("{it:#}"));
        if let Some(error) = error.as_ref().filter(|_| error != logged) {
            tracing::warn!(error, "will retry");
        }
        logged = error;
        thread::sleep(interval);
    }
}

fn thaw_and_expire() -> Result<()> {
    let (now, mut result) = (SystemTime::now(), Ok(()));
    for image in disk::inventory()?
        .images
        .iter()
        .filter(|it| it.used.is_some())
    {
        // A capture holds the lock for as long as it needs the freeze.
        let Some(_lock) = File::open(image.path())
            .ok()
            .filter(|it| it.try_lock().is_ok())
        else {
            continue;
        };
        if disk::thaw(&image.volume) {
            tracing::warn!(
                volume = image.volume,
                "thawed a volume that was left frozen"
            );
        }
        if image.has_snapshots {
            let is_expired = |it: &str| snapshot::age(it, now) > Some(SNAPSHOT_LIFETIME);
            result = result.and(
                Container::at(&image.stem())
                    .delete_snapshots(Reason::Expired(Expiry::Retention), is_expired),
            );
        }
    }
    result.and(import::expire_replaced(now))
}
