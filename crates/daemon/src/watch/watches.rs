//! What the kernel tells about files, by one inotify instance for the whole process.
//!
//! Watches are plenty, but instances belong to a user, who may have few of them
//! (`fs.inotify.max_user_instances`, 128 by default). So all watchers share one, with one watch for
//! each folder, and one thread hands on what it tells.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor};
use tokio::sync::mpsc;

/// Changes, and nothing else. Whoever is told of opened files, too, is woken by every look, and a
/// thousand watchers of one folder keep each other awake for ever. Nor is each write one: a file
/// counts when its writer closes it, and somebody's log in the folder never does.
const CHANGES: AddWatchFlags = AddWatchFlags::IN_ATTRIB
    .union(AddWatchFlags::IN_CREATE)
    .union(AddWatchFlags::IN_CLOSE_WRITE)
    .union(AddWatchFlags::IN_MOVE)
    .union(AddWatchFlags::IN_DELETE)
    .union(AddWatchFlags::IN_MOVE_SELF)
    .union(AddWatchFlags::IN_DELETE_SELF);

/// Beyond so many changed paths, everything is looked at.
const MAX_HINTED: usize = 256;

static SHARED: Mutex<Shared> = Mutex::new(Shared {
    inotify: None,
    listeners: BTreeMap::new(),
    numbers: 0,
});

/// The folders that the kernel tells one watcher about.
pub(super) struct Watches {
    /// Told of changes.
    hints: Arc<Hints>,
    number: u64,
    folders: BTreeSet<WatchDescriptor>,
    refused: bool,
}

/// What the kernel has told one watcher since its last look.
struct Hints {
    sender: mpsc::Sender<()>,
    /// `None`: more has changed than can be named.
    paths: Mutex<Option<BTreeSet<PathBuf>>>,
}

/// What all watchers of the process have in common.
struct Shared {
    /// `None`: nobody has needed it yet, or there was none left.
    inotify: Option<Arc<Inotify>>,
    /// Who hears of which folder, by the number of their [`Watches`].
    listeners: BTreeMap<(WatchDescriptor, u64), (PathBuf, Arc<Hints>)>,
    /// Numbers that were given out.
    numbers: u64,
}

impl Watches {
    pub(super) fn new(hint: mpsc::Sender<()>) -> Self {
        let mut shared = Shared::lock();
        shared.numbers += 1;
        Self {
            hints: Arc::new(Hints {
                sender: hint,
                paths: Mutex::new(None),
            }),
            number: shared.numbers,
            folders: BTreeSet::new(),
            refused: false,
        }
    }

    /// The paths that the kernel has named since the last call. `None` if any other may have changed too.
    pub(super) fn take_hinted(&self) -> Option<BTreeSet<PathBuf>> {
        self.hints.paths().replace(BTreeSet::new())
    }

    /// Watches the folders of these paths, and no others. Says how long that took.
    pub(super) fn set(&mut self, sources: &[PathBuf]) -> Duration {
        let begun = Instant::now();
        let wanted: BTreeSet<&Path> = sources.iter().map(|source| folder(source)).collect();
        let mut watched = BTreeSet::new();
        let mut shared = Shared::lock();
        for folder in wanted {
            // Those that are watched already, too: another folder may have taken their place.
            match shared.listen(folder, self.number, &self.hints) {
                Ok(watch) => drop(watched.insert(watch)),
                // It may come yet: every look tries again.
                Err(Errno::ENOENT | Errno::ENOTDIR) => {}
                Err(error) if !self.refused => {
                    // Said once.
                    self.refused = true;
                    let folder = folder.display();
                    tracing::warn!(%folder, error = cause(error), "cannot watch the directory: falling back to polling");
                }
                Err(_) => {}
            }
        }
        for &left in self.folders.difference(&watched) {
            shared.leave(left, self.number);
        }
        self.folders = watched;
        begun.elapsed()
    }
}

impl Hints {
    fn add(&self, path: Option<PathBuf>) {
        let mut paths = self.paths();
        match (&mut *paths, path) {
            (Some(paths), Some(path)) if paths.len() < MAX_HINTED => drop(paths.insert(path)),
            _ => *paths = None,
        }
        // Full: there is a hint already.
        let _ = self.sender.try_send(());
    }

    fn paths(&self) -> MutexGuard<'_, Option<BTreeSet<PathBuf>>> {
        self.paths.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        let mut shared = Shared::lock();
        for &folder in &self.folders {
            shared.leave(folder, self.number);
        }
    }
}

impl Shared {
    fn lock() -> MutexGuard<'static, Self> {
        // Nothing in here panics between two changes that belong together.
        SHARED.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has a listener told of changes in a folder. For the same folder it is the same watch, whoever
    /// asks, how often, and by which path.
    fn listen(
        &mut self,
        folder: &Path,
        number: u64,
        hints: &Arc<Hints>,
    ) -> nix::Result<WatchDescriptor> {
        let only_folders = CHANGES | AddWatchFlags::IN_ONLYDIR;
        let watch = self.inotify()?.add_watch(folder, only_folders)?;
        self.listeners
            .insert((watch, number), (folder.to_owned(), Arc::clone(hints)));
        Ok(watch)
    }

    /// Tells a listener no more; the last one takes the watch along.
    fn leave(&mut self, watch: WatchDescriptor, number: u64) {
        self.listeners.remove(&(watch, number));
        let others = (watch, 0)..=(watch, u64::MAX);
        if let (None, Some(inotify)) = (self.listeners.range(others).next(), &self.inotify) {
            // Fails if the folder is gone, and the watch with it. Its number is not given out again.
            let _ = inotify.rm_watch(watch);
        }
    }

