//! Keeps each container's headroom reserved, and frees the space that snapshots hold when a volume or the worker needs it.

use std::collections::BTreeMap;
use std::fs::File;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::storage::container::Container;
use crate::storage::disk::{self, Space};
use crate::storage::headroom::Headroom;
use crate::storage::mounts::Mounts;
use crate::storage::pause::Pause;
use crate::storage::system;
use crate::storage::volume::Image;

/// Less is not worth a full backup.
const MIN_EXCESS: u64 = 64 << 20;
/// The longest time for which writes wait for one step of a compaction.
const MAX_PAUSE: Duration = Duration::from_secs(120);
const RETRY_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Reclaimer {
    /// By container. A compaction takes long, and other containers may need one meanwhile.
    running: BTreeMap<String, JoinHandle<Result<()>>>,
    /// When each container's last compaction ended.
    finished: BTreeMap<String, Instant>,
    /// When each container's last resize failed.
    failed_resizes: BTreeMap<String, Instant>,
}

/// A container whose snapshots and overwritten extents could be freed.
struct Candidate {
    image: Image,
    headroom: Headroom,
    /// Whether a backup or a move is reading it.
    is_in_transfer: bool,
}

impl Reclaimer {
    pub(super) fn step(&mut self) -> Result<()> {
        let mut result = Ok(());
        for (stem, thread) in self
            .running
            .extract_if(.., |_, thread| thread.is_finished())
        {
            self.finished.insert(stem, Instant::now());
            result = result.and(
                thread
                    .join()
                    .ok()
                    .context("the compaction panicked")
                    .flatten(),
            );
        }
        self.finished
            .retain(|_, since| since.elapsed() < RETRY_AFTER);
        self.failed_resizes
            .retain(|_, since| since.elapsed() < RETRY_AFTER);
        let space = Space::read()?;
        let mut candidates = Vec::new();
        for (image, _) in disk::files()? {
            let stem = image.stem();
            let container = Container::at(&stem);
            if !image.has_snapshots || image.is_staged || !container.is_mounted() {
                continue;
            }
            // It may just have been unmounted.
            let Ok(headroom) = disk::reserve_headroom(&image) else {
                continue;
            };
            // A container that has just given blocks back must not take a new block group without need.
            let spare = if space.is_short() { 0 } else { space.spare() };
            if let Some(limit) = headroom.next_limit(spare)
                && !self.failed_resizes.contains_key(&stem)
                && let Err(error) = container.set_limit(limit)
            {
                self.failed_resizes.insert(stem.clone(), Instant::now());
                result = result.and(Err(error));
            }
            let is_idle = !self.running.contains_key(&stem) && !self.finished.contains_key(&stem);
            if is_idle
                && !container.is_compact()
                && (headroom.is_exhausted() || is_wasteful(&headroom, &space))
            {
                candidates.push(Candidate {
                    is_in_transfer: container.is_in_transfer(),
                    image,
                    headroom,
                });
            }
        }
        if candidates.is_empty() {
            return result;
        }
        let mounts = Mounts::read()?;
        candidates.retain(|it| mounts.images.get(&it.image.volume) == Some(&it.image.copy));
        for image in choose(candidates, !self.running.is_empty()) {
            self.running
                .insert(image.stem(), thread::spawn(move || reclaim(&image)));
        }
        result
    }
}

/// Whether a container holds blocks that the worker needs, or will soon fill its own file. Pure.
fn is_wasteful(headroom: &Headroom, space: &Space) -> bool {
    headroom.excess() > MIN_EXCESS && (space.is_short() || headroom.used > headroom.device / 2)
}

/// All containers whose writes are at risk, or else the one with the most to give back. Only the former end a transfer. Pure.
fn choose(mut candidates: Vec<Candidate>, is_busy: bool) -> Vec<Image> {
    let is_at_risk = |it: &mut Candidate| {
        it.headroom.is_exhausted() || it.headroom.used > it.headroom.device / 4 * 3
    };
    let mut chosen = Vec::from_iter(candidates.extract_if(.., is_at_risk));
    if chosen.is_empty() && !is_busy {
        let idle = candidates.into_iter().filter(|it| !it.is_in_transfer);
        chosen.extend(idle.max_by_key(|it| it.headroom.excess()));
    }
    chosen.into_iter().map(|it| it.image).collect()
}

