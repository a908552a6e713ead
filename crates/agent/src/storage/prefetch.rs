//! Reads a snapshot's changed extents ahead of `btrfs send`, which would wait for the disk once for each.
//!
//! It only fills the page cache, so a failure costs time and no data.

use std::fs::File;
use std::io::{BufRead, BufReader};

use anyhow::Result;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use super::system;

/// How far the reads are ahead of the stream.
const WINDOW: u64 = 32 << 20;

/// Runs `send`, which reports the bytes of its stream so far. `snapshot` and `parent` are paths.
pub(super) fn during(
    snapshot: &str,
    parent: &str,
    send: impl FnOnce(&mut dyn FnMut(u64)) -> Result<()>,
) -> Result<()> {
    let (mut send, mut result) = (Some(send), Ok(()));
    let _ = next_generation(parent).and_then(|generation| {
        let image = File::open(format!("{snapshot}/volume.img"))?;
        let advise = |(offset, length), advice| posix_fadvise(&image, offset, length, advice);
        let line = ["btrfs", "subvolume", "find-new", snapshot, &generation];
        system::read_command(&line, |listing| {
            let lines = BufReader::new(listing).lines().map_while(Result::ok);
            let (mut extents, mut requested) = (lines.filter_map(|it| extent(&it)), 0);
            let mut advance = |sent: u64| {
                while requested < sent + WINDOW
                    && let Some(extent) = extents.next()
                {
                    let _ = advise(extent, PosixFadviseAdvice::POSIX_FADV_WILLNEED);
                    requested += extent.1.unsigned_abs();
                }
            };
            result = send.take().map_or(Ok(()), |it| it(&mut advance));
            Ok(advise((0, 0), PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
        })
    });
    send.map_or(result, |it| it(&mut |_| {}))
}

/// The first generation whose extents a snapshot lacks.
fn next_generation(snapshot: &str) -> Result<String> {
    // No extent is this new, so the only line is "transid marker was N".
    let never = i64::MAX.to_string();
    let marker = system::run(&["btrfs", "subvolume", "find-new", snapshot, &never])?;
    let last = marker.split_whitespace().next_back().unwrap_or_default();
    Ok((last.parse::<u64>()? + 1).to_string())
}

/// The offset and the length in a line of `find-new`.
fn extent(line: &str) -> Option<(i64, i64)> {
    let words = Vec::from_iter(line.split(' ').take(7));
    let ["inode", _, "file", "offset", offset, "len", length] = words[..] else {
        return None;
    };
    Some((offset.parse().ok()?, length.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_extents_line_has_an_extent() {
        let line = "inode 257 file offset 1085440 len 4096 disk start 1037602816 offset 0 gen 42 flags NONE volume.img";
        assert_eq!(extent(line), Some((1_085_440, 4096)));
        assert_eq!(extent("transid marker was 42"), None);
    }

    #[test]
    fn the_stream_is_sent_if_the_extents_cannot_be_listed() {
        let error = during("/missing", "/missing", |_| anyhow::bail!("sent"));
        assert_eq!(error.unwrap_err().to_string(), "sent");
    }
}
