//! The files that a cluster's backup directory must hold, with their checksums. Each broker that replicates keeps one.
//!
//! A file enters the manifest when it appears, changes only while a task writes to the directory, and leaves only through a
//! `Deletion`. Any other difference is damage: the entry keeps its checksum and is marked as lost until an intact copy is back.
//! A manifest that omits a file of an earlier one is therefore the record of a deliberate deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{self, SHA256};
use daemon::files::Replacement;
use deletion::{DeletionWatch, Extent};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::backups;
use super::mirror::{self, Listing, Version};
use crate::model::random;

/// How often a directory that a task keeps changing is listed.
const MAX_LISTINGS: usize = 10;

/// The backup files that a cluster's record lists, with their sizes. A size of zero is unknown.
pub(crate) type RecordedBackups = BTreeMap<PathBuf, u64>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// The key of the counter that the next change raises. A broker that cannot continue the last manifest starts a new branch.
    branch: String,
    /// A version vector: how many changes of each branch this manifest includes.
    counters: BTreeMap<String, u64>,
    pub files: BTreeMap<PathBuf, Entry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Of the intact content. It is empty if the file was already damaged when it was found.
    pub sha256: String,
    /// Of this broker's file, when it was last read.
    pub version: Version,
    /// Whether this broker's file is missing or damaged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lost: bool,
    /// Whether the checksum was taken from a file of unknown age, which may have been damaged before.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_inferred: bool,
}

/// How a file of a cluster's directory may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    /// A lock, or a file that is being written. No manifest lists it.
    Transient,
    /// A pack, an index, a snapshot or a key of restic. Its name is its SHA-256.
    ContentAddressed,
    Backup,
    /// The `config` of a repository, or the `id` from which its name is derived.
    Identity,
    /// A record or a marker, which tasks replace.
    Mutable,
}

/// Which files are read to find damage. The sizes and times of all others are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    None,
    /// All but restic's packs and the older backup files.
    Metadata,
    AllData,
}

impl Manifest {
    /// Reads a manifest, unless it is missing or damaged.
    pub(crate) fn load(file: &Path) -> Option<Self> {
        let text = fs::read_to_string(file).ok()?;
        let (checksum, json) = text.split_once('\n')?;
        serde_json::from_str(json)
            .ok()
            .filter(|_| checksum == sha256(json.as_bytes()))
    }

    pub(crate) fn save(&self, file: &Path) -> io::Result<()> {
        backups::create_directory(file.parent().unwrap_or(file))?;
        let json = serde_json::to_string(self)?;
        let mut new = Replacement::begin(file, 0o600)?;
        new.write_all(format!("{}\n{json}", sha256(json.as_bytes())).as_bytes())?;
        new.finish()
    }

    /// The first manifest of a directory, on a branch of its own. `trusts_names` spares it the reading of restic's files.
    pub(crate) fn describe(
        root: &Path,
        recorded: &RecordedBackups,
        trusts_names: bool,
    ) -> io::Result<Self> {
        let mut manifest = Self::default();
        manifest.start_branch();
        for (path, version) in list(root)? {
            let is_addressed = FileKind::of(&path) == FileKind::ContentAddressed;
            let entry = match is_addressed && trusts_names {
                true => Some(Entry::new(name(&path).to_owned(), version)),
                false => Entry::read(&root.join(&path), &path, version, recorded),
            };
            if let Some(mut entry) = entry {
                entry.is_inferred = !is_addressed;
                manifest.files.insert(path, entry);
            }
        }
        if !manifest.files.is_empty() {
            manifest.advance();
        }
        Ok(manifest)
    }

    /// Counts a change.
    pub(crate) fn advance(&mut self) {
        *self.counters.entry(self.branch.clone()).or_default() += 1;
    }

    /// Starts a new branch once for each promotion, because the promoted broker may lack the last changes of the current one.
    pub(crate) fn note_promotion(&mut self, promotion: &str) {
        if !self.counters.contains_key(promotion) {
            self.counters.insert(promotion.to_owned(), 0);
            self.start_branch();
        }
    }

    fn start_branch(&mut self) {
        self.branch = random::name("", 12);
    }

    /// Notes that the files of another manifest have been merged into this one.
    pub(crate) fn include_changes_of(&mut self, other: &Self) {
        for (branch, count) in &other.counters {
            let own = self.counters.entry(branch.clone()).or_default();
            *own = (*own).max(*count);
        }
    }

