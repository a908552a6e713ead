//! What tells whether files changed.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, Metadata};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::files::is_nobodys;

/// Stands for everything that would be read: names, places, sizes and times of files.
///
/// Inode and change time are part of it, because a file can be replaced by one of the same size and
/// modification time (`cp -p`, `rsync -t`). Links are followed, so a swapped link counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Fingerprint(HashMap<PathBuf, u64>);

/// What one look at the files has found.
pub(super) enum Look {
    Whole(Fingerprint),
    /// Only these paths were looked at. One without a stamp does not exist.
    Entries(Vec<(PathBuf, Option<u64>)>),
}

impl Look {
    /// Looks only at `hinted`, unless a change of one of those may have changed what other paths lead to.
    pub(super) fn take(sources: &[PathBuf], hinted: Option<BTreeSet<PathBuf>>) -> Self {
        let is_source = |path: &Path| sources.iter().any(|it| it == path);
        let entry = |path: PathBuf| match fs::symlink_metadata(&path) {
            _ if is_source(&path) => None,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some((path, None)),
            Ok(it)
                if it.is_file()
                    && is_read(&path)
                    && !is_nobodys(&path)
                    && path.parent().is_some_and(is_source) =>
            {
                Some((path, Some(file(Ok(it)))))
            }
            _ => None,
        };
        let entries = hinted.and_then(|it| it.into_iter().map(entry).collect());
        entries.map_or_else(|| Self::Whole(Fingerprint::of(sources)), Self::Entries)
    }
}

impl Fingerprint {
    pub(super) fn of(sources: &[PathBuf]) -> Self {
        let mut all = Self::default();
        for source in sources {
            match fs::metadata(source) {
                Ok(metadata) if metadata.is_dir() => {
                    // Not the folder's own times: they change with every temporary file in it.
                    all.add(source.clone(), hash(&(metadata.dev(), metadata.ino())));
                    all.add_entries(source);
                }
                found => all.add(source.clone(), file(found)),
            }
        }
        all
    }

    /// The paths that have come, gone or changed.
    pub(super) fn differences(&self, look: &Look) -> Vec<PathBuf> {
        let differs =
            |path: &PathBuf, stamp: Option<&u64>| (self.0.get(path) != stamp).then(|| path.clone());
        match look {
            Look::Entries(entries) => Vec::from_iter(
                entries
                    .iter()
                    .filter_map(|(path, it)| differs(path, it.as_ref())),
            ),
            Look::Whole(Self(now)) => {
                let gone = self.0.keys().filter(|it| !now.contains_key(*it));
                let changed = now.iter().filter_map(|(path, it)| differs(path, Some(it)));
                changed.chain(gone.cloned()).collect()
            }
        }
    }

    pub(super) fn update(&mut self, look: Look) {
        match look {
            Look::Whole(now) => *self = now,
            Look::Entries(entries) => {
                for (path, stamp) in entries {
                    match stamp {
                        Some(stamp) => self.0.insert(path, stamp),
                        None => self.0.remove(&path),
                    };
                }
            }
        }
    }

    /// Adds what somebody would look at in a folder. Folders in it count by being there: whoever looks into them names them as well.
    fn add_entries(&mut self, folder: &Path) {
        let Ok(entries) = fs::read_dir(folder) else {
            return self.add(folder.to_owned(), hash(&"unreadable"));
        };
        let paths = entries.flatten().map(|entry| entry.path());
        for path in paths.filter(|path| !is_nobodys(path)) {
            let stamp = match fs::metadata(&path) {
                Ok(it) if it.is_dir() => hash(&(it.dev(), it.ino())),
                found if is_read(&path) => file(found),
                _ => hash(&"there"),
            };
            self.add(path, stamp);
        }
    }

    /// A path can be both a source and an entry of one, in either order.
    fn add(&mut self, path: PathBuf, stamp: u64) {
        let sum = self.0.entry(path).or_default();
        *sum = sum.wrapping_add(stamp);
    }
}

/// Endings of files that are read from folders. Of others only the names count: somebody is told that
/// they are not read.
const READ: [&str; 9] = [
    "yaml", "yml", "crt", "cer", "cert", "pem", "key", "rsa", "ecdsa",
];

fn is_read(path: &Path) -> bool {
    let ending = path.extension().and_then(|ending| ending.to_str());
    ending.is_some_and(|it| READ.iter().any(|r| r.eq_ignore_ascii_case(it)))
}

