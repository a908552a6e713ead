//! Where the items of a bundle lie: in a folder, or in a plain tar.

use std::collections::BTreeMap;
use std::fs::{self, File, FileType};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::archive::Held;
use super::archive::{self, Contents};

/// Longest manifest, of a bundle or of an image: some thousand items.
const LONGEST_MANIFEST: u64 = 1024 * 1024;
/// Deepest folder in a bundle.
const DEEPEST: usize = 16;

/// A folder or tar, and what was found in it.
#[derive(Debug)]
pub(super) struct Place {
    root: Root,
    contents: Contents,
}

#[derive(Debug)]
enum Root {
    Folder(PathBuf),
    Tar(Arc<File>),
}

impl Place {
    pub(super) fn open(path: &Path) -> Result<Self, String> {
        let unreadable = |error: io::Error| format!("cannot be read: {error}");
        let metadata = fs::metadata(path).map_err(unreadable)?;
        if metadata.is_dir() {
            let mut held = BTreeMap::new();
            walk(path, "", 0, &mut held).map_err(unreadable)?;
            let broken = None;
            return Ok(Self {
                root: Root::Folder(path.to_owned()),
                contents: Contents { held, broken },
            });
        }
        if !metadata.is_file() {
            return Err("is neither a directory nor a tar archive".to_owned());
        }
        Self::of_tar(File::open(path).map_err(unreadable)?)
    }

    /// A tar that is open already.
    pub(super) fn of_tar(file: File) -> Result<Self, String> {
        let mut start = [0; 6];
        let read = file.read_at(&mut start, 0).unwrap_or_default();
        if let Some(with) = compression(&start[..read]) {
            return Err(format!("is compressed with {with}: decompress it"));
        }
        let contents = archive::contents(&file);
        match &contents.broken {
            Some(reason) if contents.held.is_empty() => {
                Err(format!("is not a tar archive: {reason}"))
            }
            _ => Ok(Self {
                root: Root::Tar(Arc::new(file)),
                contents,
            }),
        }
    }

    /// Everything that is there but folders.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.contents.held.keys().map(String::as_str)
    }

    pub(super) fn held(&self, name: &str) -> Option<&Held> {
        self.contents.held.get(name)
    }

    /// Why a tar could not be read to its end.
    pub(super) fn broken(&self) -> Option<&str> {
        self.contents.broken.as_deref()
    }

    /// A file's bytes, as many as it had when the place was opened.
    pub(super) fn reader(&self, name: &str) -> io::Result<ItemReader> {
        let Some(&Held::File { offset, bytes }) = self.held(name) else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let file = match &self.root {
            Root::Folder(folder) => Arc::new(File::open(folder.join(name))?),
            Root::Tar(file) => Arc::clone(file),
        };
        Ok(ItemReader {
            file,
            offset,
            range: offset..offset + bytes,
        })
    }

    /// All of a file that is small by its nature.
    pub(super) fn read_small(&self, name: &str) -> Result<Vec<u8>, String> {
        match self.held(name) {
            None => {
                let why = self.broken().map(|why| format!(": {why}"));
                return Err(format!("contains no {name}{}", why.unwrap_or_default()));
            }
            Some(Held::Odd(what)) => return Err(format!("{name} is {what}")),
            Some(Held::File { bytes, .. }) if *bytes > LONGEST_MANIFEST => {
                return Err(format!("{name} is longer than {LONGEST_MANIFEST} bytes"));
            }
            Some(Held::File { .. }) => {}
        }
        let mut bytes = Vec::new();
        self.reader(name)
            .and_then(|mut reader| reader.read_to_end(&mut bytes))
            .map_err(|error| format!("{name} cannot be read: {error}"))?;
        Ok(bytes)
    }
}

/// Reads the bytes of one item.
#[derive(Debug)]
pub struct ItemReader {
    file: Arc<File>,
    offset: u64,
    /// Where the item is in the file.
    range: std::ops::Range<u64>,
}

impl Read for ItemReader {
    /// Whoever was told a size gets as many bytes or an error.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.range.end.saturating_sub(self.offset);
        let wanted = usize::try_from(left).map_or(buffer.len(), |it| it.min(buffer.len()));
        if wanted == 0 {
            return Ok(0);
        }
        let read = self.file.read_at(&mut buffer[..wanted], self.offset)?;
        if read == 0 {
            let reason = "is truncated";
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, reason));
        }
        self.offset += read as u64;
        Ok(read)
    }
}

impl io::Seek for ItemReader {
    fn seek(&mut self, to: io::SeekFrom) -> io::Result<u64> {
        let offset = match to {
            io::SeekFrom::Start(by) => self.range.start.checked_add(by),
            io::SeekFrom::Current(by) => self.offset.checked_add_signed(by),
            io::SeekFrom::End(by) => self.range.end.checked_add_signed(by),
        };
        let offset = offset.filter(|it| *it >= self.range.start);
        self.offset = offset.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.offset - self.range.start)
    }
}

/// By which program a file was compressed, if its first bytes say so.
pub(super) fn compression(start: &[u8]) -> Option<&'static str> {
    let known: [(&[u8], &str); 4] = [
        (b"\x1f\x8b", "gzip"),
        (b"\x28\xb5\x2f\xfd", "zstd"),
        (b"\xfd7zXZ\0", "xz"),
        (b"BZh", "bzip2"),
    ];
    let found = known.iter().find(|(magic, _)| start.starts_with(magic));
    found.map(|(_, name)| *name)
}

/// Notes all files below a folder. Links are noted as such and never followed.
fn walk(
    folder: &Path,
    prefix: &str,
    depth: usize,
    held: &mut BTreeMap<String, Held>,
) -> io::Result<()> {
    if depth > DEEPEST {
        return Err(io::Error::other(format!("{prefix} is nested too deeply")));
    }
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        let kind = entry.file_type()?;
        if kind.is_dir() {
            walk(&entry.path(), &format!("{name}/"), depth + 1, held)?;
        } else if kind.is_file() {
            let (offset, bytes) = (0, entry.metadata()?.len());
            held.insert(name, Held::File { offset, bytes });
        } else {
            held.insert(name, Held::Odd(odd(kind)));
        }
    }
    Ok(())
}

/// What something is that is neither file nor folder.
pub(super) fn odd(kind: FileType) -> &'static str {
    if kind.is_symlink() {
        "a link"
    } else if kind.is_fifo() || kind.is_socket() {
        "a pipe or socket"
    } else {
        "a device"
    }
}