    /// Whether the other broker may have data that this one has neither got nor deleted.
    pub(crate) fn lacks_data_of(&self, other: &Self) -> bool {
        let is_ahead = |(branch, count): (&String, &u64)| {
            *count > self.counters.get(branch).copied().unwrap_or_default()
        };
        other.counters.iter().any(is_ahead) || self.repairable_from(other).next().is_some()
    }

    /// The lost files that the other broker believes it has.
    pub(crate) fn repairable_from(&self, other: &Self) -> impl Iterator<Item = &PathBuf> {
        self.lost().filter(|path| {
            let theirs = other.files.get(*path);
            theirs.is_some_and(|theirs| self.files[*path].is_repaired_by(theirs, path))
        })
    }

    pub(crate) fn lost(&self) -> impl Iterator<Item = &PathBuf> {
        let lost = self.files.iter().filter(|(_, entry)| entry.is_lost);
        lost.map(|(path, _)| path)
    }

    /// Whether this broker has an intact file with this checksum.
    pub(crate) fn has(&self, path: &Path, sha256: &str) -> bool {
        let entry = self.files.get(path);
        entry.is_some_and(|entry| !entry.is_lost && entry.sha256 == sha256)
    }

    /// The files that are not as their entries say. It needs no lock, and so may also return files that a task has just changed.
    pub(crate) fn suspects(&self, root: &Path, depth: Depth) -> BTreeSet<PathBuf> {
        let mut paths = self.files.keys();
        let newest = paths.rfind(|path| FileKind::of(path) == FileKind::Backup);
        let is_read = |path: &PathBuf| match FileKind::of(path) {
            _ if depth != Depth::Metadata => depth == Depth::AllData,
            FileKind::Backup => Some(path) == newest,
            FileKind::ContentAddressed => !is_pack(path),
            _ => true,
        };
        let is_suspect = |(path, entry): &(&PathBuf, &Entry)| {
            is_read(path) && has_checksum(&root.join(path), &entry.sha256) == entry.is_lost
        };
        let suspects = self.files.iter().filter(is_suspect);
        suspects.map(|(path, _)| path.clone()).collect()
    }

    /// Compares the entries with a listing, and reads the files that differ and the suspects. `task` has the deletions of the
    /// tasks that have written to the directory since the last comparison, if any have.
    pub(crate) fn compare(
        &mut self,
        root: &Path,
        listing: &Listing,
        suspects: &BTreeSet<PathBuf>,
        task: Option<&DeletionWatch>,
    ) {
        self.files.retain(|path, entry| {
            let listed = listing.get(path);
            if listed == Some(&entry.version) && !suspects.contains(path) {
                return true;
            }
            let file = root.join(path);
            match checksum(&file) {
                Ok((version, sha256)) if sha256 == entry.sha256 => {
                    (entry.version, entry.is_lost) = (version, false);
                }
                // Somebody has replaced a file that never had a checksum, so it counts as new.
                Ok((version, _)) if entry.sha256.is_empty() => return version == entry.version,
                Ok((version, sha256))
                    if task.is_some()
                        && version != entry.version
                        && version.bytes > 0
                        && FileKind::of(path) == FileKind::Mutable
                        && is_well_formed(&file, path) =>
                {
                    *entry = Entry::new(sha256, version);
                }
                Ok((version, _)) => (entry.version, entry.is_lost) = (version, true),
                Err(error)
                    if error.kind() == ErrorKind::NotFound
                        && entry.is_deleted(root, path, task) =>
                {
                    return false;
                }
                Err(_) => entry.is_lost = true,
            }
            true
        });
    }

    /// Adds the listed files that have no entry.
    pub(crate) fn add_new(&mut self, root: &Path, listing: &Listing, recorded: &RecordedBackups) {
        for (path, version) in listing {
            if !self.files.contains_key(path)
                && let Some(entry) = Entry::read(&root.join(path), path, *version, recorded)
            {
                self.files.insert(path.clone(), entry);
            }
        }
    }
}

impl Entry {
    fn new(sha256: String, version: Version) -> Self {
        Self {
            sha256,
            version,
            is_lost: false,
            is_inferred: false,
        }
    }

    /// The entry of a file that has none yet, unless the file is gone. `path` is its place in the cluster's directory.
    pub(crate) fn read(
        file: &Path,
        path: &Path,
        listed: Version,
        recorded: &RecordedBackups,
    ) -> Option<Self> {
        let (version, actual) =
            mirror::existing(checksum(file)).unwrap_or(Some((listed, String::new())))?;
        let has_recorded_size = recorded
            .get(path)
            .is_none_or(|bytes| [0, version.bytes].contains(bytes));
        let sha256 = match FileKind::of(path) {
            FileKind::ContentAddressed => name(path).to_owned(),
            _ if has_recorded_size && is_well_formed(file, path) => actual.clone(),
            _ => String::new(),
        };
        Some(Self {
            is_lost: sha256.is_empty() || sha256 != actual,
            ..Self::new(sha256, version)
        })
    }

