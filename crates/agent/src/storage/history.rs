//! Where a worker keeps the indexes and the trackers of its images: one of each for every repository or move that reads an image.
//!
//! Losing either loses no data. Without its tracker, the next capture compares the whole image; without its index, it sends all.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use blocks::History;
use blocks::device::Attachment;

use super::snapshot::Progress;
use super::system::{names, unless_missing};
use super::volume::{Image, ROOT, mount_point};

/// A weekly backup still finds its parent. Older indexes belong to backups or moves that were given up.
const LIFETIME: Duration = Duration::from_secs(8 * 86_400);

/// `device` is that of the image, if it is mounted.
pub(super) fn of(image: &Image, device: Option<&Attachment>, owner: &str) -> History {
    History {
        index: format!("{}/{owner}", directory(&image.stem())).into(),
        pins: pins(device.map_or(0, |it| it.sequence), owner).into(),
    }
}

/// Which snapshot a staged copy has. That file is removed with the indexes.
pub(super) fn read_progress(image: &Image) -> Option<Progress> {
    daemon::stored::read_or_report(progress_file(image).as_ref(), "the transfer starts again")
}

pub(super) fn write_progress(image: &Image, progress: &Progress) -> Result<()> {
    fs::create_dir_all(directory(&image.stem()))?;
    Ok(daemon::stored::write(
        progress_file(image).as_ref(),
        progress,
    )?)
}

pub(super) fn remove(image: &Image) -> Result<()> {
    remove_tree(directory(&image.stem()).as_ref())
}

/// Removes the indexes that are no longer used, and the trackers that have lost their index or their device.
pub(super) fn expire(list: impl FnOnce() -> Result<Vec<Image>>, now: SystemTime) -> Result<()> {
    // First, so that nothing is judged that is newer than the list of images.
    let trackers = names(&format!("{ROOT}/trackers"))?;
    let stems = names(&format!("{ROOT}/indexes"))?;
    let (images, mut needed) = (list()?, BTreeSet::new());
    for stem in stems {
        let Some(image) = images.iter().find(|it| it.stem() == stem) else {
            remove_tree(directory(&stem).as_ref())?;
            continue;
        };
        let mount = image.used.map(|_| mount_point(&image.volume));
        let device = mount.and_then(|it| Attachment::of_mount(it.as_ref()).ok());
        for owner in names(&directory(&stem))? {
            let history = of(image, device.as_ref(), &owner);
            let age = now.duration_since(fs::metadata(&history.index)?.modified()?);
            match age.is_ok_and(|it| it > LIFETIME) {
                true => remove_tree(&history.index)?,
                false => drop(needed.insert(history.pins)),
            }
        }
    }
    // The kernel keeps files of its own there, and only their names have dots.
    for name in trackers.iter().filter(|it| !it.contains('.')) {
        let path = Path::new(ROOT).join("trackers").join(name);
        if !needed.contains(&path) {
            remove_tree(&path)?;
        }
    }
    Ok(())
}

fn progress_file(image: &Image) -> String {
    format!("{}/progress.json", directory(&image.stem()))
}

fn directory(stem: &str) -> String {
    format!("{ROOT}/indexes/{stem}")
}

fn pins(device_sequence: u64, owner: &str) -> String {
    format!("{ROOT}/trackers/{device_sequence}-{owner}")
}

#[expect(clippy::disallowed_methods, reason = "it holds no volume's data")]
fn remove_tree(path: &Path) -> Result<()> {
    unless_missing(match path.is_dir() {
        true => fs::remove_dir_all(path),
        false => fs::remove_file(path),
    })
}
