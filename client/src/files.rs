//! The client's files. They hold secrets, and several processes use them at once.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use kubeconfig::files::{create_parent, home, overwrite, parent, read, refuse_special};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::NamedTempFile;

const MAX_LINKS: usize = 40;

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

fn beside(file: &Path, text: &str) -> io::Result<NamedTempFile> {
    let mut temporary = NamedTempFile::new_in(parent(file))?;
    temporary.write_all(text.as_bytes())?;
    temporary.as_file().sync_all()?;
    Ok(temporary)
}
