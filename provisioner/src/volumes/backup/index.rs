//! Which backups need which snapshots. Backup files are encrypted to keys that this machine may lack, so each has a plain record.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use agent::sha256;
use anyhow::{Context as _, Result};
use daemon::timestamp::{from_unix_seconds, rfc3339};
use deletion::{Asset, Deletion, Expiry, Reason};

use super::holdings::{EntryOrigin, NewestEntries, SnapshotTable};
use super::record::{self, Header, Record};
use super::record::{Label, Retention};
use super::retention::{self, MinimumCounts};
use crate::backup::destination;
use crate::host::wait::Wait;
use crate::volumes::model::catalog::Catalog;

/// Exists during a backup. An interrupted one leaves data that belongs to no snapshot.
const UNFINISHED: &str = "unfinished";

/// Exists from a failed read until the next check of all data.
pub(super) const SUSPECT: &str = "suspect";

/// The records of one directory, locked.
pub(super) struct Index {
    /// The directory of the volumes' data.
    pub directory: PathBuf,
    /// Its subdirectory with the records.
    path: PathBuf,
    /// The names of the files that should be records, but are not JSON.
    pub damaged_records: Vec<String>,
    pub counts: MinimumCounts,
    /// Newest first.
    pub records: Vec<Header>,
    pub snapshots: SnapshotTable,
    pub newest: NewestEntries,
    pub was_interrupted: bool,
    /// The record of a backup that is not written yet. It is deleted on drop, so that it makes no delivered backup expire.
    pending: Option<PathBuf>,
    _lock: File,
}

/// Another run has locked the directory.
#[derive(Debug, thiserror::Error)]
#[error("another backup is running: try again when it is done")]
pub(super) struct DirectoryBusy;

impl Index {
    /// Opens it when no other run has it, as long as `wait` lasts.
    pub(super) fn open_in_turn(directory: &Path, wait: Wait<'_>) -> Result<Self> {
        let mut opened = Err(DirectoryBusy.into());
        wait.until(|| {
            opened = Self::open(directory, false);
            Ok(!opened
                .as_ref()
                .is_err_and(anyhow::Error::is::<DirectoryBusy>))
        })?;
        opened
    }

    /// `waits`: whether to wait for another backup to finish.
    pub(super) fn open(directory: &Path, waits: bool) -> Result<Self> {
        let path = directory.join("backups");
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        let lock = File::create(path.join("lock"))?;
        match waits {
            true => lock.lock()?,
            false => lock.try_lock().ok().context(DirectoryBusy)?,
        }
        let was_interrupted = fs::exists(path.join(UNFINISHED))?;
        let mut index = Self {
            directory: directory.to_owned(),
            path,
            damaged_records: Vec::new(),
            counts: MinimumCounts::default(),
            records: Vec::new(),
            snapshots: SnapshotTable::default(),
            newest: NewestEntries::default(),
            was_interrupted,
            pending: None,
            _lock: lock,
        };
        index.read()?;
        Ok(index)
    }

    fn read(&mut self) -> Result<()> {
        self.damaged_records.clear();
        self.records.clear();
        (self.snapshots, self.newest) = Default::default();
        for file in record::files(&self.directory)? {
            match record::read(&file)? {
                Some(record) => self.remember(record),
                None => self
                    .damaged_records
                    .extend(file.file_name().map(|name| name.display().to_string())),
            }
        }
        Ok(())
    }

    /// Makes a record the newest.
    fn remember(&mut self, mut record: Record) {
        record.needs = self.snapshots.add(record.contents());
        let (header, entries) = record.split();
        let origin = EntryOrigin {
            identity: header.identity(),
            is_complete: header.is_complete(),
            file: header.file.clone(),
        };
        self.newest.add(entries, &origin);
        self.records.insert(0, header);
    }

    /// Deletes the records that have expired.
    pub(super) fn expire(&mut self, now: u64) -> Result<()> {
        let may_exist =
            |name: &Path| fs::exists(self.directory.with_file_name(name)).unwrap_or(true);
        let expired = retention::expired(&self.records, self.counts, now, may_exist);
        self.remove(&expired, |_| Reason::Expired(Expiry::Retention))
            .map(drop)
    }

    /// The retention of the next restore point.
    pub(super) fn next_point(&self) -> Retention {
        retention::of_next_point(&self.records, self.counts)
    }

