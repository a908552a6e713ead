//! The loop device of an image.
//!
//! The loop driver turns each flush into an `fsync` of its file, which also commits the file's timestamp to the host's journal. A
//! [write-through](LoopDevice::is_write_through) device needs no flush, because each request is durable when it completes.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use nix::errno::Errno;
use nix::libc;
use nix::sys::stat::{major, minor};
use nix::sys::statfs::{EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, fstatfs};
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use crate::BLOCK_BYTES;

const LOOP_CONFIGURE: libc::Ioctl = 0x4c0a;
const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4c82;
const LO_FLAGS_AUTOCLEAR: u32 = 4;
const LO_FLAGS_DIRECT_IO: u32 = 16;
/// Other processes may take the free device first.
const MAX_ATTEMPTS: usize = 100;
/// Older loop drivers ignore the sync attribute of a file for direct I/O.
const MIN_WRITE_THROUGH_KERNEL: [u32; 2] = [6, 1];

/// A loop device that this process holds open. It is detached once it is neither open nor mounted.
pub struct LoopDevice {
    /// Its path in `/dev`.
    pub path: PathBuf,
    /// Whether each request of ext4 is durable when it completes, so that it needs no barriers.
    pub is_write_through: bool,
    _open: File,
}

/// One attachment of a loop device to a file, which may have ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    sysfs: PathBuf,
    /// The kernel's `diskseq`, which no other attachment has until the next boot.
    pub sequence: u64,
}

/// `struct loop_config` of `linux/loop.h`, with the fields that stay zero merged.
#[repr(C)]
struct LoopConfig {
    file: u32,
    block_size: u32,
    before_flags: [u32; 13],
    flags: u32,
    after_flags: [u64; 30],
}

const _: () = assert!(size_of::<LoopConfig>() == 304);

impl LoopDevice {
    /// Attaches a file with direct I/O, if its file system supports that, and write-through if that is known to be safe.
    ///
    /// # Errors
    /// If the file cannot be opened, or no loop device is available.
    pub fn attach(image: &Path) -> Result<Self> {
        let open = |flags| {
            let mut options = File::options();
            options.read(true).write(true).custom_flags(flags);
            let file = options.open(image);
            file.with_context(|| format!("cannot open {}", image.display()))
        };
        let mut file = open(0)?;
        // Earlier writes, as those of e2fsck, get no flush from the device either.
        file.sync_all()?;
        // The loop driver's direct writes follow the attribute, and ignore the flag.
        let is_write_through = supports_write_through(&file) && set_sync_attribute(&file).is_ok();
        if is_write_through {
            file = open(libc::O_DSYNC)?;
        }
        let control = File::open("/dev/loop-control").context("cannot open /dev/loop-control")?;
        let config = LoopConfig {
            file: file.as_raw_fd().cast_unsigned(),
            // Applications may use direct I/O with this alignment.
            block_size: 512,
            before_flags: [0; _],
            flags: LO_FLAGS_AUTOCLEAR | LO_FLAGS_DIRECT_IO,
            after_flags: [0; _],
        };
        for _ in 0..MAX_ATTEMPTS {
            // SAFETY: this request takes no argument.
            let number = unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE) };
            let path = PathBuf::from(format!("/dev/loop{}", Errno::result(number)?));
            let device = File::options().read(true).write(true).open(&path);
            let device = device.with_context(|| format!("cannot open {}", path.display()))?;
            // SAFETY: the kernel only reads `config`, which has the layout that it expects and outlives the call.
            let status = unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE, &config) };
            if Errno::result(status) != Err(Errno::EBUSY) {
                Errno::result(status)
                    .with_context(|| format!("cannot attach {}", path.display()))?;
                return Ok(Self {
                    path,
                    is_write_through,
                    _open: device,
                });
            }
        }
        anyhow::bail!("no loop device is free: try again")
    }
}

impl Attachment {
    /// The device of the file system that is mounted at this path.
    ///
    /// # Errors
    /// If that is not on a block device.
    pub fn of_mount(path: &Path) -> Result<Self> {
        let sysfs = sysfs_directory(fs::metadata(path)?.dev());
        let sequence = read_sequence(&sysfs)
            .with_context(|| format!("cannot find the device of {}", path.display()))?;
        Ok(Self { sysfs, sequence })
    }

    /// The sectors that the device has written, zeroed or discarded (`Documentation/block/stat.rst`). Fails if it was detached.
    pub(crate) fn changed_sectors(&self) -> Result<u64> {
        let stat = fs::read_to_string(self.sysfs.join("stat"))?;
        ensure!(
            read_sequence(&self.sysfs)? == self.sequence,
            "the volume was unmounted meanwhile: try again"
        );
        let field = |index| {
            let text = stat.split_whitespace().nth(index);
            anyhow::Ok(text.context("the device lacks a counter")?.parse::<u64>()?)
        };
        Ok(field(6)? + field(13)?)
    }
}

fn read_sequence(sysfs: &Path) -> Result<u64> {
    Ok(fs::read_to_string(sysfs.join("diskseq"))?.trim().parse()?)
}

fn sysfs_directory(device: u64) -> PathBuf {
    format!("/sys/dev/block/{}:{}", major(device), minor(device)).into()
}

/// Whether the file's file system makes a synchronous hole punch durable. Btrfs does not, and ext4 needs its journal for that.
///
/// ext4 does not do so for `FALLOC_FL_ZERO_RANGE`, but the loop driver uses that only for a request with `REQ_NOUNMAP`, which a
/// volume's file system never sends (`sb_issue_zeroout` in `linux/blkdev.h`).
fn supports_write_through(file: &File) -> bool {
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let version = kernel
        .split(['.', '-'])
        .map_while(|it| it.parse::<u32>().ok());
    version.ge(MIN_WRITE_THROUGH_KERNEL)
        && fstatfs(file).is_ok_and(|host| {
            // A part of a larger block would be zeroed in the page cache.
            host.block_size().unsigned_abs() <= BLOCK_BYTES
                && match host.filesystem_type() {
                    EXT4_SUPER_MAGIC => has_journal(file).unwrap_or(false),
                    other => other == XFS_SUPER_MAGIC,
                }
        })
}

/// Whether the ext4 file system of this file has one.
fn has_journal(file: &File) -> Option<bool> {
    let disk = fs::read_link(sysfs_directory(file.metadata().ok()?.dev())).ok()?;
    let attributes = Path::new("/sys/fs/ext4").join(disk.file_name()?);
    let task = fs::read_to_string(attributes.join("journal_task")).ok()?;
    Some(task.trim().parse::<u32>().is_ok())
}

/// As `chattr +S` does.
fn set_sync_attribute(file: &File) -> io::Result<()> {
    Ok(ioctl_setflags(file, ioctl_getflags(file)? | IFlags::SYNC)?)
}
