//! Keeps mounted volumes writable, with or without the API: thaws those left frozen, and frees the space that snapshots hold.

use std::collections::BTreeMap;
use std::fs::File;
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};

use crate::storage::container::{self, Container};
use crate::storage::disk::{self, Space};
use crate::storage::mounts::Mounts;
use crate::storage::snapshot;
use crate::storage::volume::Image;

const SPACE_INTERVAL: Duration = Duration::from_secs(1);
const THAW_INTERVAL: Duration = Duration::from_secs(20);
const TRIM_INTERVAL: Duration = Duration::from_secs(30);
/// A weekly backup still finds its parent. Older snapshots belong to backups or moves that were given up.
const SNAPSHOT_LIFETIME: Duration = Duration::from_secs(8 * 86_400);
/// Less is not worth a full backup.
const MIN_EXCESS: u64 = 64 << 20;
/// A compaction writes before it frees.
const COMPACTION_ROOM: u64 = 512 << 20;

/// Starts its threads.
pub(super) fn start() {
    thread::spawn(|| repeat(THAW_INTERVAL, thaw_and_expire));
    thread::spawn(|| repeat(TRIM_INTERVAL, trim_if_short));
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
            result = result.and(Container::at(&image.stem()).delete_snapshots(is_expired));
        }
    }
    result
}

/// Btrfs frees extents and block groups in the background, so a single trim after a deletion can miss them.
fn trim_if_short() -> Result<()> {
    if !Space::read()?.is_short() {
        return Ok(());
    }
    let mounts = Mounts::read()?;
    for (image, allocated) in disk::files()? {
        let is_in_service = mounts.images.get(&image.volume) == Some(&image.copy);
        if is_in_service && image.has_snapshots && allocated > image.bytes + MIN_EXCESS / 2 {
            Container::at(&image.stem()).trim()?;
        }
    }
    Ok(())
}

#[derive(Default)]
struct Reclaimer {
    /// The least that each container has taken since its last turn.
    floors: BTreeMap<String, u64>,
    /// A compaction takes long, and other containers may need a turn meanwhile.
    compaction: Option<(String, JoinHandle<Result<bool>>)>,
}

impl Reclaimer {
    fn step(&mut self) -> Result<()> {
        if let Some((stem, thread)) = self.compaction.take_if(|it| it.1.is_finished()) {
            self.floors.insert(stem.clone(), u64::MAX);
            if !thread.join().ok().context("the compaction panicked")?? {
                // What it has not freed can still be freed.
                self.floors.remove(&stem);
            }
        }
        let mut files = disk::files()?;
        let compacting = self.compaction.as_ref().map(|it| &it.0);
        files.retain(|(it, _)| it.has_snapshots && !it.is_staged && Some(&it.stem()) != compacting);
        let lower = |(image, allocated): &(Image, u64)| {
            Some((
                image.stem(),
                *allocated.min(self.floors.get(&image.stem())?),
            ))
        };
        self.floors = files.iter().filter_map(lower).collect();
        if choose(&files, &self.floors, &Space::read()?).is_none() {
            return Ok(());
        }
        let mounts = Mounts::read()?;
        files.retain(|(it, _)| mounts.images.get(&it.volume) == Some(&it.copy));
        let Some(image) = choose(&files, &self.floors, &Space::read()?) else {
            return Ok(());
        };
        tracing::warn!(
            volume = image.volume,
            "deleting snapshots to free space: the next backup is a full one"
        );
        let container = Container::at(&image.stem());
        disk::trim(&image.volume);
        container.drop_snapshots()?;
        self.floors.insert(image.stem(), u64::MAX);
        let is_wasteful = disk::files()?
            .iter()
            .any(|it| it.0 == *image && it.1 > image.bytes + MIN_EXCESS);
        if is_wasteful && self.compaction.is_none() && Space::read()?.available > COMPACTION_ROOM {
            self.compaction = Some((image.stem(), thread::spawn(move || container.compact())));
        }
        Ok(())
    }
}

/// The container that has grown most beyond its volume's size, if the disk is short of space or the container is. Pure.
fn choose<'a>(
    files: &'a [(Image, u64)],
    floors: &BTreeMap<String, u64>,
    space: &Space,
) -> Option<&'a Image> {
    let candidates = files.iter().filter_map(|(image, allocated)| {
        let floor = floors
            .get(&image.stem())
            .map_or(image.bytes, |it| image.bytes.max(*it));
        let excess = allocated.saturating_sub(floor);
        let is_outgrown = *allocated > container::file_length(image.bytes) / 2;
        (excess > MIN_EXCESS && (space.is_short() || is_outgrown)).then_some((excess, image))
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
