//! The used parts of an image as a tar archive, in GNU tar's sparse format 1.0. `tar --extract` turns it into `volume.img`.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom, Write};
use std::ops::Range;

use anyhow::{Context as _, Result, ensure};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

const BLOCK: u64 = 512;
const BUFFER_BYTES: u64 = 256 << 10;
/// How much is copied before the kernel is asked to write it back and to drop it from the page cache.
const CACHED_BYTES: u64 = 16 << 20;
/// Bounds the memory for a map from another host to 128 MiB.
const MAX_RANGES: u64 = 8 << 20;

/// Which parts of a file matter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Map {
    pub size: u64,
    /// In ascending order, and in whole blocks.
    pub ranges: Vec<Range<u64>>,
}

impl Map {
    pub(super) fn bytes(&self) -> u64 {
        self.ranges.iter().map(|it| it.end - it.start).sum()
    }

    /// The same map and data always give the same bytes.
    pub(super) fn archive(&self, file: &File, output: impl Write) -> Result<()> {
        let mut text = format!("{}\n", self.ranges.len() + 1).into_bytes();
        for range in &self.ranges {
            writeln!(text, "{}\n{}", range.start, range.end - range.start)?;
        }
        // An empty range marks the end of the file.
        writeln!(text, "{}\n0", self.size)?;
        text.resize(text.len().next_multiple_of(BLOCK as usize), 0);

        let mut tar = tar::Builder::new(output);
        let size = self.size.to_string();
        let fields = [
            ("GNU.sparse.major", "1"),
            ("GNU.sparse.minor", "0"),
            ("GNU.sparse.name", "volume.img"),
            ("GNU.sparse.realsize", &size),
        ];
        tar.append_pax_extensions(fields.map(|(key, value)| (key, value.as_bytes())))?;
        let mut header = tar::Header::new_ustar();
        header.set_mode(0o600);
        header.set_size(text.len() as u64 + self.bytes());
        tar.append_data(&mut header, "volume.img", &text[..])?;
        self.copy(file, |bytes| copy_exactly(file, tar.get_mut(), bytes))?;
        Ok(tar.finish()?)
    }

    /// Writes an archive's data to the file that `create` makes for its map.
    pub(super) fn extract(
        input: impl Read,
        create: impl FnOnce(&Self) -> Result<File>,
    ) -> Result<(Self, File)> {
        let mut archive = tar::Archive::new(input);
        // Raw, so that the extended header is skipped and not buffered.
        let mut entries = archive.entries()?.raw(true);
        entries.next().transpose()?;
        let mut entry = BufReader::new(entries.next().context("the archive has no image")??);
        let mut length = 0;
        let mut number = || {
            let mut line = String::new();
            length += entry.by_ref().take(21).read_line(&mut line)? as u64;
            line.trim_end()
                .parse::<u64>()
                .context("the image's map is invalid")
        };
        let count = number()?;
        ensure!(
            count <= MAX_RANGES,
            "the image has more than {MAX_RANGES} fragments"
        );
        let mut map = Self {
            size: 0,
            ranges: Vec::new(),
        };
        for _ in 0..count {
            let start = number()?;
            let end = start.checked_add(number()?).filter(|_| start >= map.size);
            map.size = end.context("the image's map is not in order")?;
            map.ranges.push(start..map.size);
        }
        map.ranges.pop_if(|it| it.is_empty());
        copy_exactly(
            &mut entry,
            io::sink(),
            length.next_multiple_of(BLOCK) - length,
        )?;
        let file = create(&map)?;
        map.copy(&file, |bytes| copy_exactly(&mut entry, &file, bytes))?;
        Ok((map, file))
    }

    /// Seeks to each part of the ranges, and passes its length to `transfer`. The disk writes while later parts arrive, and the
    /// pods' files stay cached.
    fn copy(&self, mut file: &File, mut transfer: impl FnMut(u64) -> io::Result<()>) -> Result<()> {
        let mut cached = 0;
        for range in &self.ranges {
            file.seek(SeekFrom::Start(range.start))?;
            for start in range.clone().step_by(CACHED_BYTES as usize) {
                let bytes = CACHED_BYTES.min(range.end - start);
                transfer(bytes)?;
                cached += bytes;
                if cached >= CACHED_BYTES {
                    posix_fadvise(
                        file,
                        0,
                        (start + bytes).cast_signed(),
                        PosixFadviseAdvice::POSIX_FADV_DONTNEED,
                    )?;
                    cached = 0;
                }
            }
        }
        Ok(())
    }
}

fn copy_exactly(mut input: impl Read, mut output: impl Write, mut left: u64) -> io::Result<()> {
    let mut buffer = vec![0; left.min(BUFFER_BYTES) as usize];
    while left > 0 {
        let chunk = &mut buffer[..left.min(BUFFER_BYTES) as usize];
        input.read_exact(chunk)?;
        output.write_all(chunk)?;
        left -= chunk.len() as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    /// An archive of the used blocks, and the file that it should give.
    fn archive(used: &[bool]) -> (Map, Vec<u8>, Vec<u8>) {
        let (mut file, mut expected) = (tempfile::tempfile().unwrap(), Vec::new());
        let mut map = Map {
            size: 0,
            ranges: Vec::new(),
        };
        for (byte, &is_used) in (1..).zip(used) {
            file.write_all(&[byte; BLOCK as usize]).unwrap();
            expected.extend([if is_used { byte } else { 0 }; BLOCK as usize]);
            map.ranges
                .extend(is_used.then(|| map.size..map.size + BLOCK));
            map.size += BLOCK;
        }
        let mut archive = Vec::new();
        map.archive(&file, &mut archive).unwrap();
        (map, archive, expected)
    }

    fn create(map: &Map) -> Result<File> {
        let file = tempfile::tempfile()?;
        file.set_len(map.size)?;
        Ok(file)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn gnu_tar_extracts_the_same_image(used in vec(any::<bool>(), 1..200)) {
            let (map, archive, expected) = archive(&used);
            let (found, mut file) = Map::extract(&archive[..], create).unwrap();
            let mut data = Vec::new();
            file.rewind().and_then(|()| file.read_to_end(&mut data)).unwrap();
            prop_assert!(found == map && data == expected);

            let directory = tempfile::tempdir().unwrap();
            fs::write(directory.path().join("a.tar"), archive).unwrap();
            prop_assert!(Command::new("tar").args(["-xf", "a.tar"]).current_dir(&directory).status().unwrap().success());
            prop_assert!(fs::read(directory.path().join("volume.img")).unwrap() == expected);
        }

        #[test]
        fn a_damaged_map_never_writes_beyond_the_allocated_size(at: Index, text in "[0-9\n]{1,24}") {
            let mut archive = archive(&[true, false, true, true, false]).1;
            let at = 3 * BLOCK as usize + at.index(30);
            archive.splice(at..at + text.len(), text.bytes());
            if let Ok((map, file)) = Map::extract(&archive[..], create) {
                prop_assert_eq!(file.metadata().unwrap().len(), map.size);
            }
        }
    }
}
