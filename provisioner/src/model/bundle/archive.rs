//! Finds what lies where in a plain tar, by seeking: none of its content is read.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};

use tar::{Archive, EntryType};

/// Most bytes of headers that are read. An entry has 512 to 1,536 of them, and the tar crate keeps long names in memory.
const MOST_HEADERS: u64 = 16 * 1024 * 1024;

/// What is in a tar.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// By name, without `./` in front. Folders are left out.
    pub(super) held: BTreeMap<String, Held>,
    /// Why the tar could not be read to its end. What stands before that place is in `held`.
    pub(super) broken: Option<String>,
}

/// Looks through a tar.
pub(super) fn contents(file: &File) -> Contents {
    let mut contents = Contents::default();
    if let Err(error) = gather(file, &mut contents) {
        contents.broken = Some(match error.kind() {
            // The tar crate quotes what it could not read, which may be anything.
            io::ErrorKind::Other | io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => {
                "a header is corrupt".to_owned()
            }
            _ => error.to_string(),
        });
    }
    contents
}

fn gather(mut file: &File, contents: &mut Contents) -> io::Result<()> {
    let length = file.metadata()?.len();
    file.rewind()?;
    let headers = Headers {
        file,
        left: MOST_HEADERS,
    };
    for entry in Archive::new(headers).entries_with_seek()? {
        let entry = entry?;
        let kind = entry.header().entry_type();
        if matches!(kind, EntryType::Directory | EntryType::XGlobalHeader) {
            continue;
        }
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let name = name.trim_start_matches("./").to_owned();
        let (offset, bytes) = (entry.raw_file_position(), entry.size());
        let held = match kind {
            EntryType::Regular | EntryType::Continuous => Held::File { offset, bytes },
            EntryType::Symlink | EntryType::Link => Held::Odd("a link"),
            EntryType::GNUSparse => Held::Odd("a sparse file: create the archive without --sparse"),
            _ => Held::Odd("not a regular file"),
        };
        let end = offset.checked_add(bytes);
        if matches!(held, Held::File { .. }) && end.is_none_or(|end| end > length) {
            let reason = format!("it is truncated in the middle of {name}");
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, reason));
        }
        // Some programs unpack the last one and some the first: neither is right.
        let doubled = contents.held.contains_key(&name);
        let held = if doubled {
            Held::Odd("in the archive twice")
        } else {
            held
        };
        contents.held.insert(name, held);
    }
    Ok(())
}

/// Reads headers, and passes over everything else by seeking. Bounded: a size in a header is nothing to believe.
struct Headers<'a> {
    file: &'a File,
    left: u64,
}

impl Read for Headers<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read(buffer)?;
        self.left = self.left.checked_sub(read as u64).ok_or_else(|| {
            let reason = "its headers exceed 16 MiB: too many files, or names that are too long";
            io::Error::new(io::ErrorKind::FileTooLarge, reason)
        })?;
        Ok(read)
    }
}

impl Seek for Headers<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

/// What is found under a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Held {
    /// A file.
    File {
        /// Where it begins in the tar; 0 in a folder.
        offset: u64,
        /// Its size.
        bytes: u64,
    },
    /// What no item can be, in words: `a link`.
    Odd(&'static str),
}
