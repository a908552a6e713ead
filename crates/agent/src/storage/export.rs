//! Sends a volume as it was at one moment.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _, Seek as _, SeekFrom, Write};
use std::ops::Range;
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::unistd::{Whence, lseek};

use super::disk::{self, BLOCK_BYTES};
use super::pause::Pause;
use super::sparse::Map;
use super::stream;
use super::volume::{self, Location, ROOT, Store};
use crate::host::run::SYSTEM_PATH;

/// The longest time for which pods cannot write.
const MAX_PAUSE: Duration = Duration::from_secs(600);
/// The same if the caller has stopped them.
const MAX_TRANSFER: Duration = Duration::from_secs(7 * 86_400);
/// Smaller gaps between used blocks are copied too, which keeps the map short.
const MIN_GAP: u64 = 256 << 10;

type Producer = Box<dyn FnOnce(&mut dyn Write) -> Result<()>>;

/// Writes a result with the approximate size, and then the data as a tar archive.
///
/// Pods wait only for a local copy if there is room for one, and otherwise for the whole transfer.
pub(super) fn run(location: &Location, is_stopped: bool, mut output: impl Write) -> Result<()> {
    let prepared = match location.store {
        Store::Image(_) => image(location, is_stopped),
        Store::Directory(number) => {
            directory(&location.volume, volume::directory(number), is_stopped)
        }
    };
    match prepared {
        Ok((bytes, produce)) => {
            stream::write_result(&mut output, Ok(bytes))?;
            stream::send(output, None, produce)
        }
        Err(error) => stream::write_result::<()>(output, Err(error)),
    }
}

fn limit(is_stopped: bool) -> Duration {
    if is_stopped { MAX_TRANSFER } else { MAX_PAUSE }
}

fn image(location: &Location, is_stopped: bool) -> Result<(u64, Producer)> {
    let inventory = disk::inventory()?;
    let path = disk::path(
        &match inventory.image(location).context("its image is missing")? {
            image if image.used.is_some() => image.clone(),
            image => disk::publish(image)?,
        },
    );
    let mut file = disk::lock(&path)?;
    let pause = Pause::file_system(&location.volume, limit(is_stopped))?;
    let map = used_parts(&file, &path)?;
    let bytes = map.bytes();
    if is_stopped || bytes > inventory.room {
        return Ok((
            bytes,
            Box::new(move |output| map.archive(&file, output).and(pause.end())),
        ));
    }
    let mut snapshot = tempfile::tempfile_in(ROOT)?;
    for range in &map.ranges {
        file.seek(SeekFrom::Start(range.start))?;
        snapshot.seek(SeekFrom::Start(range.start))?;
        // This is copy_file_range, which shares the blocks on XFS and Btrfs.
        io::copy(&mut (&file).take(range.end - range.start), &mut snapshot)
            .context("cannot make a local copy")?;
    }
    pause.end()?;
    Ok((
        bytes,
        Box::new(move |output| map.archive(&snapshot, output)),
    ))
}

fn directory(volume: &str, path: String, is_stopped: bool) -> Result<(u64, Producer)> {
    // du fails if a file is deleted meanwhile, and still prints the sum.
    let usage = disk::system(&["sh", "-c", r#"cd "$0" && du -sxB1 . | cut -f1"#, &path])?;
    let bytes: u64 = usage.trim().parse()?;
    let lock = disk::lock(&path)?;
    let pause = Pause::pods(volume, limit(is_stopped))?;
    let archive = move |output: &mut dyn Write| {
        // The order and the headers are stable, so that unchanged files deduplicate.
        let flags = "tar --create --sparse --xattrs --numeric-owner --one-file-system --sort=name --format=posix \
                     --pax-option=exthdr.name=%d/PaxHeaders/%f,delete=atime,delete=ctime --directory";
        read_command(
            &Vec::from_iter(flags.split(' ').chain([&*path, "."])),
            |it| stream::copy(it, output, |_| Ok(())),
        )?;
        pause.end().map(|()| drop(lock))
    };
    if is_stopped || bytes > disk::inventory()?.room {
        return Ok((bytes, Box::new(archive)));
    }
    let mut snapshot =
        tempfile::tempfile_in(ROOT).or_else(|_| tempfile::tempfile_in("/var/lib"))?;
    archive(&mut snapshot)?;
    snapshot.rewind()?;
    Ok((
        bytes,
        Box::new(|output| stream::copy(snapshot, output, |_| Ok(())).map(drop)),
    ))
}

/// The blocks that the frozen file system uses, without those that were never written.
fn used_parts(file: &File, path: &str) -> Result<Map> {
    // The loop device bypasses the page cache, and cached zeros count as data.
    let drop_cache = || posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    let mut map = Map {
        size: file.metadata()?.len(),
        ranges: Vec::new(),
    };
    drop_cache()?;
    let used = read_command(&["dumpe2fs", path], |it| {
        used_ranges(BufReader::new(it), map.size)
    })?;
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

fn read_command<T>(line: &[&str], read: impl FnOnce(ChildStdout) -> Result<T>) -> Result<T> {
    let mut command = Command::new(line[0]);
    command
        .args(&line[1..])
        .env_clear()
        .env("PATH", SYSTEM_PATH)
        .stdout(Stdio::piped());
    let mut child = command
        .spawn()
        .with_context(|| format!("cannot run {}", line[0]))?;
    let value = read(child.stdout.take().expect("it is piped"));
    let status = child.wait()?;
    ensure!(
        status.success() || value.is_err(),
        "{} failed with {status}",
        line[0]
    );
    value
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
