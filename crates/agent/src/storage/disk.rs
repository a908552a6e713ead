//! Creates, mounts, grows and deletes images. Each function can be repeated after an interruption.

use std::fs::{self, File, OpenOptions, Permissions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, bail, ensure};
use blocks::BLOCK_BYTES;
use blocks::device::LoopDevice;
use deletion::{Asset, Deletion, Expiry, Reason};
use nix::fcntl::{FallocateFlags, fallocate};
use nix::mount::MsFlags;
use nix::sys::statvfs::statvfs;

use super::container::{self, Container};
use super::mounts::Mounts;
use super::space::{self, Space};
use super::system::{self, names, unless_missing};
use super::volume::{self, Image, Inventory, MAX_PER_WORKER, ORIGINAL_EXISTS, ROOT, mount_point};
use super::{history, records};
use crate::host::run;
use crate::protocol::Command;

/// How long a staged copy is kept that no PersistentVolume names, so that an interrupted transfer can resume.
const KEEP_STAGED: Duration = Duration::from_secs(7 * 86_400);
/// Covers the pause of a capture, but not the copy of a volume.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn inventory() -> Result<Inventory> {
    let (mounts, mut images, mut unallocated) = (Mounts::read()?, Vec::new(), 0);
    for (mut image, allocated) in files()? {
        if !image.is_staged {
            unallocated += image.bytes.saturating_sub(allocated);
        }
        if mounts.images.get(&image.volume) == Some(&image.copy) {
            let usage = statvfs(&*mount_point(&image.volume)).ok();
            image.used = usage.map(|it| (it.blocks() - it.blocks_free()) * it.fragment_size());
            image.space_percent =
                usage.and_then(|it| taken_percent(it.blocks(), it.blocks_available()));
            image.inodes_percent =
                usage.and_then(|it| taken_percent(it.files(), it.files_available()));
            image.is_read_only = mounts.read_only.contains(&image.volume)
                || mounts.read_only.contains(&image.stem());
        }
        image.claim = records::read(&image);
        images.push(image);
    }
    let space = Space::read()?;
    let numbers = names(volume::STATIC_ROOT)?
        .into_iter()
        .filter_map(|it| it.parse().ok());
    Ok(Inventory {
        room: space.room(unallocated),
        is_crowded: space.is_crowded(),
        demand: space::demand(),
        images,
        directories: numbers
            .filter(|it| !names(&volume::directory(it)).is_ok_and(|it| it.is_empty()))
            .collect(),
        used_together: mounts.used_together(),
        in_use: mounts.pods.into_keys().collect(),
    })
}

/// `None` if the file system has no such limit.
fn taken_percent(total: u64, available: u64) -> Option<u8> {
    let percent = (total.saturating_sub(available) * 100).checked_div(total)?;
    percent.try_into().ok()
}

/// Each image, with the bytes that its file takes on the disk.
fn files() -> Result<Vec<(Image, u64)>> {
    let read = |name: &String| {
        let mut image = Image::from_file_name(name)?;
        let metadata = fs::metadata(image.path()).ok()?;
        image.bytes = match image.is_in_container {
            true => container::image_bytes(metadata.len()),
            false => metadata.len(),
        };
        Some((image, metadata.blocks() * 512))
    };
    Ok(names(&directory())?.iter().filter_map(read).collect())
}

fn directory() -> String {
    format!("{ROOT}/images")
}

/// Creates or extends an image's file, and reserves blocks for all its data.
fn allocate(image: &Image) -> Result<File> {
    extend(image, image.bytes, image.bytes)
}

/// The same for a staged copy with so much data. One that replaces a copy on this worker reserves nothing, and inherits that one's
/// room later.
pub(super) fn allocate_staged(image: &Image, data_bytes: u64) -> Result<File> {
    match is_replacement(image)? {
        true => extend(image, data_bytes.min(image.bytes), 0),
        false => allocate(image),
    }
}

/// Whether another copy of a staged image's volume has been in service on this worker.
pub(super) fn is_replacement(image: &Image) -> Result<bool> {
    let is_original = |(it, _): &(Image, u64)| it.volume == image.volume && !it.is_staged;
    Ok(files()?.iter().any(is_original))
}

