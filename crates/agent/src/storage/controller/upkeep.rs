//! Keeps mounted volumes writable, with or without the API: reserves their blocks, thaws those left frozen, and frees the space that
//! old indexes hold.

use std::fs::File;
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::Result;

use crate::storage::container::Container;
use crate::storage::{disk, history, import};

/// Starts its threads.
pub(super) fn start() {
    repeat(Duration::from_millis(500), || {
        disk::renew_reservations(|_| true)
    });
    repeat(Duration::from_secs(20), thaw_and_expire);
}

fn repeat(interval: Duration, task: fn() -> Result<()>) {
    thread::spawn(move || {
        let mut logged = None;
        loop {
            let error = task().err().map(|it| format!("{it:#}"));
            if let Some(error) = error.as_ref().filter(|_| error != logged) {
                tracing::warn!(error, "will retry");
            }
            logged = error;
            thread::sleep(interval);
        }
    });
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
        if image.is_in_container {
            result = result.and(Container::at(&image.stem()).maintain(image));
        }
    }
    let images = || Ok(disk::inventory()?.images);
    result
        .and(history::expire(images, now))
        .and(import::expire_replaced(now))
}
