//! The directories that hold the clusters' backups.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use config::broker::Backups;

/// Holds a cluster's backup until it is verified.
pub(super) const PARTIAL: &str = "new.partial";

/// The path of one of a cluster's backups.
#[must_use]
pub fn path(config: &Backups, cluster: &str, file: &str) -> PathBuf {
    config.directory.join(cluster).join(file)
}

/// The clusters that have a directory here.
pub(crate) fn clusters(directory: &Path) -> io::Result<BTreeSet<String>> {
    let mut names = names(directory)?;
    names.retain(|it| is_cluster(it));
    Ok(names)
}

pub(crate) fn is_cluster(name: &str) -> bool {
    name.len() == 10 && name.starts_with('k') && name.bytes().all(|it| it.is_ascii_alphanumeric())
}

/// The entries of a directory, if it exists.
pub(crate) fn names(directory: &Path) -> io::Result<BTreeSet<String>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeSet::new()),
        entries => entries?
            .map(|it| Ok(it?.file_name().to_string_lossy().into_owned()))
            .collect(),
    }
}

/// Creates a directory, and its parents, for the broker's user alone.
pub(crate) fn create_directory(directory: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
}

/// Adds the file that `write` makes, once that has succeeded, and returns its size with that result. An interrupted attempt leaves only
/// the directory [`PARTIAL`], which the next one deletes.
pub(crate) fn add<T, E>(
    directory: &Path,
    file: &str,
    write: impl FnOnce(&Path) -> Result<T, E>,
) -> io::Result<Result<(u64, T), E>> {
    let partial = directory.join(PARTIAL);
    remove_directory(&partial)?;
    create_directory(&partial)?;
    let (from, to) = (partial.join(file), directory.join(file));
    let result = match write(&from) {
        Ok(value) => {
            fs::rename(&from, &to)?;
            fs::File::open(directory)?.sync_all()?;
            Ok((fs::metadata(&to)?.len(), value))
        }
        Err(error) => Err(error),
    };
    remove_directory(&partial)?;
    Ok(result)
}

/// The size of all that a cluster's directory holds besides its backup files; zero if it does not exist.
pub(crate) fn volume_bytes(directory: &Path) -> io::Result<u64> {
    let mut total = 0;
    for name in names(directory)?
        .iter()
        .filter(|name| !name.ends_with(".backup"))
    {
        let path = directory.join(name);
        let metadata = fs::symlink_metadata(&path)?;
        total += if metadata.is_dir() {
            volume_bytes(&path)?
        } else {
            metadata.len()
        };
    }
    Ok(total)
}

/// The newest backup file in a cluster's directory.
pub(crate) fn newest(directory: &Path) -> Option<PathBuf> {
    let files = fs::read_dir(directory).ok()?.flatten().map(|it| it.path());
    files
        .filter(|it| it.extension().is_some_and(|it| it == "backup"))
        .max()
}

/// Deletes a file, if it exists.
pub(crate) fn remove_file(file: &Path) -> io::Result<()> {
    unless_missing(fs::remove_file(file))
}

/// Deletes a directory, if it exists.
#[expect(
    clippy::disallowed_methods,
    reason = "only for files in transit, and hard links"
)]
pub(crate) fn remove_directory(directory: &Path) -> io::Result<()> {
    unless_missing(fs::remove_dir_all(directory))
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
