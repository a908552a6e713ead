//! Builds a staged copy from a volume's snapshots, directly in its image.
//!
//! The progress file names the last snapshot that is complete and on disk, and one that was begun after it. The image differs from
//! the former only in blocks that the latter has. It can therefore take the same stream again, or any later one of the same index.

use std::fs::File;
use std::io::BufRead;

use anyhow::{Context as _, Result, bail, ensure};
use blocks::diff::Change;
use blocks::{ImageWriter, btrfs, diff};

use super::snapshot::{self, Progress, Receive, StreamFormat};
use super::space::Space;
use super::volume::{Image, ORIGINAL_EXISTS, Store};
use super::{disk, history, stream};

/// A copy beside the current one has no blocks reserved, so the disk is checked after so many changes of up to 1 MiB.
const CHANGES_PER_CHECK: u32 = 32;

/// The newest staged copy of a volume that can take more snapshots.
pub(super) fn progress(volume: &str, current: Option<u64>) -> Result<Option<Progress>> {
    let images = disk::inventory()?.images.into_iter();
    let staged = images.filter(|it| {
        it.volume == volume && it.is_staged && !it.is_in_container && Some(it.copy) > current
    });
    let Some(image) = staged.max_by_key(|it| it.copy) else {
        return Ok(None);
    };
    let _lock = disk::lock(&image.path())?;
    Ok(history::read_progress(&image))
}

pub(super) fn run(request: &Receive, input: impl BufRead) -> Result<()> {
    let name = &request.snapshot.name;
    ensure!(snapshot::is_valid(name), "the snapshot's name is invalid");
    let (image, _lock) = open(request)?;
    let result = apply(request, &image, input);
    if result.is_err() && request.parent.is_none() {
        // There is nothing to resume.
        disk::discard(&image)?;
    }
    result
}

fn apply(request: &Receive, image: &Image, input: impl BufRead) -> Result<()> {
    let mut progress = Progress {
        copy: image.copy,
        size: image.bytes,
        received: request.parent.clone(),
        interrupted: Some(request.snapshot.name.clone()),
    };
    history::write_progress(image, &progress)?;
    let file = File::options().write(true).open(image.path())?;
    let (mut writer, mut count) = (ImageWriter::new(&file)?, 0_u32);
    let is_thin = disk::is_replacement(image)?;
    let write = |change: Change<'_>| {
        count = (count + 1) % CHANGES_PER_CHECK;
        ensure!(
            count != 0 || !is_thin || !Space::read()?.is_full(),
            "the disk has no room for a second copy of the volume: free some space"
        );
        writer.apply(change)
    };
    stream::receive(input, |data| {
        match StreamFormat::of(&request.snapshot.name) {
            StreamFormat::Diff => diff::apply(data, write),
            StreamFormat::Btrfs => btrfs::apply(data, write),
        }
    })?;
    writer.finish()?;
    progress.received = progress.interrupted.take();
    history::write_progress(image, &progress)
}

/// Locks the staged copy. A transfer that starts from nothing gets an empty one.
fn open(request: &Receive) -> Result<(Image, File)> {
    let (volume, Store::Image(copy)) = (&request.location.volume, request.location.store) else {
        bail!("a static volume has no snapshots");
    };
    ensure!(Some(copy) != request.current, "the copy is in service");
    disk::delete(ORIGINAL_EXISTS, |it| {
        it.volume == *volume
            && it.is_staged
            && Some(it.copy) != request.current
            && !(request.parent.is_some() && it.copy == copy)
    })?;
    let image = Image {
        volume: volume.clone(),
        copy,
        bytes: request.snapshot.size,
        is_staged: true,
        ..Image::default()
    };
    if request.parent.is_none() {
        disk::create_blank(&image, request.bytes)?;
    }
    let lock = disk::lock(&image.path()).context("the earlier snapshots are missing")?;
    ensure!(
        history::read_progress(&image).and_then(|it| it.received) == request.parent,
        "the staged copy has another snapshot than the stream builds on: try again"
    );
    let length = lock.metadata()?.len();
    ensure!(
        length <= image.bytes,
        "the staged copy is larger than the snapshot: try again"
    );
    if length < image.bytes {
        disk::allocate_staged(&image, request.bytes)?;
    }
    Ok((image, lock))
}
