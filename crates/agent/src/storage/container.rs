//! The Btrfs file system around one ext4 image.
//!
//! Pods never see Btrfs. It keeps overwritten data until a whole extent is unused, so a database that has 60% of a Btrfs file
//! system can fill it. Inside a sparse file with room to spare, that costs space on the worker, which [`Container::compact`] frees.

use std::fs::{self, File};
use std::io::{self, Read as _, Write};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use deletion::{Asset, CopyLocation, Deletion, Reason};
use nix::fcntl::{FallocateFlags, fallocate};
use nix::mount::{MntFlags, umount, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::headroom::Headroom;
use super::mounts::{LIVE_IMAGE, Mounts};
use super::volume::{Image, ROOT};
use super::{prefetch, snapshot, stream, system};
use crate::host::run::SYSTEM_PATH;

/// The subvolume that is in service.
const LIVE: &str = "live";
/// A file with the name of the last snapshot that a staged copy has received.
const RECEIVED: &str = "received";
/// Exists from a compaction until the next snapshot. Writes then go to the blocks that the image has.
const COMPACT: &str = "compact";
/// Where the UUID is in the first superblock.
const UUID_OFFSET: u64 = 0x1_0020;
/// A container's file is this many times as long as its image, up to [`MAX_SPARE`] more, plus [`BASE`].
const FACTOR: u64 = 8;
/// ext4 limits a file to 16 TiB.
const MAX_SPARE: u64 = 7 << 39;
const BASE: u64 = 1 << 30;
/// How much of an image is rewritten before the old extents are freed.
const COMPACT_STEP: u64 = 256 << 20;

/// Why a snapshot or a staged copy can go: it can be made again.
pub(super) const ORIGINAL_EXISTS: Reason = Reason::VerifiedCopy(CopyLocation::Original);

/// A mounted container.
#[derive(Clone)]
pub(super) struct Container {
    root: String,
}

impl Container {
    /// Mounts it, if necessary.
    pub(super) fn open(image: &Image) -> Result<Self> {
        let container = Self::at(&image.stem());
        if !Mounts::read()?.containers.contains(&image.stem()) {
            // Without `nodatacow`, every write would leave a partly used extent. Discarding would give reserved blocks back.
            let options = "nosuid,noexec,noatime,nodatacow,nodiscard";
            system::mount(&image.path(), &container.root, "btrfs", options)?;
            // The controller shrinks it again if the disk is still full. A container that takes no writes must still be readable.
            let _ = btrfs(&["filesystem", "resize", "max", &container.root]);
        }
        Ok(container)
    }

    /// One that is mounted already.
    pub(super) fn at(stem: &str) -> Self {
        Self {
            root: format!("{}/{stem}", directory()),
        }
    }

    /// Formats an image's file.
    pub(super) fn create(image: &Image) -> Result<Self> {
        // With mixed block groups, neither data nor metadata can run out while the other has room, and a sync writes less.
        system::run(&[
            "mkfs.btrfs",
            "--quiet",
            "--nodiscard",
            "--mixed",
            &image.path(),
        ])?;
        Self::open(image)
    }

    /// Creates the ext4 image's file, empty.
    pub(super) fn create_image(&self, bytes: u64) -> Result<File> {
        btrfs(&["subvolume", "create", &self.path(LIVE)])?;
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(self.image())?;
        file.set_len(bytes)?;
        Ok(file)
    }

    /// The ext4 image that is in service.
    pub(super) fn image(&self) -> String {
        format!("{}{LIVE_IMAGE}", self.root)
    }

    pub(super) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.root)
    }

    /// Unmounts it. One that is still being sent is detached.
    pub(super) fn close(self) -> Result<()> {
        // The image's loop device is released a moment after its unmount.
        let is_unmounted = (0..20).any(|_| {
            let is_busy = umount(&*self.root) == Err(nix::errno::Errno::EBUSY);
            if is_busy {
                thread::sleep(Duration::from_millis(50));
            }
            !is_busy
        });
        if !is_unmounted {
            self.stop_senders();
            umount2(&*self.root, MntFlags::MNT_DETACH)?;
        }
        system::unless_missing(fs::remove_dir(&self.root))
    }

    /// Makes it use all of its file, which has grown.
    pub(super) fn expand(&self, image: &Image) -> Result<()> {
        let device = system::device(&image.path())?.context("the container is not mounted")?;
        system::run(&["losetup", "--set-capacity", &device])?;
        btrfs(&["filesystem", "resize", "max", &self.root])
    }

    pub(super) fn is_mounted(&self) -> bool {
        Path::new(&self.image()).exists()
    }

    pub(super) fn is_compact(&self) -> bool {
        Path::new(&self.path(COMPACT)).exists()
    }

    /// Marks its snapshots as being sent, until the file is closed.
    pub(super) fn begin_transfer(&self) -> Result<File> {
        let root = File::open(&self.root)?;
        root.lock_shared()?;
        Ok(root)
    }

    pub(super) fn is_in_transfer(&self) -> bool {
        File::open(&self.root).is_ok_and(|root| root.try_lock().is_err())
    }

    pub(super) fn headroom(&self, image: &Image) -> Result<Headroom> {
        let file = File::open(image.path())?;
        let metadata = file.metadata()?;
        let usage = nix::sys::statvfs::statvfs(&*self.image())?;
        let committed = (usage.blocks() - usage.blocks_free()) * usage.fragment_size();
        let uuid = read_uuid(&file).unwrap_or_default();
        let counter = |name| allocation_counter(&uuid, name).unwrap_or_default();
        // `statvfs` shows what the running transaction has taken, or has not freed yet, only after up to 30 seconds.
        let uncommitted = counter("mixed/bytes_reserved") + counter("mixed/bytes_pinned");
        let limit = usage.blocks() * usage.fragment_size();
        Ok(Headroom {
            // The first mebibyte has only the superblock.
            block_groups: limit
                .min(counter("mixed/total_bytes") + counter("system/total_bytes") + (1 << 20)),
            limit,
            volume: image.bytes,
            device: metadata.len(),
            used: committed + uncommitted,
            allocated: metadata.blocks() * 512,
        })
    }

    pub(super) fn sync(&self) -> Result<()> {
        Ok(nix::unistd::syncfs(File::open(&self.root)?)?)
    }

    pub(super) fn snapshots(&self) -> Result<Vec<String>> {
        let mut names = system::names(&self.root)?;
        names.retain(|it| snapshot::is_valid(it));
        Ok(names)
    }

    /// Takes a snapshot, and returns its name. The image must be frozen or unmounted: direct I/O could still change the snapshot.
    pub(super) fn snapshot(&self, owner: &str) -> Result<String> {
        let mut random = [0; 4];
        aws_lc_rs::rand::fill(&mut random)
            .ok()
            .context("cannot generate random bytes")?;
        let name = snapshot::name(owner, SystemTime::now(), u32::from_le_bytes(random));
        ensure!(snapshot::is_valid(&name), "invalid snapshot owner");
        system::unless_missing(fs::remove_file(self.path(COMPACT)))?;
        btrfs(&[
            "subvolume",
            "snapshot",
            "-r",
            &self.path(LIVE),
            &self.path(&name),
        ])?;
        Ok(name)
    }

    /// The size of a snapshot's image, and the bytes that it has.
    pub(super) fn measure(&self, snapshot: &str) -> Result<(u64, u64)> {
        let metadata = fs::symlink_metadata(self.path(&format!("{snapshot}/volume.img")))
            .ok()
            .filter(|it| it.is_file() && snapshot::is_valid(snapshot))
            .context("the snapshot has no image")?;
        Ok((metadata.len(), metadata.blocks() * 512))
    }

    /// Tries every snapshot that matches. One that is being sent cannot be deleted.
    pub(super) fn delete_snapshots(
        &self,
        reason: Reason,
        is_obsolete: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let mut result = Ok(());
        for name in self.snapshots()?.iter().filter(|it| is_obsolete(it)) {
            result = result.and(self.delete_subvolume(Asset::WorkerSnapshot, name, reason));
        }
        result
    }

    fn delete_subvolume(&self, asset: Asset, name: &str, reason: Reason) -> Result<()> {
        let path = self.path(name);
        Deletion::decide(asset, &path, reason)?.consume(&path)?;
        btrfs(&["subvolume", "delete", &path])
    }

    /// Writes a snapshot's stream, without its first `skip` bytes.
    pub(super) fn send(
        &self,
        snapshot: &str,
        parent: Option<&str>,
        skip: u64,
        output: &mut dyn Write,
    ) -> Result<()> {
        let (snapshot, parent) = (self.path(snapshot), parent.map(|it| self.path(it)));
        let mut line = vec!["btrfs", "--quiet", "send"];
        line.extend(parent.iter().flat_map(|it| ["-p", it]));
        line.push(&snapshot);
        let mut send = |advance: &mut dyn FnMut(u64)| {
            system::read_command(&line, |mut input| {
                io::copy(&mut input.by_ref().take(skip), &mut io::sink())?;
                let report = |sent| {
                    advance(sent);
                    Ok(())
                };
                stream::copy(input, &mut *output, report).map(drop)
            })
        };
        match &parent {
            Some(parent) => prefetch::during(&snapshot, parent, send),
            None => send(&mut |_| {}),
        }
    }

    /// Creates the snapshot whose stream `produce` writes, and keeps only that one.
    pub(super) fn receive(
        &self,
        snapshot: &str,
        produce: impl FnOnce(&mut dyn Write) -> Result<()>,
    ) -> Result<()> {
        let parent = self.received().filter(|it| it != snapshot);
        self.delete_snapshots(ORIGINAL_EXISTS, |it| Some(it) != parent.as_deref())?;
        // The stream is another worker's, and must not reach this host's files through a link.
        let line = ["btrfs", "--quiet", "receive", "--chroot", &self.root];
        system::write_command(&line, |mut input| produce(&mut input))?;
        self.measure(snapshot)?;
        self.sync()?;
        let mut marker = tempfile::NamedTempFile::new_in(&self.root)?;
        marker.write_all(snapshot.as_bytes())?;
        marker.persist(self.path(RECEIVED))?;
        self.sync()?;
        self.delete_snapshots(ORIGINAL_EXISTS, |it| it != snapshot)
    }

    /// The last snapshot that arrived completely.
    pub(super) fn received(&self) -> Option<String> {
        let name = fs::read_to_string(self.path(RECEIVED)).ok()?;
        self.measure(&name).is_ok().then_some(name)
    }

    /// Makes the received snapshot, if there is one, the data of a staged copy.
    pub(super) fn activate(&self) -> Result<()> {
        let Some(name) = self.received() else {
            return Ok(());
        };
        if fs::exists(self.path(LIVE))? {
            self.delete_subvolume(Asset::StagedCopy, LIVE, ORIGINAL_EXISTS)?;
        }
        btrfs(&["subvolume", "snapshot", &self.path(&name), &self.path(LIVE)])?;
        fs::remove_file(self.path(RECEIVED))?;
        self.delete_snapshots(ORIGINAL_EXISTS, |_| true)
    }

    /// Deletes all snapshots, and waits until their space is free. The next backup is then a full one.
    pub(super) fn drop_snapshots(&self) -> Result<()> {
        self.stop_senders();
        self.delete_snapshots(ORIGINAL_EXISTS, |_| true)?;
        // Unlike `sync`, this starts the cleaner at once.
        btrfs(&["filesystem", "sync", &self.root])?;
        btrfs(&["subvolume", "sync", &self.root])?;
        self.sync()
    }

    /// Rewrites the image, which frees the overwritten parts of its extents. That needs a container without snapshots:
    /// the result is false if one has been taken meanwhile. What `guard` returns lives for one step.
    pub(super) fn compact<G>(&self, guard: impl Fn() -> Result<G>) -> Result<bool> {
        let image = self.image();
        let size = fs::metadata(&image)?.len();
        // A step writes before it frees, and must fit into the headroom.
        let step = COMPACT_STEP.min((size / 4).next_multiple_of(1 << 20));
        let length = step.to_string();
        for start in (0..size).step_by(step as usize) {
            let _guard = guard()?;
            // A new snapshot would keep the old extents.
            if !self.snapshots()?.is_empty() {
                break;
            }
            let start = start.to_string();
            // Unless it is asked to compress, Btrfs skips a range that is large or has no neighbour to merge with, and each
            // such range keeps an old extent of up to 128 MiB. A `nodatacow` file stays uncompressed all the same.
            btrfs(&[
                "filesystem",
                "defragment",
                "-czlib",
                "-f",
                "-s",
                &start,
                "-l",
                &length,
                &image,
            ])?;
            self.sync()?;
        }
        // A snapshot that is taken after this check removes the marker itself.
        fs::write(self.path(COMPACT), "")?;
        if !self.snapshots()?.is_empty() {
            system::unless_missing(fs::remove_file(self.path(COMPACT)))?;
        }
        Ok(self.is_compact())
    }

    /// Gives the blocks beyond this offset back to the host. Unlike `fstrim`, it keeps those reserved that Btrfs uses next.
    pub(super) fn release_beyond(&self, image: &Image, offset: u64) -> Result<()> {
        let offset = offset.next_multiple_of(1 << 20);
        let file = File::options().write(true).open(image.path())?;
        // No other resize may let Btrfs write beyond the offset before the hole is punched.
        file.lock()?;
        let resizing = File::open(self.path(LIVE))?;
        resizing.lock()?;
        // Shrinking moves all data before the offset. Like a snapshot, that makes the next writes go to new blocks.
        btrfs(&["filesystem", "resize", &offset.to_string(), &self.root])?;
        system::unless_missing(fs::remove_file(self.path(COMPACT)))?;
        self.sync()?;
        let mode = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        let length = file.metadata()?.len().saturating_sub(offset);
        Ok(fallocate(
            &file,
            mode,
            offset.try_into()?,
            length.try_into()?,
        )?)
    }

    /// Lets Btrfs use only this much of its file, unless [`Container::release_beyond`] is at work.
    pub(super) fn set_limit(&self, bytes: u64) -> Result<()> {
        let resizing = File::open(self.path(LIVE))?;
        match resizing.try_lock() {
            Ok(()) => btrfs(&["filesystem", "resize", &bytes.to_string(), &self.root]),
            Err(_) => Ok(()),
        }
    }

    fn stop_senders(&self) {
        let prefix = format!("\0{}/", self.root);
        for name in system::names("/proc").unwrap_or_default() {
            let line = fs::read_to_string(format!("/proc/{name}/cmdline")).unwrap_or_default();
            if line.starts_with("btrfs\0--quiet\0send\0")
                && line.contains(&prefix)
                && let Ok(pid) = name.parse()
            {
                // It may have exited.
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
    }
}

/// Where containers are mounted. The controller creates it, which shows that it is new enough to mount them.
pub(super) fn directory() -> String {
    format!("{ROOT}/containers")
}

/// Whether the host has Btrfs and its tools.
pub(super) fn has_btrfs() -> bool {
    let is_installed = |program| {
        let mut directories = SYSTEM_PATH.split(':');
        directories.any(|it| Path::new(it).join(program).exists())
    };
    let is_loaded =
        || fs::read_to_string("/proc/filesystems").is_ok_and(|it| it.contains("\tbtrfs\n"));
    let is_module = || system::run(&["modprobe", "--dry-run", "btrfs"]).is_ok();
    is_installed("btrfs") && is_installed("mkfs.btrfs") && (is_loaded() || is_module())
}

/// Whether new images can get containers.
pub(super) fn is_supported() -> bool {
    Path::new(&directory()).is_dir() && has_btrfs()
}

/// The length of the container's file for an image of this size.
pub(super) fn file_length(image_bytes: u64) -> u64 {
    image_bytes + image_bytes.saturating_mul(FACTOR - 1).min(MAX_SPARE) + BASE
}

/// The inverse of [`file_length`].
pub(super) fn image_bytes(file_length: u64) -> u64 {
    let length = file_length.saturating_sub(BASE);
    (length / FACTOR).max(length.saturating_sub(MAX_SPARE))
}

fn read_uuid(device: &File) -> Result<String> {
    let mut bytes = [0; 16];
    device.read_exact_at(&mut bytes, UUID_OFFSET)?;
    let mut uuid = format!("{:032x}", u128::from_be_bytes(bytes));
    for position in [20, 16, 12, 8] {
        uuid.insert(position, '-');
    }
    Ok(uuid)
}

/// One of the kernel's counters of the space in a mounted container.
fn allocation_counter(uuid: &str, name: &str) -> Result<u64> {
    let text = fs::read_to_string(format!("/sys/fs/btrfs/{uuid}/allocation/{name}"))?;
    Ok(text.trim().parse()?)
}

fn btrfs(arguments: &[&str]) -> Result<()> {
    system::run(&[&["btrfs", "--quiet"], arguments].concat()).map(drop)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_containers_length_gives_its_images_size(mebibytes in 16..(12_u64 << 20), shift in 0..20_u32) {
            let bytes = (mebibytes >> shift).max(16) << 20;
            prop_assert_eq!(image_bytes(file_length(bytes)), bytes);
            prop_assert!(file_length(bytes) < 16 << 40);
        }
    }
}