/// Gives an image's file its length, if the worker has room for `claimed` bytes of it.
fn extend(image: &Image, claimed: u64, reserved: u64) -> Result<File> {
    system::create_directory(&directory())?;
    let turn = File::open(directory())?;
    turn.lock()?;
    let (path, found) = (image.path(), inventory()?);
    let before = found.images.iter().find(|it| it.path() == path);
    let needed = claimed.saturating_sub(before.map_or(0, |it| it.bytes));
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
    let old_length = file.metadata()?.len();
    let length = match image.is_in_container {
        true => container::file_length(image.bytes),
        false => image.bytes,
    };
    let extended = file
        .set_len(length.max(old_length))
        .map_err(anyhow::Error::from);
    if let Err(error) = extended.and_then(|()| reserve(&file, reserved)) {
        file.set_len(old_length)?;
        bail!("cannot allocate {path}: {error}");
    }
    file.sync_all()?;
    turn.sync_all()?;
    Ok(file)
}

/// Fills a file's holes from its start, until it takes so many bytes.
fn reserve(file: &File, bytes: u64) -> Result<()> {
    const MIN_STEP: u64 = 16 << 20;
    let mut offset = 0;
    loop {
        let metadata = file.metadata()?;
        let missing = bytes.saturating_sub(metadata.blocks() * 512);
        let step = missing.max(MIN_STEP).min(metadata.len() - offset);
        if missing == 0 || step == 0 {
            return Ok(());
        }
        fallocate(
            file,
            FallocateFlags::empty(),
            offset.try_into()?,
            step.try_into()?,
        )?;
        offset += step;
    }
}

/// Creates the file of a staged image that will get so much data. It reads as zeros.
pub(super) fn create_blank(image: &Image, data_bytes: u64) -> Result<File> {
    discard(image)?;
    // What a deleted image of this name has left must not describe the new one.
    history::remove(image)?;
    allocate_staged(image, data_bytes)
}

/// Creates a staged image with an empty file system.
pub(super) fn create(image: &Image, bytes_per_inode: u32) -> Result<()> {
    let file = create_blank(image, image.bytes)?;
    let content = tempfile::tempdir()?;
    let data = content.path().join("data");
    fs::create_dir(&data)?;
    // Any user's pod can write, with or without `fsGroup`.
    fs::set_permissions(&data, Permissions::from_mode(0o777))?;
    // The file reads as zeros, and discarding would give its blocks back.
    let options = format!(
        "mkfs.ext4 -qF -m0 -b{BLOCK_BYTES} -I256 -i{bytes_per_inode} -Enodiscard,lazy_itable_init=1,lazy_journal_init=1 -d"
    );
    system::run(&Vec::from_iter(
        options
            .split(' ')
            .chain([&*content.path().to_string_lossy(), &image.path()]),
    ))?;
    Ok(file.sync_all()?)
}

/// The file with an image's ext4 file system. Mounts its container, if it has one.
pub(super) fn ext4_file(image: &Image) -> Result<String> {
    match image.is_in_container {
        true => Ok(Container::open(image)?.image()),
        false => Ok(image.path()),
    }
}

/// Excludes other operations on an image or a directory, until the file is closed.
pub(super) fn lock(path: &str) -> Result<File> {
    let file = File::open(path).with_context(|| format!("cannot open {path}"))?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    while file.try_lock().is_err() {
        ensure!(
            Instant::now() < deadline,
            "another operation is using the volume: try again"
        );
        thread::sleep(Duration::from_millis(20));
    }
    Ok(file)
}

/// Checks an image and puts it into service, in place of any other copy of its volume.
pub(super) fn publish(image: &Image) -> Result<Image> {
    let _lock = lock(&image.path())?;
    unmount(&image.volume)?;
    if Mounts::read()?.read_only.contains(&image.stem()) {
        Container::at(&image.stem()).close()?;
    }
    if image.is_staged && image.is_in_container {
        Container::open(image)?.activate()?;
    }
    let published = Image {
        is_staged: false,
        is_read_only: false,
        ..image.clone()
    };
    ensure!(
        !image.is_staged || !fs::exists(published.path())?,
        "{} exists already, and is not overwritten: repeat the move or the restore",
        published.path()
    );
    fs::rename(image.path(), published.path())?;
    File::open(directory())?.sync_all()?;
    let file = ext4_file(&published)?;
    if system::device(&file)?.is_none() {
        check(&file, "-p")?;
    }
    mount(&file, &mount_point(&image.volume))?;
    // It may have been moved or backed up while its growth waited for its pod.
    if has_unused_end(&file)? {
        resize(&published)?;
    }
    Ok(published)
}

