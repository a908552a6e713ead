//! Which backups need which snapshots. Backup files are encrypted to keys that this machine may lack, so each has a plain record.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use agent::sha256;
use anyhow::{Context as _, Result};
use daemon::timestamp::{from_unix_seconds, rfc3339};
use deletion::{Asset, Deletion, Expiry, Reason};

use super::retention::{self, Label, MinimumCounts, Record, Retention};
use crate::backup::destination;
use crate::model::catalog::{Catalog, parse_time};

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
    pub records: Vec<Record>,
    pub was_interrupted: bool,
    /// The record of a backup that is not written yet. It is deleted on drop, so that it makes no delivered backup expire.
    pending: Option<PathBuf>,
    _lock: File,
}

impl Index {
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
            false => lock
                .try_lock()
                .ok()
                .context("another backup is running: try again when it is done")?,
        }
        let records: Vec<Record> = records(directory)?.collect::<Result<_>>()?;
        let mut damaged = BTreeSet::from_iter(record_files(directory)?);
        for record in &records {
            damaged.remove(&record.file);
        }
        let names = damaged.iter().filter_map(|file| file.file_name());
        let was_interrupted = fs::exists(path.join(UNFINISHED))?;
        Ok(Self {
            records,
            directory: directory.to_owned(),
            damaged_records: names.map(|name| name.display().to_string()).collect(),
            counts: MinimumCounts::default(),
            path,
            was_interrupted,
            pending: None,
            _lock: lock,
        })
    }

    /// Deletes the records that have expired.
    pub(super) fn expire(&mut self, now: u64) -> Result<()> {
        let may_exist =
            |name: &Path| fs::exists(self.directory.with_file_name(name)).unwrap_or(true);
        for position in retention::expired(&self.records, self.counts, now, may_exist)
            .into_iter()
            .rev()
        {
            self.remove(position, Reason::Expired(Expiry::Retention))?;
        }
        Ok(())
    }

    /// The retention of the next restore point.
    pub(super) fn next_point(&self) -> Retention {
        retention::of_next_point(&self.records, self.counts)
    }

    pub(super) fn remove(&mut self, position: usize, reason: Reason) -> Result<Record> {
        let record = &self.records[position];
        let asset = match (&record.label, &record.retention) {
            (Some(Label::Undo), _) => Asset::UndoPoint,
            (_, Retention::Manual) => Asset::NamedPoint,
            _ => Asset::RestorePoint,
        };
        Deletion::decide(asset, record.file.display(), reason)?.remove_file(&record.file)?;
        // After a power cut, the record must not return without its snapshots.
        File::open(&self.path)?.sync_all()?;
        Ok(self.records.remove(position))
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
        // A damaged record's file must not be overwritten either.
        let files = record_files(&self.directory)?;
        let last = files.last().and_then(|file| file.file_stem()?.to_str());
        let name = next_name(last.unwrap_or_default(), rfc3339(from_unix_seconds(now)));
        let record = Record {
            retention,
            label,
            created: now,
            catalog,
            stored_bytes: Some(stored_bytes),
            file: self.path.join(format!("{name}.json")),
        };
        record.save()?;
        if !record.is_point() {
            self.pending = Some(record.file.clone());
        }
        self.records.insert(0, record);
        Ok(())
    }

    /// Keeps the added record.
    pub(super) fn commit(mut self) {
        self.pending = None;
    }
}

impl Record {
    pub(super) fn save(&self) -> Result<()> {
        destination::file(&self.file, |it| {
            Ok(it.write_all(&serde_json::to_vec_pretty(self)?)?)
        })
    }
}

/// A directory's records, newest first. It needs no lock.
pub(super) fn records(directory: &Path) -> Result<impl Iterator<Item = Result<Record>> + use<>> {
    let read = |file: PathBuf| {
        let record = match fs::read(&file) {
            // It has just expired.
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            Ok(bytes) if is_damaged(&bytes) => return None,
            bytes => bytes.and_then(|it| Ok(serde_json::from_slice::<Record>(&it)?)),
        };
        let record = record.with_context(|| {
            format!(
                "cannot read {}: move it away, or use the provisioner that wrote it",
                file.display()
            )
        });
        Some(record.map(|mut record| {
            if record.created == 0 {
                let name = file
                    .file_stem()
                    .and_then(|name| name.to_str()?.split('_').next());
                record.created = name.and_then(parse_time).unwrap_or_default();
            }
            Record { file, ..record }
        }))
    };
    Ok(record_files(directory)?.into_iter().rev().filter_map(read))
}

fn record_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = match fs::read_dir(directory.join("backups")) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        entries => entries?.map(|it| Ok(it?.path())).collect::<Result<_>>()?,
    };
    files.retain(|it| it.extension().is_some_and(|it| it == "json"));
    files.sort();
    Ok(files)
}

/// A record of a newer version is still JSON.
fn is_damaged(record: &[u8]) -> bool {
    serde_json::from_slice::<serde::de::IgnoredAny>(record).is_err()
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
                file.display(),
                Reason::Expired(Expiry::Unreferenced),
            );
            let _ = deletion.and_then(|it| it.remove_file(&file));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn a_damaged_record_is_left_alone_and_reported_but_a_newer_one_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        open(directory.path())
            .add(Catalog::default(), Retention::Point, None, 0, 1)
            .unwrap();
        let file = directory.path().join("backups/0.json");
        fs::write(&file, "").unwrap();
        assert_eq!(records(directory.path()).unwrap().count(), 1);
        let index = open(directory.path());
        assert!(index.records.len() == 1 && index.damaged_records == ["0.json"] && file.exists());
        drop(index);
        fs::write(&file, r#"{"retention": "other"}"#).unwrap();
        assert!(Index::open(directory.path(), false).is_err());
    }
}
