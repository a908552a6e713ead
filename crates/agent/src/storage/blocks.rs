//! Which parts of an ext4 image have to be copied.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::ops::Range;

use anyhow::Result;
use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::unistd::{Whence, lseek};

use super::sparse::Map;
use super::system::read_command;

pub(super) const BLOCK_BYTES: u64 = 4096;
/// Smaller gaps between used blocks are copied too, which keeps the map short.
const MIN_GAP: u64 = 256 << 10;

/// The blocks that were ever written. Of a frozen file system, only those in use: any other's bitmaps may be out of date.
pub(super) fn used_parts(file: &File, path: &str, is_frozen: bool) -> Result<Map> {
    // The loop device bypasses the page cache, and cached zeros count as data.
    let drop_cache = || posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    let mut map = Map {
        size: file.metadata()?.len(),
        ranges: Vec::new(),
    };
    drop_cache()?;
    let used = match is_frozen {
        true => read_command(&["dumpe2fs", path], |it| {
            used_ranges(BufReader::new(it), map.size)
        })?,
        false => used_ranges(std::io::empty(), map.size)?,
    };
    drop_cache()?;
    let mut data = 0..0;
    for Range { mut start, end } in used {
        while start < end {
            if data.end <= start {
                data = match lseek(file, start.cast_signed(), Whence::SeekData) {
                    Err(Errno::ENXIO) => return Ok(map),
                    found => {
                        found?.cast_unsigned()
                            ..lseek(file, found?, Whence::SeekHole)?.cast_unsigned()
                    }
                };
            }
            push(&mut map.ranges, start.max(data.start)..end.min(data.end));
            start = data.end;
        }
    }
    Ok(map)
}

/// Everything that dumpe2fs does not list as free, so an unknown format only costs time.
fn used_ranges(listing: impl BufRead, size: u64) -> Result<Vec<Range<u64>>> {
    let (mut used, mut start) = (Vec::new(), 0);
    for line in listing.split(b'\n') {
        let line = line?;
        let Some(free) = line.strip_prefix(b"  Free blocks: ") else {
            continue;
        };
        for (first, last) in str::from_utf8(free)?
            .split(", ")
            .filter_map(|it| it.split_once('-'))
        {
            push(&mut used, start..first.parse::<u64>()? * BLOCK_BYTES);
            start = (last.parse::<u64>()? + 1) * BLOCK_BYTES;
        }
    }
    push(&mut used, start..size);
    Ok(used)
}

fn push(ranges: &mut Vec<Range<u64>>, range: Range<u64>) {
    match ranges.last_mut() {
        _ if range.is_empty() => {}
        Some(last) if range.start < last.end + MIN_GAP => last.end = range.end,
        _ => ranges.push(range),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_free_ranges_are_left_out() {
        let listing = "Free blocks:   9-999\nGroup 0: (Blocks 0-999)\n  Free blocks: 3, 10-12, 100-999\n  Free inodes: 12-2048\n\
                       Group 1:\n  Free blocks: 1000-1499\nGroup 2:\n  Free blocks: \n";
        let used = used_ranges(listing.as_bytes(), 3000 * BLOCK_BYTES).unwrap();
        assert_eq!(
            used,
            [0..100 * BLOCK_BYTES, 1500 * BLOCK_BYTES..3000 * BLOCK_BYTES]
        );
    }
}
