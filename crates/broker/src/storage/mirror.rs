//! Copies of a cluster's backup directory, taken while backups run.
//!
//! A copy counts only if the directory was the same before and after. It is then as consistent as after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::SystemTime;

use deletion::{Asset, Deletion, Expiry, Reason};
use serde::{Deserialize, Serialize};

use super::backups::{self, PARTIAL};

/// The directory, beside those of the clusters, for files that are being copied.
pub const INCOMING: &str = ".incoming";
pub(crate) const MAX_ROUNDS: usize = 10;

/// The files below a directory, by their relative paths.
pub(crate) type Listing = BTreeMap<PathBuf, Version>;

/// Tells a file from its replacement. No backup file changes in place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    pub(crate) bytes: u64,
    pub(crate) modified: SystemTime,
}

/// The directory that is copied.
pub(crate) trait Source {
    async fn list(&mut self) -> io::Result<Listing>;
    /// Creates `to` as a copy of a file, with its modification time. Does nothing if the file is gone.
    async fn fetch(&mut self, path: &Path, to: &Path) -> io::Result<()>;
}

impl Version {
    pub(crate) fn of(metadata: &fs::Metadata) -> io::Result<Self> {
        Ok(Self {
            bytes: metadata.len(),
            modified: metadata.modified()?,
        })
    }
}

/// Whether a path stays below the directory that it is joined to.
pub(crate) fn is_relative(path: &Path) -> bool {
    path.components()
        .all(|it| matches!(it, Component::Normal(_)))
        && path.file_name().is_some()
}

/// Leaves out a backup that is not verified yet. A missing directory is empty.
pub(crate) fn list(root: &Path) -> io::Result<Listing> {
    let (mut listing, mut directories) = (Listing::new(), vec![PathBuf::new()]);
    while let Some(directory) = directories.pop() {
        for entry in existing(fs::read_dir(root.join(&directory)))?
            .into_iter()
            .flatten()
        {
            let entry = entry?;
            let path = directory.join(entry.file_name());
            match existing(entry.metadata())? {
                Some(it) if it.is_dir() && path != Path::new(PARTIAL) => directories.push(path),
                Some(it) if it.is_file() => drop(listing.insert(path, Version::of(&it)?)),
                _ => {}
            }
        }
    }
    Ok(listing)
}

/// Makes `target` a copy of `source`. It changes only when `staging` has all new files, and keeps its files if the source has none.
///
/// `recorded` returns the files that must exist. If the source lacks one of those, it has lost it, so `target` keeps its own.
pub(crate) async fn copy(
    source: &mut impl Source,
    target: &Path,
    staging: &Path,
    recorded: impl AsyncFnOnce() -> io::Result<BTreeSet<PathBuf>>,
) -> io::Result<()> {
    let local = list(target)?;
    let mut wanted = source.list().await?;
    for _ in 0..MAX_ROUNDS {
        if wanted == local || wanted.is_empty() {
            return backups::remove_directory(staging);
        }
        if !wanted.keys().all(|it| is_relative(it)) {
            return Err(io::Error::other(
                "the listing has a path outside its directory",
            ));
        }
        let changed = Vec::from_iter(wanted.iter().filter(|it| local.get(it.0) != Some(it.1)));
        let staged = list(staging)?;
        for (path, _) in changed.iter().filter(|it| staged.get(it.0) != Some(it.1)) {
            let to = staging.join(path);
            backups::create_directory(to.parent().unwrap_or(staging))?;
            backups::remove_file(&to)?;
            source.fetch(path, &to).await?;
        }
        let (staged, after) = (list(staging)?, source.list().await?);
        if after == wanted && changed.iter().all(|it| staged.get(it.0) == Some(it.1)) {
            for (path, _) in changed {
                let to = target.join(path);
                backups::create_directory(to.parent().unwrap_or(target))?;
                fs::rename(staging.join(path), to)?;
            }
            let mut obsolete = Vec::from_iter(local.keys().filter(|it| !wanted.contains_key(*it)));
            if !obsolete.is_empty() {
                let recorded = recorded().await?;
                obsolete.retain(|path| !recorded.contains(*path));
            }
            for path in obsolete {
                let reason = Reason::Expired(Expiry::Unreferenced);
                Deletion::decide(Asset::BackupFile, target.join(path), reason)?.remove_file()?;
            }
            return backups::remove_directory(staging);
        }
        wanted = after;
    }
    Err(io::Error::other("the directory keeps changing"))
}

