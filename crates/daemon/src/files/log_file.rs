//! A log file that is appended to, and that logrotate may rename or delete.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};

/// An open log file and its path.
#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    file: File,
}

impl LogFile {
    /// Opens the file for appending; creates it with mode 0600.
    ///
    /// # Errors
    /// It cannot be written, or is not a regular file.
    pub fn open(path: &Path) -> io::Result<Self> {
        // Checked first, because opening a pipe would wait for a reader.
        exists(path)?;
        let mut options = OpenOptions::new();
        let file = options.append(true).create(true).mode(0o600).open(path)?;
        let path = path.to_owned();
        Ok(Self { path, file })
    }

    /// Whether this user could open it. Creates nothing.
    ///
    /// # Errors
    /// As [`LogFile::open`].
    pub fn check(path: &Path) -> io::Result<()> {
        let directory = path.parent().filter(|it| !it.as_os_str().is_empty());
        let directory = directory.unwrap_or(Path::new("."));
        Ok(access(
            if exists(path)? { path } else { directory },
            AccessFlags::W_OK,
        )?)
    }

    /// Where it was opened.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens the path again if the file is no longer there. Returns whether it did.
    ///
    /// # Errors
    /// As [`LogFile::open`]. The previous file then stays open.
    pub fn reopen_if_moved(&mut self) -> io::Result<bool> {
        let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let there = fs::metadata(&self.path).map(identity).ok();
        if there.is_some() && there == self.file.metadata().map(identity).ok() {
            return Ok(false);
        }
        *self = Self::open(&self.path)?;
        Ok(true)
    }
}

/// Fails if the path is something other than a regular file.
fn exists(path: &Path) -> io::Result<bool> {
    match fs::metadata(path) {
        Ok(metadata) if !metadata.is_file() => Err(io::Error::other("it is not a regular file")),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        found => Ok(found.is_ok()),
    }
}

impl Write for LogFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
