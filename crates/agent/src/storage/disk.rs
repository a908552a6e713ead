//! Creates, mounts, grows and deletes images. Each function can be repeated after an interruption.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, bail, ensure};
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;

use super::mounts::Mounts;
use super::volume::{self, Image, Inventory, MAX_PER_WORKER, ROOT, mount_point};
use crate::host::run;
use crate::protocol::Command;

/// How long an image is kept that no PersistentVolume names, as after a restore of an older etcd.
const KEEP_UNUSED: Duration = Duration::from_secs(7 * 86_400);
const COMMAND_SECONDS: u64 = 3600;
pub(super) const BLOCK_BYTES: u64 = 4096;

pub(super) fn inventory() -> Result<Inventory> {
    let (mounts, mut images, mut unallocated) = (Mounts::read()?, Vec::new(), 0);
    for name in names(&directory())? {
        let Some(mut image) = parse(&name) else {
            continue;
        };
        let Ok(metadata) = fs::metadata(path(&image)) else {
            continue;
        };
        image.bytes = metadata.len();
        unallocated += metadata.len().saturating_sub(metadata.blocks() * 512);
        if mounts.images.get(&image.volume) == Some(&name) {
            let usage = statvfs(&*mount_point(&image.volume)).ok();
            image.used = usage.map(|it| (it.blocks() - it.blocks_free()) * it.fragment_size());
        }
        images.push(image);
    }
    let disk = statvfs(ROOT).or_else(|_| statvfs("/var/lib"))?;
    // For container images and logs. kubelet evicts pods below 1 GiB.
    let reserve = (disk.blocks() * disk.fragment_size() / 10).clamp(2 << 30, 20 << 30);
    let numbers = names(volume::STATIC_ROOT)?
        .into_iter()
        .filter_map(|it| it.parse().ok());
    Ok(Inventory {
        room: (disk.blocks_available() * disk.fragment_size())
            .saturating_sub(reserve + unallocated),
        images,
        directories: numbers
            .filter(|it| !names(&volume::directory(it)).is_ok_and(|it| it.is_empty()))
            .collect(),
        in_use: mounts.pods.into_keys().collect(),
    })
}

pub(super) fn path(image: &Image) -> String {
    let extension = if image.is_staged { "staged" } else { "img" };
    format!(
        "{}/{}.{}.{extension}",
        directory(),
        image.volume,
        image.copy
    )
}

fn parse(file: &str) -> Option<Image> {
    let (rest, extension) = file
        .rsplit_once('.')
        .filter(|it| matches!(it.1, "img" | "staged"))?;
    let (volume, copy) = rest.rsplit_once('.')?;
    Some(Image {
        volume: volume.to_owned(),
        copy: copy.parse().ok()?,
        is_staged: extension == "staged",
        ..Image::default()
    })
}

fn directory() -> String {
    format!("{ROOT}/images")
}

/// A missing directory is empty.
fn names(directory: &str) -> Result<Vec<String>> {
    let mut names = Vec::new();
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        entries => {
            for entry in entries.with_context(|| format!("cannot list {directory}"))? {
                names.push(entry?.file_name().to_string_lossy().into_owned());
            }
        }
    }
    names.retain(|it| it != "lost+found");
    Ok(names)
}

/// Creates or extends an image's file, and reserves all its blocks.
pub(super) fn allocate(image: &Image) -> Result<File> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory())?;
    let turn = File::open(directory())?;
    turn.lock()?;
    let (path, found) = (path(image), inventory()?);
    let before = fs::metadata(&path).map_or(0, |it| it.len());
    let needed = image.bytes.saturating_sub(before);
    ensure!(
        needed <= found.room,
        "there is no room for {} more MiB: free some space on this worker, or use another",
        needed >> 20
    );
    ensure!(
        found
            .images
            .iter()
            .filter(|it| it.volume != image.volume)
            .count()
            < MAX_PER_WORKER,
        "it already has {MAX_PER_WORKER} volumes, which is the limit: delete a claim, or add a worker"
    );
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)?;
    if let Err(error) = fallocate(&file, FallocateFlags::empty(), 0, image.bytes.try_into()?) {
        file.set_len(before)?;
        bail!("cannot allocate {path}: {error}");
    }
    file.sync_all()?;
    turn.sync_all()?;
    Ok(file)
}

/// Creates a staged image with an empty file system.
pub(super) fn create(image: &Image, bytes_per_inode: u32) -> Result<()> {
    remove(image)?;
    let file = allocate(image)?;
    let content = tempfile::tempdir()?;
    let data = content.path().join("data");
    fs::create_dir(&data)?;
    // Any user's pod can write, with or without `fsGroup`.
    fs::set_permissions(&data, Permissions::from_mode(0o777))?;
    // The file reads as zeros, and discarding would give its blocks back.
    let options = format!(
        "mkfs.ext4 -qF -m0 -b{BLOCK_BYTES} -I256 -i{bytes_per_inode} -Enodiscard,lazy_itable_init=1,lazy_journal_init=1 -d"
    );
    system(&Vec::from_iter(
        options
            .split(' ')
            .chain([&*content.path().to_string_lossy(), &path(image)]),
    ))?;
    Ok(file.sync_all()?)
}

/// Excludes other operations on an image or a directory, until the file is closed.
pub(super) fn lock(path: &str) -> Result<File> {
    let file = File::open(path).with_context(|| format!("cannot open {path}"))?;
    file.try_lock()
        .ok()
        .context("another operation is using the volume: try again")?;
    Ok(file)
}