fn file(metadata: io::Result<Metadata>) -> u64 {
    match metadata {
        Ok(it) => {
            let place = (it.dev(), it.ino(), it.size(), it.mode());
            let times = (it.mtime(), it.mtime_nsec(), it.ctime(), it.ctime_nsec());
            hash(&(place, times))
        }
        Err(error) => hash(&error.raw_os_error()),
    }
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_fingerprint_changes_with_what_is_read_and_with_nothing_else() {
        let folder = tempfile::tempdir().unwrap();
        let sources = [folder.path().to_owned(), folder.path().join("x/ca.pem")];
        let look = || Fingerprint::of(&sources);
        let file = folder.path().join("a.yaml");
        let empty = look();
        fs::write(&file, "a").unwrap();
        let written = look();
        assert_ne!(empty, written, "a new file");
        fs::write(folder.path().join(".a.yaml.swp"), "").unwrap();
        fs::write(folder.path().join("4913"), "").unwrap();
        fs::read(&file).unwrap();
        assert_eq!(written, look(), "an editor's files, and reading");
        let new = folder.path().join("new");
        fs::write(&new, "b").unwrap();
        let times =
            fs::FileTimes::new().set_modified(fs::metadata(&file).unwrap().modified().unwrap());
        fs::File::options()
            .write(true)
            .open(&new)
            .unwrap()
            .set_times(times)
            .unwrap();
        fs::rename(&new, &file).unwrap();
        assert_ne!(written, look(), "replaced by one of the same size and time");
        let replaced = look();
        fs::create_dir(folder.path().join("x")).unwrap();
        fs::write(folder.path().join("x/ca.pem"), "").unwrap();
        assert_ne!(replaced, look(), "a file that was missing");
    }

    #[test]
    fn new_files_and_folders_count_by_name_and_what_grows_unread_does_not() {
        let folder = tempfile::tempdir().unwrap();
        let sources = [folder.path().to_owned()];
        let look = || Fingerprint::of(&sources);
        let at = |name: &str| folder.path().join(name);
        let mut before = look();
        for name in ["a.yml", "privkey.pem", "notes.txt", "a.yaml.txt"] {
            fs::write(at(name), "").unwrap();
            assert_ne!(before, look(), "{name}");
            before = look();
        }
        fs::create_dir(at("shop")).unwrap();
        assert_ne!(before, look(), "a folder");
        before = look();
        fs::write(at("notes.txt"), "more").unwrap();
        fs::write(at("shop/tls.crt"), "").unwrap();
        assert_eq!(
            before,
            look(),
            "what is not read, and what is in a folder that is not named"
        );
        fs::write(at("privkey.pem"), "more").unwrap();
        assert_ne!(before, look());
    }

    #[test]
    fn a_swapped_link_is_a_change() {
        let folder = tempfile::tempdir().unwrap();
        for version in ["v1", "v2"] {
            fs::create_dir(folder.path().join(version)).unwrap();
            fs::write(folder.path().join(version).join("a.yaml"), "same").unwrap();
        }
        let data = folder.path().join("..data");
        symlink("v1", &data).unwrap();
        symlink("..data/a.yaml", folder.path().join("a.yaml")).unwrap();
        let sources = [folder.path().to_owned()];
        let before = Fingerprint::of(&sources);
        let swap = folder.path().join("..data_tmp");
        symlink("v2", &swap).unwrap();
        fs::rename(&swap, &data).unwrap();
        let look = Look::take(&sources, Some([data, swap].into()));
        assert_eq!(before.differences(&look), [folder.path().join("a.yaml")]);
    }

    #[test]
    fn a_look_at_hinted_entries_finds_what_a_whole_one_does() {
        let folder = tempfile::tempdir().unwrap();
        let sources = [folder.path().to_owned()];
        let [kept, gone, new, temporary] =
            ["a.yaml", "b.yaml", "c.yaml", "c.tmp"].map(|it| folder.path().join(it));
        for file in [&kept, &gone, &temporary] {
            fs::write(file, "").unwrap();
        }
        let mut known = Fingerprint::of(&sources);
        fs::remove_file(&gone).unwrap();
        fs::rename(&temporary, &new).unwrap();
        let look = Look::take(
            &sources,
            Some([gone.clone(), new.clone(), temporary].into()),
        );
        assert!(matches!(look, Look::Entries(_)));
        assert_eq!(known.differences(&look), [gone, new]);
        known.update(look);
        assert_eq!(known, Fingerprint::of(&sources));
    }
}
