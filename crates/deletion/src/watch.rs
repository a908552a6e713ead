//! Tells the deletions that this process has decided from files that were lost.

use std::path::{self, Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

static WATCHES: Mutex<Vec<Weak<Decisions>>> = Mutex::new(Vec::new());

/// Collects the deletions that are decided in one directory, until it is dropped.
#[derive(Clone)]
pub struct DeletionWatch(Arc<Decisions>);

struct Decisions {
    directory: PathBuf,
    /// Their targets are relative to the directory.
    targets: Mutex<Vec<(PathBuf, Extent)>>,
}

/// How much of its target a deletion removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extent {
    /// The files that another program selects.
    Partial,
    /// All of it.
    Whole,
}

impl DeletionWatch {
    /// Starts to collect.
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        let decisions = Arc::new(Decisions {
            directory: absolute(directory),
            targets: Mutex::default(),
        });
        let mut watches = lock(&WATCHES);
        watches.retain(|watch| watch.strong_count() > 0);
        watches.push(Arc::downgrade(&decisions));
        Self(decisions)
    }

    /// The widest deletion that includes a file, whose path is relative to the directory.
    #[must_use]
    pub fn extent_at(&self, file: &Path) -> Option<Extent> {
        let targets = lock(&self.0.targets);
        let including = targets.iter().filter(|(path, _)| file.starts_with(path));
        including.map(|(_, extent)| *extent).max()
    }

    /// Whether no deletion has been decided.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        lock(&self.0.targets).is_empty()
    }
}

pub(crate) fn announce(target: &Path, extent: Extent) {
    let target = absolute(target);
    for watch in lock(&WATCHES).iter().filter_map(Weak::upgrade) {
        if let Ok(relative) = target.strip_prefix(&watch.directory) {
            lock(&watch.targets).push((relative.to_owned(), extent));
        }
    }
}

fn absolute(path: &Path) -> PathBuf {
    path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