/// Puts an image into service, in place of any other copy of its volume.
pub(super) fn publish(image: &Image) -> Result<Image> {
    let _lock = lock(&path(image))?;
    unmount(&image.volume)?;
    let published = Image {
        is_staged: false,
        ..image.clone()
    };
    let (file, target) = (path(&published), mount_point(&image.volume));
    fs::rename(path(image), &file)?;
    File::open(directory())?.sync_all()?;
    if device(&file)?.is_none() {
        check(&file, "-p")?;
    }
    mount(&file, &target)?;
    Ok(published)
}

pub(super) fn mount(file: &str, target: &str) -> Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(target)?;
    // The loop device goes with the last mount. Zeroing inode tables would punch holes into the file.
    system(&[
        "mount",
        "-t",
        "ext4",
        "-o",
        "loop,nodev,noinit_itable,errors=remount-ro",
        file,
        target,
    ])?;
    if let Some(device) = device(file)? {
        // It avoids a second page cache, where the host's file system supports it.
        let _ = system(&["losetup", "--direct-io=on", &device]);
    }
    Ok(())
}

pub(super) fn unmount(volume: &str) -> Result<()> {
    let mounts = Mounts::read()?;
    if mounts.images.contains_key(volume) {
        ensure!(
            !mounts.pods.contains_key(volume),
            "a pod still uses {volume}"
        );
        nix::mount::umount(&*mount_point(volume))
            .with_context(|| format!("cannot unmount {volume}"))?;
    }
    // This also detaches the mount's copies in other namespaces.
    unless_missing(fs::remove_dir(mount_point(volume)))
}

/// Grows a mounted image. Returns `false` if that has to wait until no pod uses it.
pub(super) fn grow(image: &Image, bytes: u64) -> Result<bool> {
    let file = path(image);
    let _lock = lock(&file)?;
    allocate(&Image {
        bytes,
        ..image.clone()
    })?;
    let online = device(&file)?.context("the volume is not mounted")?;
    system(&["losetup", "--set-capacity", &online])?;
    // It needs CAP_SYS_RESOURCE, which a host in a container lacks.
    if system(&["resize2fs", &online]).is_ok() {
        return Ok(true);
    }
    if Mounts::read()?.pods.contains_key(&image.volume) {
        return Ok(false);
    }
    unmount(&image.volume)?;
    ensure!(device(&file)?.is_none(), "{online} is still in use");
    check(&file, "-fp")?;
    system(&["resize2fs", &file])?;
    mount(&file, &mount_point(&image.volume))?;
    Ok(true)
}

/// Deletes the images that match.
pub(super) fn delete(is_obsolete: impl Fn(&Image) -> bool) -> Result<()> {
    for image in inventory()?.images.iter().filter(|it| is_obsolete(it)) {
        let _lock = lock(&path(image))?;
        if image.used.is_some() {
            unmount(&image.volume)?;
        }
        remove(image)?;
    }
    Ok(())
}

pub(super) fn remove(image: &Image) -> Result<()> {
    unless_missing(fs::remove_file(unused_marker(image)))?;
    unless_missing(fs::remove_file(path(image)))
}

/// Maintains an image that is in service: `fstrim` gives its free blocks back to the host, and they are reserved again.
pub(super) fn keep(image: &Image) -> Result<()> {
    unless_missing(fs::remove_file(unused_marker(image)))?;
    if fs::metadata(path(image))?.blocks() * 512 < image.bytes {
        allocate(image)?;
    }
    Ok(())
}

/// Unmounts an image that is out of service, and deletes it after [`KEEP_UNUSED`].
pub(super) fn retire(image: &Image) -> Result<()> {
    if image.used.is_some() {
        let _lock = lock(&path(image))?;
        unmount(&image.volume)?;
    }
    let marker = OpenOptions::new()
        .append(true)
        .create(true)
        .open(unused_marker(image))?;
    match marker.metadata()?.modified()?.elapsed() {
        Ok(age) if age > KEEP_UNUSED => remove(image),
        _ => Ok(()),
    }
}

fn unused_marker(image: &Image) -> String {
    format!("{}/{}.{}.unused", directory(), image.volume, image.copy)
}

/// Moves a static directory's files out of the next claim's reach.
pub(super) fn set_aside(number: u32) -> Result<()> {
    let path = volume::directory(number);
    if !names(&path)?.is_empty() {
        let aside = format!(
            "{path}.released-{}",
            daemon::timestamp::rfc3339(SystemTime::now())
        );
        fs::rename(&path, aside)
            .with_context(|| format!("{path} has old files: move them away"))?;
    }
    Ok(fs::create_dir_all(&path)?)
}

fn device(file: &str) -> Result<Option<String>> {
    let listed = system(&[
        "losetup",
        "--noheadings",
        "--output=NAME",
        "--associated",
        file,
    ])?;
    Ok(listed.split_whitespace().next().map(str::to_owned))
}

/// Status 1 of e2fsck means that it has repaired everything.
fn check(file: &str, flags: &str) -> Result<()> {
    let line = ["e2fsck", flags, file].map(str::to_owned).into();
    let end = run::run(
        &Command {
            line,
            seconds: COMMAND_SECONDS,
            ..Command::default()
        },
        || false,
    );
    ensure!(
        matches!(end.status, Some(0 | 1)),
        "the file system is damaged: restore the claim, or stop gatehouse-storage and run e2fsck on the image: {}",
        run::complaint(&end)
    );
    Ok(())
}

pub(super) fn system(line: &[&str]) -> Result<String> {
    run::system(line, COMMAND_SECONDS).map_err(anyhow::Error::msg)
}

pub(super) fn unless_missing(result: std::io::Result<()>) -> Result<()> {
    match result {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}
