//! Keeps mounted volumes writable, with or without the API: thaws those left frozen, and frees the space that snapshots hold.

use std::collections::BTreeMap;
use std::fs::File;
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::Result;

use crate::storage::container::Container;
use crate::storage::disk::{self, Space};
use crate::storage::mounts::Mounts;
use crate::storage::snapshot;
use crate::storage::volume::Image;

const SPACE_INTERVAL: Duration = Duration::from_secs(1);
const THAW_INTERVAL: Duration = Duration::from_secs(20);
/// A weekly backup still finds its parent. Older snapshots belong to backups or moves that were given up.
const SNAPSHOT_LIFETIME: Duration = Duration::from_secs(8 * 86_400);
/// Less is not worth a full backup.
const MIN_EXCESS: u64 = 64 << 20;

/// Starts its threads.
pub(super) fn start() {
    thread::spawn(|| repeat(THAW_INTERVAL, thaw_and_expire));
    let mut reclaimed = BTreeMap::new();
    thread::spawn(move || repeat(SPACE_INTERVAL, || reclaim(&mut reclaimed)));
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
            result = result.and(Container::at(&image.stem()).delete_snapshots(is_expired));
        }
    }
    result
}

/// `reclaimed`: the bytes that each container took after its last turn.
fn reclaim(reclaimed: &mut BTreeMap<String, u64>) -> Result<()> {
    let mut files = disk::files()?;
    files.retain(|(it, _)| it.has_snapshots && !it.is_staged);
    reclaimed.retain(|stem, _| files.iter().any(|(it, _)| it.stem() == *stem));
    if choose(&files, reclaimed, &Space::read()?).is_none() {
        return Ok(());
    }
    let mounts = Mounts::read()?;
    files.retain(|(it, _)| mounts.images.get(&it.volume) == Some(&it.copy));
    let Some(image) = choose(&files, reclaimed, &Space::read()?) else {
        return Ok(());
    };
    tracing::warn!(
        volume = image.volume,
        "deleting snapshots to free space: the next backup is a full one"
    );
    let container = Container::at(&image.stem());
    disk::trim(&image.volume);
    container.drop_snapshots()?;
    let allocated = || {
        let files = disk::files().unwrap_or_default();
        files
            .into_iter()
            .find(|it| it.0 == *image)
            .map_or(0, |it| it.1)
    };
    let result = match allocated() > image.bytes + MIN_EXCESS {
        true => container.compact(),
        false => Ok(()),
    };
    reclaimed.insert(image.stem(), allocated());
    result
}

/// The container that has grown most beyond its volume's size, if the disk is short of space or the container is. Pure.
fn choose<'a>(
    files: &'a [(Image, u64)],
    reclaimed: &BTreeMap<String, u64>,
    space: &Space,
) -> Option<&'a Image> {
    let is_short = space.available < space.reserve / 4 * 3;
    let candidates = files.iter().filter_map(|(image, allocated)| {
        let floor = reclaimed
            .get(&image.stem())
            .map_or(image.bytes, |it| image.bytes.max(*it));
        let excess = allocated.saturating_sub(floor);
        let is_outgrown = *allocated > crate::storage::container::file_length(image.bytes) / 2;
        (excess > MIN_EXCESS && (is_short || is_outgrown)).then_some((excess, image))
    });
    candidates.max_by_key(|it| it.0).map(|it| it.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_are_given_up_only_for_space_that_is_needed_and_can_be_freed() {
        let chosen = |allocated: [u64; 2], reclaimed_to: u64, available: u64| {
            let image = |copy| Image {
                copy,
                bytes: 10 << 30,
                ..Image::default()
            };
            let files = [0, 1].map(|it| (image(it as u64), allocated[it] << 30));
            let space = Space {
                available: available << 30,
                reserve: 8 << 30,
            };
            choose(
                &files,
                &[(".1".to_owned(), reclaimed_to << 30)].into(),
                &space,
            )
            .map(|it| it.copy)
        };
        assert_eq!(chosen([25, 30], 0, 7), None);
        assert_eq!(chosen([25, 30], 0, 5), Some(1));
        assert_eq!(chosen([25, 30], 30, 5), Some(0));
        assert_eq!(chosen([10, 10], 0, 0), None);
        assert_eq!(chosen([45, 10], 0, 500), Some(0));
    }
}