    /// Whether the file has data, or had some before it was truncated. A marker has none.
    pub(crate) fn has_data(&self) -> bool {
        self.version.bytes > 0 || !(self.sha256.is_empty() || self.sha256 == sha256(b""))
    }

    /// Whether another broker's file can take the place of this lost one. An earlier version of a record is better than none.
    pub(crate) fn is_repaired_by(&self, other: &Self, path: &Path) -> bool {
        let is_uncertain =
            self.sha256.is_empty() || self.is_inferred || FileKind::of(path) == FileKind::Mutable;
        !other.is_lost && (other.sha256 == self.sha256 || is_uncertain)
    }

    /// Whether its missing file was deleted on purpose.
    fn is_deleted(&self, root: &Path, path: &Path, task: Option<&DeletionWatch>) -> bool {
        match task.and_then(|task| task.extent_at(path)) {
            Some(Extent::Whole) => true,
            // A prune keeps the keys, and cannot delete what was lost before or with the whole repository.
            Some(Extent::Partial) => {
                let mut directories = path.ancestors().skip(1);
                !self.is_lost
                    && FileKind::of(path) == FileKind::ContentAddressed
                    && directory_name(path) != "keys"
                    && directories.any(|it| root.join(it).join("config").exists())
            }
            // A marker has no data, and nothing can be verified as a copy of a file without a checksum.
            None => self.sha256.is_empty() || self.sha256 == sha256(b""),
        }
    }
}

impl FileKind {
    pub(crate) fn of(path: &Path) -> Self {
        let (name, directory) = (name(path), directory_name(path));
        let is_checksum = name.len() == 64 && name.bytes().all(|it| it.is_ascii_hexdigit());
        let is_of_restic = is_pack(path) || ["index", "snapshots", "keys"].contains(&directory);
        match name {
            _ if path.to_str().is_none() || directory == "locks" => Self::Transient,
            // restic's temporary files, and those of `Replacement`.
            _ if name.contains("-tmp-") || name.ends_with(".new") => Self::Transient,
            _ if is_checksum && is_of_restic => Self::ContentAddressed,
            _ if name.ends_with(".backup") => Self::Backup,
            "config" | "id" => Self::Identity,
            _ => Self::Mutable,
        }
    }
}

/// The files that belong into a manifest. It lists until nothing changes, so that the result is a state that the directory has had.
pub(crate) fn list(root: &Path) -> io::Result<Listing> {
    let mut last = None;
    for _ in 0..MAX_LISTINGS {
        let mut listing = mirror::list(root)?;
        listing.retain(|path, _| FileKind::of(path) != FileKind::Transient);
        if last.as_ref() == Some(&listing) {
            break;
        }
        last = Some(listing);
    }
    Ok(last.unwrap_or_default())
}

/// The version of a file that can be read and has this checksum.
pub(crate) fn verified(file: &Path, sha256: &str) -> Option<Version> {
    let (version, actual) = checksum(file).ok()?;
    (actual == sha256).then_some(version)
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&SHA256, bytes))
}

fn has_checksum(file: &Path, sha256: &str) -> bool {
    verified(file, sha256).is_some()
}

fn checksum(file: &Path) -> io::Result<(Version, String)> {
    let mut file = File::open(file)?;
    let version = Version::of(&file.metadata()?)?;
    let mut context = digest::Context::new(&SHA256);
    let mut buffer = vec![0; version.bytes.clamp(1, 1 << 18) as usize];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok((version, hex::encode(context.finish()))),
            count => context.update(&buffer[..count]),
        }
    }
}

/// What can be said of a file without its checksum: a record is JSON, and only a marker is empty.
fn is_well_formed(file: &Path, path: &Path) -> bool {
    let Ok(file) = File::open(file) else {
        return false;
    };
    match path.extension().and_then(|it| it.to_str()) {
        Some("json" | "condition") => {
            serde_json::from_reader::<_, IgnoredAny>(BufReader::new(file)).is_ok()
        }
        _ => {
            FileKind::of(path) == FileKind::Mutable || file.metadata().is_ok_and(|it| it.len() > 0)
        }
    }
}