/// Whether an ext4 file system is smaller than its file, by its superblock's `s_blocks_count_lo`. That covers 16 TiB.
fn has_unused_end(file: &str) -> Result<bool> {
    let file = File::open(file)?;
    let mut blocks = [0; 4];
    file.read_exact_at(&mut blocks, 1028)?;
    Ok(u64::from(u32::from_le_bytes(blocks)) < file.metadata()?.len() / BLOCK_BYTES)
}

pub(super) fn mount(file: &str, target: &str) -> Result<()> {
    system::create_directory(target)?;
    let mount = |device: &Path, barrier: u8| {
        // Zeroing inode tables would punch holes into the file.
        let options = format!("noinit_itable,errors=remount-ro,barrier={barrier}");
        nix::mount::mount(
            Some(device),
            target,
            Some("ext4"),
            MsFlags::MS_NODEV,
            Some(&*options),
        )
        .with_context(|| format!("cannot mount {target}: see `dmesg`"))
    };
    // A second device would give a file system that is still mounted elsewhere a second set of caches.
    if let Some(device) = system::device(file)? {
        return mount(device.as_ref(), 1);
    }
    let device = LoopDevice::attach(file.as_ref())?;
    mount(&device.path, u8::from(!device.is_write_through))
}

/// Unmounts the copy that is in service, and its container.
pub(super) fn unmount(volume: &str) -> Result<()> {
    let mounts = Mounts::read()?;
    let copy = mounts.images.get(volume);
    if copy.is_some() {
        ensure!(
            !mounts.pods.contains_key(volume),
            "a pod still uses {volume}"
        );
        // A frozen file system would outlive its mount.
        thaw(volume);
        nix::mount::umount(&*mount_point(volume))
            .with_context(|| format!("cannot unmount {volume}"))?;
    }
    // This also detaches the mount's copies in other namespaces.
    unless_missing(fs::remove_dir(mount_point(volume)))?;
    copy.map_or(Ok(()), |it| {
        Container::at(&format!("{volume}.{it}")).close()
    })
}

/// Returns whether a mounted volume was frozen. The caller holds its lock.
pub(super) fn thaw(volume: &str) -> bool {
    system::run(&["fsfreeze", "--unfreeze", &mount_point(volume)]).is_ok()
}

/// Makes a mounted volume's deleted files read as zeros, if they are a large part of the `written` bytes of its image. That only
/// makes a backup smaller, and the controller reports a reservation that cannot be renewed.
pub(super) fn trim(image: &Image, written: u64) {
    let used = image.used.unwrap_or(written);
    if written > used + used / 8 + (16 << 20) {
        let _ = system::run(&["fstrim", "--minimum=256K", &mount_point(&image.volume)]);
        let _ = renew_reservations(|it| it.volume == image.volume);
    }
}

/// Grows a mounted image. Returns `false` if that has to wait until no pod uses it.
pub(super) fn grow(image: &Image, bytes: u64) -> Result<bool> {
    let _lock = lock(&image.path())?;
    allocate(&Image {
        bytes,
        ..image.clone()
    })?;
    let file = ext4_file(image)?;
    if image.is_in_container {
        Container::open(image)?.expand(image)?;
        let inner = OpenOptions::new().write(true).open(&file)?;
        inner.set_len(bytes.max(inner.metadata()?.len()))?;
        inner.sync_all()?;
    }
    resize(image)
}

/// Makes a mounted file system fill its file. Returns `false` if that has to wait until no pod uses it. The caller holds its lock.
fn resize(image: &Image) -> Result<bool> {
    let online = system::device(&ext4_file(image)?)?.context("the volume is not mounted")?;
    system::run(&["losetup", "--set-capacity", &online])?;
    // It needs CAP_SYS_RESOURCE, which a host in a container lacks.
    if system::run(&["resize2fs", &online]).is_ok() {
        return Ok(true);
    }
    if Mounts::read()?.pods.contains_key(&image.volume) {
        return Ok(false);
    }
    unmount(&image.volume)?;
    let file = ext4_file(image)?;
    ensure!(system::device(&file)?.is_none(), "{online} is still in use");
    check(&file, "-fp")?;
    system::run(&["resize2fs", &file])?;
    mount(&file, &mount_point(&image.volume))?;
    Ok(true)
}

/// Deletes the images that match.
pub(super) fn delete(reason: Reason, is_obsolete: impl Fn(&Image) -> bool) -> Result<()> {
    for image in inventory()?.images.iter().filter(|it| is_obsolete(it)) {
        let _lock = lock(&image.path())?;
        remove(image, reason)?;
    }
    Ok(())
}

