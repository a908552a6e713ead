//! The file system that holds the backups.

use std::io::{self, Write as _};
use std::path::Path;

use nix::sys::statvfs::statvfs;
use serde::{Deserialize, Serialize};

/// What a copy leaves free on its disk, which may also hold etcd.
const COPY_RESERVE_BYTES: u64 = 1 << 30;
/// A new repository alone takes more than 260 inodes.
const MIN_FREE_INODES: u64 = 1000;

/// Its state at one time. The default is that of a disk that cannot be inspected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackupDisk {
    pub free_bytes: u64,
    pub total_bytes: u64,
    /// Whether new files can be written to it.
    pub is_writable: bool,
}

impl BackupDisk {
    pub(crate) fn inspect(directory: &Path) -> Self {
        let Ok(disk) = statvfs(directory) else {
            return Self::default();
        };
        // Btrfs has no fixed number of inodes, and reports none.
        let has_inodes = disk.files() == 0 || disk.files_available() >= MIN_FREE_INODES;
        let probe = || tempfile::tempfile_in(directory)?.write_all(b"\n");
        Self {
            free_bytes: disk.blocks_available() * disk.fragment_size(),
            total_bytes: disk.blocks() * disk.fragment_size(),
            is_writable: has_inodes && probe().is_ok(),
        }
    }

    /// The bytes that new backups may take.
    pub(crate) fn room_bytes(&self) -> u64 {
        let reserve = reserve_bytes(self.total_bytes);
        match self.is_writable {
            true => self.free_bytes.saturating_sub(reserve),
            false => 0,
        }
    }

    /// Fails unless a follower may download a file of this size.
    pub(crate) fn check_room_for_copy(&self, bytes: u64) -> io::Result<()> {
        if self.free_bytes < bytes.saturating_add(COPY_RESERVE_BYTES) {
            return Err(io::Error::other(
                "the backups' disk would have less than 1 GiB free: free some space",
            ));
        }
        Ok(())
    }
}

/// What the backups of volumes leave free on a disk of this size.
#[must_use]
pub fn reserve_bytes(total_bytes: u64) -> u64 {
    (total_bytes / 10).clamp(1 << 30, 10 << 30)
}