fn is_pack(path: &Path) -> bool {
    path.parent().is_some_and(|it| directory_name(it) == "data")
}

fn name(path: &Path) -> &str {
    let name = path.file_name();
    name.and_then(|it| it.to_str()).unwrap_or_default()
}

fn directory_name(path: &Path) -> &str {
    path.parent().map(name).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use deletion::{Asset, Deletion, Expiry, Reason};
    use tempfile::TempDir;

    use super::*;

    const EXPIRED: Reason = Reason::Expired(Expiry::Unreferenced);

    /// A cluster's directory with one file of each kind.
    fn directory() -> (TempDir, Manifest) {
        let root = tempfile::tempdir().unwrap();
        let restic = ["data/00", "index", "snapshots", "keys"]
            .map(|kind| (format!("r/{kind}/{}", sha256(kind.as_bytes())), kind));
        let others = ["a.backup", "r/config", "backups/id", "backups/1.json"];
        let others = others.map(|path| (path.to_owned(), "[1]"));
        for (path, content) in restic.into_iter().chain(others) {
            let file = root.path().join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, content).unwrap();
        }
        let manifest = Manifest::describe(root.path(), &RecordedBackups::new(), false).unwrap();
        assert_eq!((manifest.files.len(), manifest.lost().count()), (8, 0));
        (root, manifest)
    }

    fn compare(manifest: &mut Manifest, root: &Path, task: &DeletionWatch) -> Vec<PathBuf> {
        let suspects = manifest.suspects(root, Depth::AllData);
        manifest.compare(root, &list(root).unwrap(), &suspects, Some(task));
        manifest.lost().cloned().collect()
    }

    #[test]
    fn damage_during_a_task_is_not_taken_for_its_work() {
        let damages: [fn(&Path); 3] = [
            |file| fs::write(file, "").unwrap(),
            |file| fs::remove_file(file).unwrap(),
            |file| {
                let mut file = File::options().write(true).open(file).unwrap();
                let modified = file.metadata().unwrap().modified().unwrap();
                file.write_all(b"[2").unwrap();
                file.set_modified(modified).unwrap();
            },
        ];
        for damage in damages {
            for path in directory().1.files.into_keys() {
                let (root, mut manifest) = directory();
                let (task, original) = (DeletionWatch::new(root.path()), manifest.clone());
                damage(&root.path().join(&path));
                assert_eq!(compare(&mut manifest, root.path(), &task), [path.as_path()]);
                assert_eq!(manifest.files[&path].sha256, original.files[&path].sha256);
                assert!(manifest.lacks_data_of(&original));
            }
        }
    }

    #[test]
    fn a_prune_deletes_only_packs_indexes_and_snapshots() {
        for path in directory().1.files.into_keys() {
            let (root, mut manifest) = directory();
            let task = DeletionWatch::new(root.path());
            let prune = Deletion::decide(Asset::RepositorySnapshots, "1 in r", EXPIRED).unwrap();
            drop(prune.within(root.path().join("r")));
            fs::remove_file(root.path().join(&path)).unwrap();
            compare(&mut manifest, root.path(), &task);
            let is_pruned = ["r/data", "r/index", "r/snapshots"].map(|it| path.starts_with(it));
            assert_eq!(
                manifest.files.contains_key(&path),
                !is_pruned.contains(&true),
                "{path:?}"
            );
        }
    }

    #[test]
    fn a_task_replaces_records_and_deletes_what_it_has_decided_to() {
        let (root, mut manifest) = directory();
        let (task, original) = (DeletionWatch::new(root.path()), manifest.clone());
        fs::write(root.path().join("backups/1.json"), "[1, 2]").unwrap();
        let deletion = Deletion::decide(Asset::Repository, root.path().join("r"), EXPIRED);
        deletion.unwrap().remove_directory().unwrap();
        assert!(compare(&mut manifest, root.path(), &task).is_empty());
        assert!(manifest.has("backups/1.json".as_ref(), &sha256(b"[1, 2]")));
        manifest.advance();
        assert_eq!(manifest.files.len(), 3);
        assert!(original.lacks_data_of(&manifest) && !manifest.lacks_data_of(&original));
    }

    #[test]
    fn a_damaged_manifest_is_not_used() {
        let (root, manifest) = directory();
        let file = root.path().join("manifest");
        manifest.save(&file).unwrap();
        assert_eq!(Manifest::load(&file), Some(manifest));
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, text.replace("a.backup", "b.backup")).unwrap();
        assert_eq!(Manifest::load(&file), None);
    }
}