/// Fills `target`, on the same file system, with hard links to the backups of all clusters. Later backups do not change them.
///
/// # Errors
/// If a file cannot be linked.
pub fn freeze(directory: &Path, target: &Path) -> io::Result<()> {
    backups::remove_directory(target)?;
    backups::create_directory(target)?;
    for cluster in backups::clusters(directory)? {
        let (mut source, to) = (Links(directory.join(&cluster)), target.join(&cluster));
        let staging = target.join(INCOMING);
        if copy_locally(&mut source, &to, &staging).is_err() {
            // One tenant's constant backups must not stop the copy of all others.
            for path in list(&source.0)?.keys() {
                backups::create_directory(to.join(path).parent().unwrap_or(&to))?;
                existing(fs::remove_file(to.join(path)))?;
                source.link(path, &to.join(path))?;
            }
            backups::remove_directory(&staging)?;
        }
    }
    Ok(())
}

/// Makes the changes of a [`copy`] durable.
pub(crate) fn sync(directory: &Path) -> io::Result<()> {
    Ok(nix::unistd::syncfs(File::open(directory)?)?)
}

/// Runs a [`copy`] from a source on this host, which needs no runtime.
fn copy_locally(source: &mut impl Source, target: &Path, staging: &Path) -> io::Result<()> {
    let recorded = async || Ok(BTreeSet::new());
    match pin!(copy(source, target, staging, recorded))
        .poll(&mut Context::from_waker(Waker::noop()))
    {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("a local source never suspends"),
    }
}

struct Links(PathBuf);

impl Links {
    fn link(&self, path: &Path, to: &Path) -> io::Result<()> {
        existing(fs::hard_link(self.0.join(path), to)).map(drop)
    }
}

impl Source for Links {
    async fn list(&mut self) -> io::Result<Listing> {
        list(&self.0)
    }

    async fn fetch(&mut self, path: &Path, to: &Path) -> io::Result<()> {
        self.link(path, to)
    }
}

pub(crate) fn existing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory in which a backup replaces a pack and its index at one of the calls.
    struct Changing {
        links: Links,
        calls: usize,
        changes_at: usize,
        fails_at: usize,
    }

    fn write_backup(directory: &Path, number: usize) {
        let old = list(directory).unwrap();
        old.keys()
            .for_each(|it| fs::remove_file(directory.join(it)).unwrap());
        for kind in ["data", "index"] {
            fs::create_dir_all(directory.join(kind)).unwrap();
            fs::write(directory.join(format!("{kind}/{number}")), kind).unwrap();
        }
        fs::write(directory.join("record"), "x".repeat(number)).unwrap();
    }

    impl Changing {
        fn count(&mut self) -> io::Result<()> {
            self.calls += 1;
            if self.calls == self.changes_at {
                write_backup(&self.links.0, 3);
            }
            if self.calls == self.fails_at {
                return Err(ErrorKind::ConnectionReset.into());
            }
            Ok(())
        }
    }

    impl Source for Changing {
        async fn list(&mut self) -> io::Result<Listing> {
            self.count().and_then(|()| list(&self.links.0))
        }

        async fn fetch(&mut self, path: &Path, to: &Path) -> io::Result<()> {
            self.count().and_then(|()| self.links.link(path, to))
        }
    }

    #[test]
    fn a_copy_is_always_one_whole_state_of_its_source() {
        for (changes_at, fails_at) in (0..100).map(|it| (it / 10, it % 10)) {
            let root = tempfile::tempdir().unwrap();
            let [from, to, staging] = ["from", "to", "staging"].map(|it| root.path().join(it));
            write_backup(&to, 1);
            write_backup(&from, 2);
            let (old, links) = (list(&to).unwrap(), Links(from.clone()));
            let mut source = Changing {
                links,
                calls: 0,
                changes_at,
                fails_at,
            };
            let expected = match copy_locally(&mut source, &to, &staging) {
                Ok(()) => list(&from).unwrap(),
                Err(_) => old,
            };
            assert_eq!(list(&to).unwrap(), expected, "{changes_at} {fails_at}");
        }
    }

    #[test]
    fn a_source_that_has_lost_its_files_does_not_empty_the_copy() {
        let root = tempfile::tempdir().unwrap();
        let [from, to, staging] = ["from", "to", "staging"].map(|it| root.path().join(it));
        write_backup(&to, 1);
        copy_locally(&mut Links(from), &to, &staging).unwrap();
        assert_eq!(list(&to).unwrap().len(), 3);
    }

    #[test]
    fn no_path_leaves_its_directory() {
        for path in ["", "/etc/passwd", "../other", "data/../../other", "."] {
            assert!(!is_relative(Path::new(path)), "{path}");
        }
    }
}