    /// Deletes the records at these positions, oldest first.
    pub(super) fn remove(
        &mut self,
        positions: &[usize],
        reason: impl Fn(&Header) -> Reason,
    ) -> Result<Vec<Header>> {
        let mut removed = Vec::new();
        for &position in BTreeSet::from_iter(positions).into_iter().rev() {
            let record = &self.records[position];
            let asset = match (&record.label, &record.retention) {
                (_, Retention::Manual) => Asset::NamedPoint,
                (Some(Label::Undo), _) => Asset::UndoPoint,
                _ => Asset::RestorePoint,
            };
            Deletion::decide(asset, &record.file, reason(record))?.remove_file()?;
            // After a power cut, the record must not return without its snapshots.
            File::open(&self.path)?.sync_all()?;
            removed.push(self.records.remove(position));
        }
        // No backup may build on snapshots that are about to be deleted.
        if removed.iter().any(|it| self.newest.is_from(&it.file)) {
            self.read()?;
        }
        Ok(removed)
    }

    /// The name of the repository with this password. It is unique to these records, which decide what is deleted from it.
    pub(super) fn repository(&self, password: &str, is_remote: bool) -> Result<String> {
        let file = self.path.join("id");
        if !fs::exists(&file)? {
            let id = super::random()?;
            destination::file(&file, |it| Ok(it.write_all(id.as_bytes())?))?;
        }
        repository_name(&self.directory, password, is_remote)
    }

    /// Records whether the repository may have data that no record needs.
    pub(super) fn set_unfinished(&self, is_unfinished: bool) -> Result<()> {
        self.set(UNFINISHED, is_unfinished)
    }

    /// Records whether all the repository's data has to be checked.
    pub(super) fn set_suspect(&self, is_suspect: bool) -> Result<()> {
        self.set(SUSPECT, is_suspect)
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.path.join(SUSPECT).exists()
    }

    fn set(&self, marker: &str, exists: bool) -> Result<()> {
        let marker = self.path.join(marker);
        if exists {
            File::create(marker)?;
        } else if fs::exists(&marker)? {
            fs::remove_file(marker)?;
        }
        Ok(())
    }

    /// Adds a record. That of a backup file needs a [commit](Index::commit).
    pub(super) fn add(
        &mut self,
        catalog: Catalog,
        retention: Retention,
        label: Option<Label>,
        stored_bytes: u64,
        now: u64,
    ) -> Result<()> {
        self.add_record(Record {
            label,
            ..Record::new(catalog, retention, stored_bytes, now)
        })
    }

    /// As [`Index::add`]. It chooses the record's file.
    pub(super) fn add_record(&mut self, mut record: Record) -> Result<()> {
        // A damaged record's file must not be overwritten either.
        let files = record::files(&self.directory)?;
        let last = files.last().and_then(|file| file.file_stem()?.to_str());
        let now = rfc3339(from_unix_seconds(record.created));
        let name = next_name(last.unwrap_or_default(), now);
        record.file = self.path.join(format!("{name}.json"));
        record.save()?;
        if !record.is_point() {
            self.pending = Some(record.file.clone());
        }
        self.remember(record);
        Ok(())
    }

    /// Keeps the added record.
    pub(super) fn commit(mut self) {
        self.keep_added();
    }

    /// The same, while the directory stays locked.
    pub(super) fn keep_added(&mut self) {
        self.pending = None;
    }
}

/// The name of a directory's repository with this password. It fails if the directory has never been used.
pub(super) fn repository_name(directory: &Path, password: &str, is_remote: bool) -> Result<String> {
    let file = directory.join("backups/id");
    let mut id = fs::read_to_string(&file)?;
    // A copy of the directory must not prune the original's bucket.
    if is_remote {
        id += &fs::metadata(&file)?.ino().to_string();
    }
    Ok(format!(
        "restic-{}",
        &sha256::of(format!("{id}{password}"))[..12]
    ))
}

/// A name that sorts after the last one, even if the clock was set back.
fn next_name(last: &str, now: String) -> String {
    let (time, count) = last.split_once('_').unwrap_or((last, "0"));
    match now.as_str() > time {
        true => now,
        false => format!("{time}_{:08}", count.parse::<u64>().unwrap_or_default() + 1),
    }
}

impl Drop for Index {
    fn drop(&mut self) {
        if let Some(file) = self.pending.take() {
            let deletion = Deletion::decide(
                Asset::RestorePoint,
                file,
                Reason::Expired(Expiry::Unreferenced),
            );
            let _ = deletion.and_then(Deletion::remove_file);
        }
    }
}

#[cfg(test)]
mod tests {
    use agent::storage::volume::Volume;

    use super::*;
    use crate::volumes::model::catalog::{Entry, Link, Source};

    const CLAIMS: usize = 5;

    /// The record of a backup after which each claim's chain has this many links.
    fn add_chains(index: &mut Index, length: usize) {
        let entry = |claim| {
            let name = format!("pvc-{claim}");
            let volume = Volume::new(&name, "w1", 0, 1 << 24, serde_json::json!({}));
            let link = |number| Link {
                snapshot: format!("{claim}.{number}"),
                ..Link::default()
            };
            Entry {
                links: (0..length).map(link).collect(),
                ..Entry::empty(Source::of(&volume), "")
            }
        };
        let catalog = Catalog {
            volumes: (0..CLAIMS).map(entry).collect(),
            ..Catalog::default()
        };
        index.add(catalog, Retention::Point, None, 0, 1).unwrap();
    }

