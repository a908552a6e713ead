//! Reads and writes a user's files that hold secrets, on any operating system.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

/// The user's home directory.
///
/// # Errors
/// It is unknown.
pub fn home() -> Result<PathBuf> {
    std::env::home_dir().context("cannot find your home directory: set HOME")
}

/// The file's content, or `None` if it does not exist.
///
/// # Errors
/// It cannot be read.
pub fn read(file: &Path) -> Result<Option<Vec<u8>>> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => {
            Ok(Some(result.with_context(|| {
                format!("cannot read {}", file.display())
            })?))
        }
    }
}

/// Writes a file in place, so that its permissions apply and its links, mounts, owner and ACL stay. Only its owner can read a new one.
///
/// The file is never emptied. It grows before any of its old content changes, so that a full disk is noticed while that content is
/// whole, and the old content is written back after a failure. The padding is line feeds, which YAML and JSON ignore.
///
/// # Errors
/// It is not a regular file, or cannot be written.
pub fn overwrite(file: &Path, text: &str) -> Result<()> {
    refuse_special(file)?;
    let write = || {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let mut open = options.open(file)?;
        let mut old = Vec::new();
        open.read_to_end(&mut old)?;
        let growth = vec![b'\n'; text.len().saturating_sub(old.len())];
        let grown = open.write_all(&growth);
        grown
            .and_then(|()| set_content(&mut open, text.as_bytes()))
            .inspect_err(|_| {
                let _ = open.set_len(old.len() as u64);
                let _ = set_content(&mut open, &old);
            })
    };
    write().with_context(|| format!("cannot write {}", file.display()))
}

#[cfg(unix)]
pub(crate) fn restrict_to_owner(file: &Path) -> Result<()> {
    use std::os::unix::fs::PermissionsExt as _;

    let restrict = || {
        let mode = fs::metadata(file)?.permissions().mode() & 0o700;
        fs::set_permissions(file, fs::Permissions::from_mode(mode))
    };
    restrict().with_context(|| format!("cannot make {} private to its owner", file.display()))
}

fn set_content(file: &mut File, content: &[u8]) -> io::Result<()> {
    let mut padded = content.to_vec();
    padded.resize(content.len().max(file.metadata()?.len() as usize), b'\n');
    file.rewind()?;
    file.write_all(&padded)?;
    file.set_len(content.len() as u64)?;
    file.sync_all()
}

/// A device or a pipe would lose what is written to it, and replacing one would damage the system.
///
/// # Errors
/// The file exists, and is not a regular file.
pub fn refuse_special(file: &Path) -> Result<()> {
    ensure!(
        file.is_file() || !file.exists(),
        "cannot write {}: it is not a regular file",
        file.display()
    );
    Ok(())
}

/// Creates the file's directory.
///
/// # Errors
/// It cannot be created.
pub fn create_parent(file: &Path) -> Result<()> {
    let directory = parent(file);
    fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))
}

/// The file's directory, which is `.` for a bare name.
#[must_use]
pub fn parent(file: &Path) -> &Path {
    file.parent()
        .filter(|it| *it != Path::new(""))
        .unwrap_or(Path::new("."))
}
