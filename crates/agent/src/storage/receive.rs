//! Builds a staged copy from a volume's snapshots. What has arrived survives an interruption.

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead, Seek as _, SeekFrom, Write};

use anyhow::{Context as _, Result, bail, ensure};
use nix::fcntl::{FallocateFlags, fallocate};

use super::container::{self, Container};
use super::snapshot::{self, Progress, Receive};
use super::volume::{Image, Store};
use super::{disk, stream, system};

/// Ends the name of the file that holds a snapshot's stream until it is complete.
const PARTIAL: &str = ".partial";
/// A stream's file is freed in steps of this size while it is read.
const FREE_STEP: u64 = 64 << 20;

/// The newest staged copy of a volume that can take more snapshots.
pub(super) fn progress(volume: &str, current: Option<u64>) -> Result<Option<Progress>> {
    let images = disk::inventory()?.images.into_iter();
    let staged = images.filter(|it| {
        it.volume == volume && it.is_staged && it.has_snapshots && Some(it.copy) > current
    });
    let Some(image) = staged.max_by_key(|it| it.copy) else {
        return Ok(None);
    };
    let _lock = disk::lock(&image.path())?;
    // It may not have been formatted.
    let Ok(container) = Container::open(&image) else {
        return Ok(None);
    };
    let partial = partial_streams(&container)?.into_iter().find_map(|name| {
        let bytes = fs::metadata(container.path(&name)).ok()?.len();
        Some((name.strip_suffix(PARTIAL)?.to_owned(), bytes))
    });
    Ok(Some(Progress {
        copy: image.copy,
        received: container.received(),
        partial,
    }))
}

pub(super) fn run(request: &Receive, input: impl BufRead) -> Result<()> {
    let name = &request.snapshot.name;
    ensure!(snapshot::is_valid(name), "the snapshot's name is invalid");
    let (image, _lock) = open(request)?;
    let container = Container::open(&image)?;
    let Some(offset) = request.resume_at else {
        let result = container.receive(name, |output| {
            stream::receive(input, |it| stream::copy(it, output, |_| Ok(()))).map(drop)
        });
        if result.is_err() && container.received().is_none() {
            // There is nothing to resume.
            disk::discard(&image)?;
        }
        return result;
    };
    let path = container.path(&format!("{name}{PARTIAL}"));
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)?;
    ensure!(
        file.metadata()?.len() >= offset,
        "the earlier part of the stream is missing"
    );
    file.seek(SeekFrom::Start(offset))?;
    stream::receive(input, |it| stream::copy(it, &file, |_| Ok(())))?;
    // Each command in the stream has a checksum, which covers the parts of earlier attempts.
    fs::remove_file(&path)?;
    container.receive(name, |output| drain(&file, output))
}

/// Locks the staged copy. A transfer that starts from nothing gets an empty one.
fn open(request: &Receive) -> Result<(Image, File)> {
    ensure!(
        container::is_supported(),
        "this worker cannot hold volumes with snapshots: install btrfs-progs on it, and apply a bundle of this version"
    );
    let (volume, Store::Image(copy)) = (&request.location.volume, request.location.store) else {
        bail!("a static volume has no snapshots");
    };
    ensure!(Some(copy) != request.current, "the copy is in service");
    let continues = request.snapshot.is_incremental || request.resume_at.is_some_and(|it| it > 0);
    disk::delete(container::ORIGINAL_EXISTS, |it| {
        it.volume == *volume
            && it.is_staged
            && Some(it.copy) != request.current
            && !(continues && it.copy == copy)
    })?;
    let image = Image {
        volume: volume.clone(),
        copy,
        bytes: request.snapshot.size,
        is_staged: true,
        has_snapshots: true,
        ..Image::default()
    };
    if !continues {
        disk::allocate_part(&image, disk::initial_reservation(&image, request.bytes)?)?;
        let lock = disk::lock(&image.path())?;
        Container::create(&image)?;
        return Ok((image, lock));
    }
    let lock = disk::lock(&image.path()).context("the earlier snapshots are missing")?;
    if lock.metadata()?.len() < container::file_length(image.bytes) {
        disk::allocate(&image)?;
        Container::open(&image)?.expand(&image)?;
    }
    Ok((image, lock))
}

fn partial_streams(container: &Container) -> Result<Vec<String>> {
    let mut names = system::names(&container.path(""))?;
    names.retain(|it| it.ends_with(PARTIAL));
    Ok(names)
}

/// Copies a file and frees it meanwhile, so that the stream and the snapshot together need little more room than one of them.
fn drain(mut file: &File, output: &mut dyn Write) -> Result<()> {
    file.rewind()?;
    let (mode, mut freed) = (
        FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE,
        0,
    );
    let free = |read: u64| {
        if read - freed >= FREE_STEP {
            fallocate(file, mode, freed.try_into()?, FREE_STEP.try_into()?)?;
            freed += FREE_STEP;
        }
        Ok(())
    };
    stream::copy(file, output, free).map(drop)
}