    #[test]
    fn an_index_holds_each_snapshot_once_and_only_the_newest_chains() {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let mut index = open(directory.path());
        (1..=40).for_each(|length| add_chains(&mut index, length));
        drop(index);
        let mut index = open(directory.path());
        let held = |index: &Index| [index.snapshots.count(), index.newest.link_count()];
        assert_eq!(held(&index), [40 * CLAIMS; 2]);
        assert_eq!(size_of_val(&index.records[0].volumes[..]), 0);
        let oldest_two = index.records[38..].iter().map(|it| &it.needs);
        assert_eq!(index.snapshots.union(oldest_two, 0).len(), 2 * CLAIMS);

        let reason = |_: &Header| Reason::Expired(Expiry::Retention);
        index.remove(&[0, 1], reason).unwrap();
        assert_eq!(held(&index), [38 * CLAIMS; 2]);
    }

    #[test]
    fn a_record_expires_with_its_backup_file() {
        let backups = tempfile::tempdir().unwrap();
        let (file, directory) = (
            backups.path().join("a.backup"),
            backups.path().join("a.volumes"),
        );
        fs::write(&file, "").unwrap();
        let mut index = open(&directory);
        index
            .add(
                Catalog::default(),
                Retention::WithFile("a.backup".into()),
                None,
                0,
                1,
            )
            .unwrap();
        index.commit();
        // This one's backup was never delivered.
        open(&directory)
            .add(Catalog::default(), Retention::Newest, None, 0, 1)
            .unwrap();
        let index = open(&directory);
        assert_eq!((index.records.len(), index.was_interrupted), (1, false));
        assert!(Index::open(&directory, false).is_err());
        index.set_unfinished(true).unwrap();
        drop(index);
        fs::remove_file(file).unwrap();
        let index = open(&directory);
        assert_eq!((index.records.len(), index.was_interrupted), (0, true));
    }

    #[test]
    fn records_stay_in_order_when_the_clock_is_set_back() {
        let mut last = "2027-01-01T00:00:00.000Z".to_owned();
        for now in [
            "2026-01-01T00:00:00.000Z",
            "2026-01-02T00:00:00.000Z",
            "2027-01-01T00:00:01.000Z",
        ] {
            let next = next_name(&last, now.to_owned());
            assert!(format!("{next}.json") > format!("{last}.json"), "{next}");
            last = next;
        }
    }

    fn open(directory: &Path) -> Index {
        let mut index = Index::open(directory, false).unwrap();
        index.expire(1).unwrap();
        index
    }

    #[test]
    fn only_the_original_records_use_a_bucket_repository() {
        let [original, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let name = |directory: &Path, is_remote| {
            Index::open(directory, false)
                .unwrap()
                .repository("secret", is_remote)
                .unwrap()
        };
        let names = |is_remote| [original.path(), copy.path()].map(|it| name(it, is_remote));
        assert_ne!(names(false)[0], names(false)[1]);
        fs::copy(
            original.path().join("backups/id"),
            copy.path().join("backups/id"),
        )
        .unwrap();
        assert_eq!(names(false)[0], names(false)[1]);
        assert_ne!(names(true)[0], names(true)[1]);
    }

    #[test]
    fn a_run_waits_for_the_one_that_has_its_directory() {
        let directory = tempfile::tempdir().unwrap();
        let holder = std::sync::Mutex::new(Some(open(directory.path())));
        let mut environment = crate::host::scripted::environment(|_, _| unreachable!());
        // The first event reports the wait.
        environment.events = Box::new(|_| drop(holder.lock().unwrap().take()));
        let wait = Wait::new(
            &environment,
            "shop",
            "its turn",
            std::time::Duration::from_secs(60),
        );
        Index::open_in_turn(directory.path(), wait).unwrap();
        assert!(holder.lock().unwrap().is_none());
    }

    #[test]
    fn a_damaged_record_is_left_alone_and_reported_but_a_newer_one_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        open(directory.path())
            .add(Catalog::default(), Retention::Point, None, 0, 1)
            .unwrap();
        let file = directory.path().join("backups/0.json");
        fs::write(&file, "").unwrap();
        assert_eq!(record::all::<Entry>(directory.path()).unwrap().count(), 1);
        let index = open(directory.path());
        assert!(index.records.len() == 1 && index.damaged_records == ["0.json"] && file.exists());
        drop(index);
        fs::write(&file, r#"{"retention": "other"}"#).unwrap();
        assert!(Index::open(directory.path(), false).is_err());
    }
}