/// Deletes a staged copy, if it exists.
pub(super) fn discard(image: &Image) -> Result<()> {
    match fs::exists(image.path())? {
        true => remove(image, ORIGINAL_EXISTS),
        false => Ok(()),
    }
}

fn remove(image: &Image, reason: Reason) -> Result<()> {
    let asset = if image.is_staged {
        Asset::StagedCopy
    } else {
        Asset::VolumeData
    };
    let deletion = Deletion::decide(asset, image.path(), reason)?;
    if Mounts::read()?.images.get(&image.volume) == Some(&image.copy) {
        unmount(&image.volume)?;
    }
    if image.is_in_container {
        Container::at(&image.stem()).close()?;
    }
    unless_missing(fs::remove_file(unused_marker(image)))?;
    deletion.remove_file()?;
    history::remove(image)?;
    records::remove(image)
}

/// Reserves the blocks that the mounted images lack which match. `fstrim` punches holes into an image, and a write to a hole fails on
/// a full disk.
pub(super) fn renew_reservations(is_wanted: impl Fn(&Image) -> bool) -> Result<()> {
    let mut files = files()?;
    files.retain(|(image, _)| !image.is_staged && is_wanted(image));
    let short = files
        .iter()
        .filter(|(image, allocated)| image.is_in_container || *allocated < image.bytes);
    if short.clone().next().is_none() {
        return Ok(());
    }
    let (mounted, mut result) = (Mounts::read()?.images, Ok(()));
    for (image, allocated) in short.filter(|(it, _)| mounted.get(&it.volume) == Some(&it.copy)) {
        let copies = files.iter().filter(|(it, _)| it.volume == image.volume);
        let renewed = renew_reservation(image, *allocated, copies.count() == 1);
        result = result.and(renewed.with_context(|| format!("cannot reserve {}", image.path())));
    }
    result
}

/// A volume's only copy takes its blocks back even from a full disk. A second copy, and a container's margin, take only spare room.
fn renew_reservation(image: &Image, allocated: u64, is_only_copy: bool) -> Result<()> {
    let wanted = match image.is_in_container {
        true => Container::at(&image.stem()).reservation(image)?,
        false => image.bytes,
    };
    if allocated >= wanted {
        return Ok(());
    }
    let guaranteed = if is_only_copy { image.bytes } else { 0 };
    let limit = guaranteed.max(allocated + Space::read()?.spare());
    let file = OpenOptions::new().write(true).open(image.path())?;
    reserve(&file, wanted.min(limit))
}

/// Removes the marker by which an image expires.
pub(super) fn cancel_expiry(image: &Image) -> Result<()> {
    unless_missing(fs::remove_file(unused_marker(image)))
}

/// Unmounts an image that is out of service, and keeps it.
pub(super) fn retire(image: &Image) -> Result<()> {
    // The controller of 0.3.0 has set this marker on any image, and would delete the image after a rollback.
    cancel_expiry(image)?;
    if image.used.is_some() {
        let _lock = lock(&image.path())?;
        unmount(&image.volume)?;
    }
    Ok(())
}

/// Deletes a staged copy once it has been unused for [`KEEP_STAGED`].
pub(super) fn expire_staged(image: &Image) -> Result<()> {
    let marker = OpenOptions::new()
        .append(true)
        .create(true)
        .open(unused_marker(image))?;
    match marker.metadata()?.modified()?.elapsed() {
        Ok(age) if age > KEEP_STAGED => {
            lock(&image.path()).and_then(|_lock| remove(image, Reason::Expired(Expiry::Retention)))
        }
        _ => Ok(()),
    }
}

fn unused_marker(image: &Image) -> String {
    format!("{}/{}.unused", directory(), image.stem())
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

#[derive(Debug, thiserror::Error)]
#[error(
    "the file system is damaged: restore the claim, or stop gatehouse-storage and run e2fsck on the image: {0}"
)]
pub(super) struct Damaged(String);

/// Status 1 of e2fsck means that it has repaired everything.
fn check(file: &str, flags: &str) -> Result<()> {
    let line = ["e2fsck", flags, file].map(str::to_owned).into();
    let end = run::run(
        &Command {
            line,
            seconds: system::COMMAND_SECONDS,
            ..Command::default()
        },
        || false,
    );
    match end.status {
        Some(0 | 1) => {}
        Some(_) => bail!(Damaged(run::complaint(&end))),
        None => bail!("e2fsck did not finish: {}", run::complaint(&end)),
    }
    Ok(())
}