    /// The process's instance, and a thread that reads it. Both stay until the process ends.
    fn inotify(&mut self) -> nix::Result<&Inotify> {
        let inotify = match self.inotify.take() {
            Some(inotify) => inotify,
            None => start()?,
        };
        Ok(self.inotify.insert(inotify))
    }
}

fn start() -> nix::Result<Arc<Inotify>> {
    let inotify = Arc::new(Inotify::init(InitFlags::IN_CLOEXEC)?);
    let reader = Arc::clone(&inotify);
    thread::Builder::new()
        .name("file-changes".to_owned())
        .spawn(move || hand_on(&reader))
        // What it says when there is no thread left.
        .map_err(|_| Errno::EAGAIN)?;
    Ok(inotify)
}

/// Tells those who listen, for ever.
fn hand_on(inotify: &Inotify) {
    loop {
        let events = match inotify.read_events() {
            Ok(events) => events,
            Err(Errno::EINTR) => continue,
            Err(error) => {
                tracing::error!(%error, "file change notifications failed: falling back to polling");
                return;
            }
        };
        let shared = Shared::lock();
        for event in events {
            if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
                shared
                    .listeners
                    .values()
                    .for_each(|(_, hints)| hints.add(None));
            }
            for (_, (folder, hints)) in shared.listeners.range((event.wd, 0)..=(event.wd, u64::MAX))
            {
                // A source without a directory is not spelled `./NAME`.
                let folder = folder
                    .strip_prefix(".")
                    .ok()
                    .filter(|it| it.as_os_str().is_empty())
                    .unwrap_or(folder);
                hints.add(event.name.as_ref().map(|name| folder.join(name)));
            }
        }
    }
}

/// The folder that tells of a source.
fn folder(source: &Path) -> &Path {
    match source.parent() {
        _ if source.is_dir() => source,
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    }
}

/// What the kernel means here; its usual words are about open files and full disks.
fn cause(error: Errno) -> &'static str {
    match error {
        Errno::EMFILE => "inotify instance limit reached: see fs.inotify.max_user_instances",
        Errno::ENOSPC => "inotify watch limit reached: see fs.inotify.max_user_watches",
        error => error.desc(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::io::Write as _;
    use std::os::unix::fs::MetadataExt;
    use tokio::sync::mpsc::Receiver;
    use tokio::time::timeout;

    /// A watcher of one folder.
    fn watch(folder: &Path) -> (Watches, Receiver<()>) {
        let (hint, hints) = mpsc::channel(1);
        let mut watches = Watches::new(hint);
        watches.set(&[folder.to_owned()]);
        (watches, hints)
    }

    async fn told(hints: &mut Receiver<()>) {
        let told = timeout(Duration::from_secs(20), hints.recv()).await;
        assert_eq!(told, Ok(Some(())), "nobody tells of a change");
    }

    /// The process's inotify instances: for each, what `/proc` tells of its watches.
    fn instances() -> Vec<String> {
        let mut instances = Vec::new();
        for entry in fs::read_dir("/proc/self/fd").unwrap() {
            let entry = entry.unwrap();
            // Other tests close theirs meanwhile.
            let link = fs::read_link(entry.path()).unwrap_or_default();
            if link == Path::new("anon_inode:inotify") {
                let info = Path::new("/proc/self/fdinfo").join(entry.file_name());
                instances.push(fs::read_to_string(info).unwrap());
            }
        }
        instances
    }

    #[tokio::test]
    async fn two_watchers_of_a_folder_share_one_instance_and_one_watch() {
        let folder = tempfile::tempdir().unwrap();
        let (first, mut first_hints) = watch(folder.path());
        let (second, mut second_hints) = watch(&folder.path().join("."));
        let inode = format!(" ino:{:x} ", fs::metadata(folder.path()).unwrap().ino());
        let watches = || {
            let instances = instances();
            assert_eq!(instances.len(), 1, "{instances:?}");
            instances[0].matches(&inode).count()
        };
        assert_eq!(watches(), 1);
        fs::write(folder.path().join("a"), "").unwrap();
        told(&mut first_hints).await;
        told(&mut second_hints).await;
        drop(first);
        assert_eq!(watches(), 1, "the other one still listens");
        while second_hints.try_recv().is_ok() {}
        fs::write(folder.path().join("b"), "").unwrap();
        told(&mut second_hints).await;
        drop(second);
        assert_eq!(watches(), 0);
    }

    #[tokio::test]
    async fn neither_reading_nor_a_log_wakes_anybody() {
        let (read, written) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let file = read.path().join("a.yaml");
        fs::write(&file, "a").unwrap();
        let mut log = fs::File::create(read.path().join("log")).unwrap();
        let (_reading, mut wakes) = watch(read.path());
        let (_writing, mut marks) = watch(written.path());
        fs::read(&file).unwrap();
        fs::read_dir(read.path()).unwrap().for_each(drop);
        writeln!(log, "a line").unwrap();
        // Events come in their order: what there was to tell of that has been told by now.
        fs::write(written.path().join("mark"), "").unwrap();
        told(&mut marks).await;
        assert!(wakes.try_recv().is_err());
        fs::write(&file, "b").unwrap();
        told(&mut wakes).await;
    }

    #[tokio::test]
    async fn a_folder_that_was_replaced_is_watched_anew() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path().join("folder");
        fs::create_dir(&folder).unwrap();
        let (mut watches, mut hints) = watch(&folder);
        fs::remove_dir(&folder).unwrap();
        told(&mut hints).await;
        fs::create_dir(&folder).unwrap();
        watches.set(std::slice::from_ref(&folder));
        while hints.try_recv().is_ok() {}
        fs::write(folder.join("a"), "").unwrap();
        told(&mut hints).await;
    }
}