fn reclaim(image: &Image) -> Result<()> {
    let container = Container::at(&image.stem());
    // Writes wait rather than fail. The lock keeps captures away, and keeps the volume from being thawed.
    let pause_if_exhausted = || {
        if !container.headroom(image)?.is_exhausted() {
            return anyhow::Ok(None);
        }
        // It only tells a transfer why it has failed.
        let _ = std::fs::write(disk::EXHAUSTED_MARKER, "\n");
        let lock = disk::lock(&image.path())?;
        // A volume that is read-only already cannot be frozen.
        Ok(Some((
            Pause::file_system(&image.volume, MAX_PAUSE).ok(),
            lock,
        )))
    };
    let pause = pause_if_exhausted()?;
    tracing::warn!(
        volume = image.volume,
        "deleting snapshots to free space: the next backup is a full one"
    );
    container.drop_snapshots()?;
    drop(pause);
    disk::trim(&image.volume);
    if !through_page_cache(image, &container, || container.compact(pause_if_exhausted))? {
        return Ok(());
    }
    let headroom = container.headroom(image)?;
    if headroom.excess() > MIN_EXCESS {
        container.release_beyond(image, headroom.needed())?;
    }
    Ok(())
}

/// Turns the volume's direct I/O off during `action`. A compaction uses the page cache, and a direct write to a page that it holds
/// makes the next `fsync` fail, after which ext4 becomes read-only.
fn through_page_cache<T>(
    image: &Image,
    container: &Container,
    action: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let device = || system::device(&container.image())?.context("the volume is not mounted");
    system::run(&["losetup", "--direct-io=off", &device()?])?;
    let result = action();
    let turn_on = || {
        let _lock = disk::lock(&image.path())?;
        let _pause = Pause::file_system(&image.volume, MAX_PAUSE)?;
        container.sync()?;
        system::run(&["losetup", "--direct-io=on", &device()?])?;
        anyhow::Ok(posix_fadvise(
            File::open(container.image())?,
            0,
            0,
            PosixFadviseAdvice::POSIX_FADV_DONTNEED,
        )?)
    };
    if let Err(error) = turn_on() {
        tracing::warn!(volume = image.volume, %error, "a volume uses the page cache twice until its next mount");
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headroom(used: u64, allocated: u64) -> Headroom {
        Headroom {
            volume: 10 << 30,
            device: 81 << 30,
            used: used << 30,
            block_groups: 0,
            limit: 0,
            allocated: allocated << 30,
        }
    }

    #[test]
    fn snapshots_are_given_up_only_for_space_that_is_needed_and_can_be_freed() {
        let space = |available: u64| Space {
            available: available << 30,
            reserve: 8 << 30,
            minimum: 0,
        };
        assert!(!is_wasteful(&headroom(28, 30), &space(7)));
        assert!(is_wasteful(&headroom(28, 30), &space(5)));
        assert!(!is_wasteful(&headroom(10, 12), &space(0)));
        assert!(is_wasteful(&headroom(45, 47), &space(500)));
    }

    #[test]
    fn a_transfer_is_ended_only_if_the_volumes_own_writes_are_at_risk() {
        let chosen = |second: Headroom, is_in_transfer, is_busy| {
            let candidate = |copy, headroom, is_in_transfer| Candidate {
                image: Image {
                    copy,
                    ..Image::default()
                },
                headroom,
                is_in_transfer,
            };
            let candidates = vec![
                candidate(0, headroom(23, 25), false),
                candidate(1, second, is_in_transfer),
            ];
            Vec::from_iter(choose(candidates, is_busy).iter().map(|image| image.copy))
        };
        assert_eq!(chosen(headroom(28, 30), false, false), [1]);
        assert_eq!(chosen(headroom(28, 30), true, false), [0]);
        assert!(chosen(headroom(28, 30), false, true).is_empty());
        assert_eq!(chosen(headroom(11, 12), true, true), [1]);
    }
}
