//! Receives a volume. What the worker already serves is untouched until the new data is complete and on disk.

use std::fs::{self, File};
use std::io::BufRead;
use std::os::unix::fs::MetadataExt as _;
use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use daemon::timestamp::{rfc3339, signed_unix_seconds};
use deletion::{Asset, Deletion, Expiry, Reason};
use nix::fcntl::{AT_FDCWD, PosixFadviseAdvice, RenameFlags, posix_fadvise, renameat2};
use nix::mount::MsFlags;
use nix::sched::{CloneFlags, unshare};

use super::sparse::Map;
use super::volume::{self, Image, ORIGINAL_EXISTS};
use super::{disk, stream, system};

/// Follows the number in the name of a static directory that a restore has replaced.
const REPLACED: &str = ".replaced-";

/// Stages the archive of an image, and reads it back from the disk.
pub(super) fn image(image: &Image, input: impl BufRead) -> Result<()> {
    let create = |map: &Map| {
        let image = Image {
            bytes: map.size,
            ..image.clone()
        };
        disk::create_blank(&image, map.bytes())
    };
    let ((map, file), digest) = stream::receive(input, |it| Map::extract(it, create))?;
    let drop_cache = || posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    file.sync_all()?;
    drop_cache()?;
    let mut hasher = blake3::Hasher::new();
    map.archive(&file, &mut hasher)?;
    ensure!(
        hasher.finalize().to_string() == digest,
        "the copy differs from what was written: check the disk"
    );
    Ok(drop_cache()?)
}

/// Stages an image with the files of a static volume.
pub(super) fn files_as_image(image: &Image, input: impl BufRead) -> Result<()> {
    // The size follows from the blocks in use, and each may be a file of its own.
    disk::create(image, 4096)?;
    // No pod sees this mount, and it ends with this process.
    unshare(CloneFlags::CLONE_NEWNS)?;
    nix::mount::mount(
        None::<&str>,
        "/",
        None::<&str>,
        MsFlags::MS_REC | MsFlags::MS_SLAVE,
        None::<&str>,
    )?;
    let target = format!("{}/import", volume::ROOT);
    disk::mount(&image.path(), &target)?;
    extract(&format!("{target}/data"), input)?;
    Ok(nix::mount::umount(&*target)?)
}

/// Replaces a static directory atomically. Running pods keep the old one, which stays until [`expire_replaced`] deletes it.
pub(super) fn directory(number: u32, input: impl BufRead) -> Result<()> {
    let path = volume::directory(number);
    let other = format!("{path}{REPLACED}{}", rfc3339(SystemTime::now()));
    fs::create_dir_all(&path)?;
    fs::create_dir(&other)?;
    let discard =
        || Deletion::decide(Asset::StagedCopy, &other, ORIGINAL_EXISTS)?.remove_directory();
    extract(&other, input).inspect_err(|_| drop(discard()))?;
    renameat2(
        AT_FDCWD,
        &*other,
        AT_FDCWD,
        &*path,
        RenameFlags::RENAME_EXCHANGE,
    )
    .with_context(|| format!("cannot replace {path}"))?;
    Ok(File::open(volume::STATIC_ROOT)?.sync_all()?)
}

/// Deletes the static directories that a restore replaced more than a day ago.
pub(super) fn expire_replaced(now: SystemTime) -> Result<()> {
    for name in system::names(volume::STATIC_ROOT)?
        .iter()
        .filter(|name| name.contains(REPLACED))
    {
        let path = volume::directory(name);
        // The exchange has set this time.
        if signed_unix_seconds(now) - fs::symlink_metadata(&path)?.ctime() > 86_400 {
            Deletion::decide(
                Asset::ReplacedDirectory,
                &path,
                Reason::Expired(Expiry::Retention),
            )?
            .remove_directory()?;
        }
    }
    Ok(())
}

fn extract(directory: &str, input: impl BufRead) -> Result<()> {
    let flags =
        "tar --extract --ignore-zeros --xattrs --xattrs-include=* --numeric-owner --directory";
    let line = Vec::from_iter(flags.split(' ').chain([directory]));
    system::write_command(&line, |pipe| {
        stream::receive(input, |it| stream::copy(it, pipe, |_| Ok(())))
    })?;
    Ok(nix::unistd::syncfs(File::open(directory)?)?)
}
