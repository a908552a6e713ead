//! The client's files. They hold secrets, and several processes use them at once.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::NamedTempFile;

const MAX_LINKS: usize = 40;

pub(crate) fn home() -> Result<PathBuf> {
    std::env::home_dir().context("cannot find your home directory: set HOME")
}

/// A JSON file in the client's directory.
fn own(name: &str) -> Result<PathBuf> {
    let directory = match std::env::var_os("XDG_CONFIG_HOME").filter(|it| !it.is_empty()) {
        Some(directory) => directory.into(),
        None => home()?.join(".config"),
    };
    Ok(directory.join("gatehouse").join(name))
}

/// The default, if the file does not exist.
pub(crate) fn load<T: DeserializeOwned + Default>(name: &str) -> Result<T> {
    let file = own(name)?;
    let Some(bytes) = read(&file)? else {
        return Ok(T::default());
    };
    serde_json::from_slice(&bytes)
        .with_context(|| format!("{} is damaged: delete it, and log in again", file.display()))
}

/// Changes a file under a lock.
pub(crate) fn update<T: Serialize>(
    name: &str,
    load: impl FnOnce() -> Result<T>,
    change: impl FnOnce(&mut T),
) -> Result<()> {
    let lock = own("lock")?;
    create_parent(&lock)?;
    let held = File::create(&lock).and_then(|it| it.lock().map(|()| it));
    let _held = held.with_context(|| format!("cannot lock {}", lock.display()))?;
    let mut value = load()?;
    change(&mut value);
    replace(&own(name)?, &serde_json::to_string_pretty(&value)?)
}

pub(crate) fn read(file: &Path) -> Result<Option<Vec<u8>>> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => {
            Ok(Some(result.with_context(|| {
                format!("cannot read {}", file.display())
            })?))
        }
    }
}

/// Replaces a file, or the target of a link, in one step. Only its owner can read a new one.
fn replace(file: &Path, text: &str) -> Result<()> {
    refuse_special(file)?;
    let mut file = file.to_owned();
    // Unlike `canonicalize`, this follows a link whose target does not exist yet.
    for _ in 0..MAX_LINKS {
        let Ok(target) = fs::read_link(&file) else {
            break;
        };
        file = parent(&file).join(target);
    }
    let write = || {
        let temporary = beside(&file, text)?;
        if let Ok(old) = fs::metadata(&file) {
            temporary.as_file().set_permissions(old.permissions())?;
            #[cfg(unix)]
            {
                use std::os::unix::fs::{MetadataExt as _, fchown};
                // For `sudo -E`. Only root can give a file away.
                let _ = fchown(temporary.as_file(), Some(old.uid()), Some(old.gid()));
            }
        }
        io::Result::Ok(temporary.persist(&file)?)
    };
    match write() {
        // A mount point, such as a file that `docker run -v` passes in, cannot be replaced.
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => overwrite(&file, text),
        result => result
            .map(drop)
            .with_context(|| format!("cannot write {}", file.display())),
    }
}

/// Writes a file in place, so that its permissions apply and its links, mounts, owner and ACL stay. Only its owner can read a new one.
///
/// The file is never emptied. It grows before any of its old content changes, so that a full disk is noticed while that content is
/// whole, and the old content is written back after a failure. The padding is line feeds, which YAML and JSON ignore.
pub(crate) fn overwrite(file: &Path, text: &str) -> Result<()> {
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

fn set_content(file: &mut File, content: &[u8]) -> io::Result<()> {
    let mut padded = content.to_vec();
    padded.resize(content.len().max(file.metadata()?.len() as usize), b'\n');
    file.rewind()?;
    file.write_all(&padded)?;
    file.set_len(content.len() as u64)?;
    file.sync_all()
}

/// A device or a pipe would lose what is written to it, and replacing one would damage the system.
fn refuse_special(file: &Path) -> Result<()> {
    ensure!(
        file.is_file() || !file.exists(),
        "cannot write {}: it is not a regular file",
        file.display()
    );
    Ok(())
}

/// Writes a file that must not exist, unless it has this very text. Only its owner can read it.
pub(crate) fn create(file: &Path, text: &str) -> Result<()> {
    if read(file)?.is_some_and(|it| it == text.as_bytes()) {
        return Ok(());
    }
    let written = beside(file, text).and_then(|it| Ok(it.persist_noclobber(file)?));
    written
        .map(drop)
        .with_context(|| format!("cannot create {}", file.display()))
}

pub(crate) fn create_parent(file: &Path) -> Result<()> {
    let directory = parent(file);
    fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))
}

fn beside(file: &Path, text: &str) -> io::Result<NamedTempFile> {
    let mut temporary = NamedTempFile::new_in(parent(file))?;
    temporary.write_all(text.as_bytes())?;
    temporary.as_file().sync_all()?;
    Ok(temporary)
}

fn parent(file: &Path) -> &Path {
    file.parent()
        .filter(|it| *it != Path::new(""))
        .unwrap_or(Path::new("."))
}
