//! The directories that hold the clusters' backups.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use config::broker::Backups;

/// The path of one of a cluster's backups.
#[must_use]
pub fn path(config: &Backups, cluster: &str, file: &str) -> PathBuf {
    config.directory.join(cluster).join(file)
}

/// Creates a directory, and its parents, for the broker's user alone.
pub(crate) fn create_directory(directory: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
}

/// Deletes all of a cluster's files but `kept`. That includes backups whose verification was interrupted.
pub(crate) fn retain(config: &Backups, cluster: &str, kept: &[&str]) -> io::Result<()> {
    for entry in fs::read_dir(config.directory.join(cluster))? {
        let entry = entry?;
        if !kept.iter().any(|it| entry.file_name() == **it) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Deletes a directory, if it exists.
pub(crate) fn remove_directory(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
