//! The Btrfs file system in which 0.3.0 has put a volume's image. It stays in service until the volume is converted.

use std::fs;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use deletion::{Asset, Deletion};
use nix::mount::{MntFlags, umount, umount2};
use nix::sys::statvfs::statvfs;

use super::mounts::{LIVE_IMAGE, Mounts};
use super::space::Space;
use super::volume::{Image, ORIGINAL_EXISTS, ROOT};
use super::{snapshot, system};

/// A container's file is this many times as long as its image, up to [`MAX_SPARE`] more, plus [`BASE`].
const FACTOR: u64 = 8;
/// ext4 limits a file to 16 TiB.
const MAX_SPARE: u64 = 7 << 39;
const BASE: u64 = 1 << 30;
/// Btrfs writes each block that a snapshot has had once to a new place, so a container reserves up to this much more than it uses.
const MAX_MARGIN: u64 = 2 << 30;

/// A mounted container.
pub(super) struct Container {
    root: String,
}

impl Container {
    /// Mounts it, if necessary.
    pub(super) fn open(image: &Image) -> Result<Self> {
        let container = Self::at(&image.stem());
        if !Mounts::read()?.containers.contains(&image.stem()) {
            // Discarding would give reserved blocks back.
            const OPTIONS: &str = "-oloop,nodev,nosuid,noexec,noatime,nodatacow,nodiscard";
            system::create_directory(&container.root)?;
            system::run(&["mount", "-tbtrfs", OPTIONS, &image.path(), &container.root])?;
            if let Some(device) = system::device(&image.path())? {
                // It avoids a second page cache, where the worker's file system supports it.
                let _ = system::run(&["losetup", "--direct-io=on", &device]);
            }
            // A container that takes no writes must still be readable.
            let _ = container.undo_shrinking(image);
        }
        Ok(container)
    }

    /// One that is mounted already.
    pub(super) fn at(stem: &str) -> Self {
        Self {
            root: format!("{ROOT}/containers/{stem}"),
        }
    }

    /// The ext4 image that is in service.
    pub(super) fn image(&self) -> String {
        format!("{}{LIVE_IMAGE}", self.root)
    }

    /// Unmounts it. One that is still being read is detached.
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
            umount2(&*self.root, MntFlags::MNT_DETACH)?;
        }
        system::unless_missing(fs::remove_dir(&self.root))
    }

    /// Makes it use all of its file, which may have grown.
    pub(super) fn expand(&self, image: &Image) -> Result<()> {
        let device = system::device(&image.path())?.context("the container is not mounted")?;
        system::run(&["losetup", "--set-capacity", &device])?;
        btrfs(&["filesystem", "resize", "max", &self.root])
    }

    /// The bytes that its file should have reserved.
    pub(super) fn reservation(&self, image: &Image) -> Result<u64> {
        let usage = statvfs(&*self.image())?;
        let used = (usage.blocks() - usage.blocks_free()) * usage.fragment_size();
        Ok(image.bytes.max(used + MAX_MARGIN.min(2 * image.bytes)))
    }

    /// Makes the snapshot that a move or a restore of 0.3.0 has sent, if there is one, the data of a staged copy.
    pub(super) fn activate(&self) -> Result<()> {
        let (marker, live) = (self.path("received"), self.path("live"));
        if let Ok(name) = fs::read_to_string(&marker)
            && !fs::exists(&live)?
        {
            btrfs(&["subvolume", "snapshot", &self.path(&name), &live])?;
        }
        system::unless_missing(fs::remove_file(marker))
    }

    /// Deletes the snapshots of 0.3.0, on which no backup builds, and undoes its shrinking.
    pub(super) fn maintain(&self, image: &Image) -> Result<()> {
        let names = system::names(&self.root)?;
        for name in names.iter().filter(|it| snapshot::is_valid(it)) {
            let path = self.path(name);
            Deletion::decide(Asset::WorkerSnapshot, &path, ORIGINAL_EXISTS)?.consume(&path)?;
            btrfs(&["subvolume", "delete", &path])?;
        }
        self.undo_shrinking(image)
    }

    /// On a full disk, 0.3.0 shrinks a container to the blocks that its file has. It is expanded once the disk has room again.
    fn undo_shrinking(&self, image: &Image) -> Result<()> {
        let usage = statvfs(&*self.image())?;
        let is_shrunk =
            usage.blocks() * usage.fragment_size() + (1 << 20) < file_length(image.bytes);
        if is_shrunk && !Space::read()?.is_full() {
            self.expand(image)?;
        }
        Ok(())
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.root)
    }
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
