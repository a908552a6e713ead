//! Reads and writes an image's file.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, PosixFadviseAdvice, fallocate, posix_fadvise};
use nix::unistd::{Whence, lseek};

use crate::diff::Change;
use crate::{BLOCK_BYTES, BlockSet};

/// How much is written before the kernel is asked to write it back and to drop it from the page cache.
const CACHED_BYTES: u64 = 16 << 20;

/// Reads past the page cache, as the loop device writes.
pub(crate) struct ImageReader {
    file: File,
}

impl ImageReader {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let direct = File::options()
            .read(true)
            .custom_flags(nix::libc::O_DIRECT)
            .open(path);
        let file = match direct {
            // The loop device then uses the page cache too.
            Err(error) if error.kind() == ErrorKind::InvalidInput => File::open(path),
            result => result,
        };
        let file = file.with_context(|| format!("cannot open {}", path.display()))?;
        Ok(Self { file })
    }

    pub(crate) fn blocks(&self) -> Result<u64> {
        let bytes = self.file.metadata()?.len();
        ensure!(
            bytes.is_multiple_of(BLOCK_BYTES),
            "the image's size is not a multiple of {BLOCK_BYTES} bytes"
        );
        Ok(bytes / BLOCK_BYTES)
    }

    /// The blocks that may be other than zero.
    pub(crate) fn written(&self) -> Result<BlockSet> {
        // A cached page of a reserved block would count as data.
        drop_cache(&self.file)?;
        let (mut blocks, mut end) = (BlockSet::new(), 0);
        loop {
            let start = match lseek(&self.file, end, Whence::SeekData) {
                Err(Errno::ENXIO) => return Ok(blocks),
                found => found?,
            };
            end = lseek(&self.file, start, Whence::SeekHole)?;
            let first = start.cast_unsigned() / BLOCK_BYTES;
            blocks.insert_range(first..end.cast_unsigned().div_ceil(BLOCK_BYTES));
        }
    }

    /// Reads `count` blocks into `buffer`, and returns the part of it that has them.
    pub(crate) fn read<'a>(
        &self,
        first: u64,
        count: u64,
        buffer: &'a mut Vec<u8>,
    ) -> io::Result<&'a [u8]> {
        let (bytes, alignment) = ((count * BLOCK_BYTES) as usize, BLOCK_BYTES as usize);
        buffer.resize(buffer.len().max(bytes + alignment), 0);
        let start = buffer.as_ptr().align_offset(alignment);
        let aligned = &mut buffer[start..start + bytes];
        self.file.read_exact_at(aligned, first * BLOCK_BYTES)?;
        Ok(aligned)
    }
}

/// The bytes of an image that have been written, and not discarded since.
///
/// # Errors
/// If the file cannot be read.
pub fn written_bytes(image: &Path) -> Result<u64> {
    Ok(ImageReader::open(image)?.written()?.len() * BLOCK_BYTES)
}

/// Applies changes to an image that is not in service. It never changes the file's size.
pub struct ImageWriter<'a> {
    file: &'a File,
    size: u64,
    cached: u64,
}

impl<'a> ImageWriter<'a> {
    /// # Errors
    /// If the file's size cannot be read.
    pub fn new(file: &'a File) -> Result<Self> {
        let size = file.metadata()?.len();
        Ok(Self {
            file,
            size,
            cached: 0,
        })
    }

    /// # Errors
    /// If the change is beyond the end of the image, or cannot be written.
    pub fn apply(&mut self, change: Change<'_>) -> Result<()> {
        let (offset, length) = match change {
            Change::Write { offset, data } => (offset, data.len() as u64),
            Change::Zero { offset, length } => (offset, length),
        };
        ensure!(
            offset.checked_add(length).is_some_and(|it| it <= self.size),
            "the stream has data beyond the end of the image"
        );
        let Change::Write { data, .. } = change else {
            let mode = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
            let (offset, length) = (offset.cast_signed(), length.cast_signed());
            return Ok(fallocate(self.file, mode, offset, length)?);
        };
        self.file.write_all_at(data, offset)?;
        self.cached += length;
        // The disk then writes while later parts arrive, and the pods' files stay cached.
        if self.cached >= CACHED_BYTES {
            self.cached = 0;
            drop_cache(self.file)?;
        }
        Ok(())
    }

    /// Makes the changes durable.
    ///
    /// # Errors
    /// The disk's.
    pub fn finish(self) -> Result<()> {
        self.file.sync_all()?;
        drop_cache(self.file)
    }
}

fn drop_cache(file: &File) -> Result<()> {
    let advice = PosixFadviseAdvice::POSIX_FADV_DONTNEED;
    Ok(posix_fadvise(file, 0, 0, advice)?)
}
