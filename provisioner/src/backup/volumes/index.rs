//! Which backups need which snapshots. Backup files are encrypted to keys that this machine may lack, so each has a plain record.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use agent::sha256;
use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use super::chain::ANCHOR_EVERY;
use crate::backup::destination::{self, KEPT};
use crate::model::catalog::Catalog;

/// Exists during a backup. An interrupted one leaves data that belongs to no snapshot.
const UNFINISHED: &str = "unfinished";

/// Exists from a failed read until the next check of all data.
pub(super) const SUSPECT: &str = "suspect";
/// Exists from a repair that no backup has made until the next one reports it.
const REPAIRED: &str = "repaired";
/// Has the size of a local repository's data files after the last backup.
const PACK_BYTES: &str = "pack-bytes";
/// With a restore point every 15 minutes, these cover a day and a week.
const POINTS_KEPT: usize = 96;
const ANCHORS_KEPT: usize = 28;

/// How long the data of a backup's volumes is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Retention {
    /// Until the operator deletes its record.
    Manual,
    /// While this file is beside the directory.
    WithFile(PathBuf),
    /// While it is among the newest seven.
    Newest,
    /// A restore point: while it is among the newest 96.
    Point,
    /// A restore point that outlasts its neighbours: while it is among the newest 28 of these.
    Anchor,
}

/// One backup or restore point.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub retention: Retention,
    #[serde(flatten)]
    pub catalog: Catalog,
    /// The repository's size with this backup. Records of 0.2.0 have none.
    pub stored_bytes: Option<u64>,
    #[serde(skip)]
    file: PathBuf,
}

/// The records of one directory, locked.
pub(super) struct Index {
    path: PathBuf,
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
        for file in record_files(directory)? {
            if is_damaged(&fs::read(&file)?) {
                File::create(path.join(REPAIRED))?;
                fs::rename(&file, file.with_extension("damaged"))?;
            }
        }
        let was_interrupted = fs::exists(path.join(UNFINISHED))?;
        Ok(Self {
            records: records(directory)?.collect::<Result<_>>()?,
            path,
            was_interrupted,
            pending: None,
            _lock: lock,
        })
    }

    /// Deletes the records that have expired. It counts and reads no clock, so nothing expires while backups fail.
    pub(super) fn expire(&mut self) -> Result<()> {
        let (mut backups, mut points, mut anchors, mut index) = (0, 0, 0, 0);
        while let Some(record) = self.records.get(index) {
            let is_retained = match &record.retention {
                Retention::Manual => true,
                Retention::WithFile(name) => fs::exists(
                    self.path
                        .parent()
                        .unwrap_or(&self.path)
                        .with_file_name(name),
                )?,
                Retention::Newest => backups < KEPT,
                Retention::Point => points < POINTS_KEPT,
                Retention::Anchor => anchors < ANCHORS_KEPT,
            };
            // No point follows the last volume, and the backups alone then push its points out.
            let is_abandoned =
                record.is_point() && points == 0 && backups >= KEPT && !self.has_volumes();
            if !is_retained || is_abandoned {
                self.remove(index)?;
                continue;
            }
            backups += usize::from(!record.is_point());
            points += usize::from(record.is_point());
            anchors += usize::from(record.retention == Retention::Anchor);
            index += 1;
        }
        Ok(())
    }

    fn has_volumes(&self) -> bool {
        self.records
            .first()
            .is_some_and(|it| !it.catalog.volumes.is_empty())
    }

    /// The retention of the next restore point.
    pub(super) fn next_point(&self) -> Retention {
        let points = self.records.iter().filter(|it| it.is_point());
        match points
            .take_while(|it| it.retention == Retention::Point)
            .count()
            + 1
            < ANCHOR_EVERY
        {
            true => Retention::Point,
            false => Retention::Anchor,
        }
    }

    pub(super) fn remove(&mut self, index: usize) -> Result<Record> {
        fs::remove_file(&self.records[index].file)?;
        Ok(self.records.remove(index))
    }

    /// Counts the checks of the repository's data, and returns the number of this one.
    pub(super) fn count_check(&self) -> Result<u64> {
        let file = self.path.join("checks");
        let count = fs::read_to_string(&file)
            .ok()
            .and_then(|it| it.parse::<u32>().ok());
        let count = u64::from(count.unwrap_or_default());
        fs::write(file, (count + 1).to_string())?;
        Ok(count)
    }

    /// The name of the repository with this password. It is unique to these records, which decide what is deleted from it.
    pub(super) fn repository(&self, password: &str, is_remote: bool) -> Result<String> {
        let file = self.path.join("id");
        let mut id = match fs::read_to_string(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let id = super::random()?;
                destination::file(&file, |it| Ok(it.write_all(id.as_bytes())?))?;
                id
            }
            id => id?,
        };
        // A copy of the directory must not prune the original's bucket.
        if is_remote {
            id += &fs::metadata(&file)?.ino().to_string();
        }
        Ok(repository_name(&id, password))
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

    pub(super) fn set_repaired(&self, is_unreported: bool) -> Result<()> {
        self.set(REPAIRED, is_unreported)
    }

    pub(super) fn has_unreported_repair(&self) -> bool {
        self.path.join(REPAIRED).exists()
    }

    pub(super) fn pack_bytes(&self) -> Option<u64> {
        fs::read_to_string(self.path.join(PACK_BYTES))
            .ok()?
            .parse()
            .ok()
    }

    pub(super) fn set_pack_bytes(&self, bytes: u64) -> Result<()> {
        Ok(fs::write(self.path.join(PACK_BYTES), bytes.to_string())?)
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
        stored_bytes: u64,
    ) -> Result<()> {
        let last = self
            .records
            .first()
            .and_then(|it| it.file.file_stem()?.to_str());
        let name = next_name(
            last.unwrap_or_default(),
            daemon::timestamp::rfc3339(SystemTime::now()),
        );
        let record = Record {
            retention,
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
    pub(super) fn is_point(&self) -> bool {
        matches!(self.retention, Retention::Point | Retention::Anchor)
    }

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
        Some(record.map(|it| Record { file, ..it }))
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

/// The name of a directory's local repository with this password, if the directory has been used.
pub(super) fn local_repository(directory: &Path, password: &str) -> Option<String> {
    let id = fs::read_to_string(directory.join("backups/id")).ok()?;
    Some(repository_name(&id, password))
}

fn repository_name(id: &str, password: &str) -> String {
    format!("restic-{}", &sha256::of(format!("{id}{password}"))[..12])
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
        let _ = self.pending.take().map(fs::remove_file);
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
                0,
            )
            .unwrap();
        index.commit();
        // This one's backup was never delivered.
        open(&directory)
            .add(Catalog::default(), Retention::Newest, 0)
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
    fn restore_points_cover_a_day_and_their_anchors_a_week() {
        let directory = tempfile::tempdir().unwrap();
        let mut index = open(directory.path());
        let total = 8 * 96;
        for number in 1..=total {
            index
                .add(Catalog::default(), index.next_point(), number)
                .unwrap();
            index.expire().unwrap();
        }
        drop(index);
        let ages = open(directory.path())
            .records
            .iter()
            .map(|it| total - it.stored_bytes.unwrap())
            .collect::<Vec<_>>();
        assert_eq!(
            ages,
            Vec::from_iter((0..96).chain((96..7 * 96).step_by(24)))
        );
    }

    #[test]
    fn the_points_of_the_last_volume_expire_with_the_backups() {
        let directory = tempfile::tempdir().unwrap();
        open(directory.path())
            .add(Catalog::default(), Retention::Anchor, 0)
            .unwrap();
        for _ in 0..KEPT {
            let mut index = open(directory.path());
            assert!(index.records.iter().any(Record::is_point));
            index.add(Catalog::default(), Retention::Newest, 0).unwrap();
            index.commit();
        }
        assert!(!open(directory.path()).records.iter().any(Record::is_point));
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
        index.expire().unwrap();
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
    fn a_damaged_record_is_set_aside_and_reported_but_a_newer_one_is_not() {
        let directory = tempfile::tempdir().unwrap();
        open(directory.path())
            .add(Catalog::default(), Retention::Point, 0)
            .unwrap();
        let file = directory.path().join("backups/0.json");
        fs::write(&file, "").unwrap();
        assert_eq!(records(directory.path()).unwrap().count(), 1);
        let index = open(directory.path());
        assert!(index.records.len() == 1 && index.has_unreported_repair());
        drop(index);
        fs::write(&file, r#"{"retention": "other"}"#).unwrap();
        assert!(Index::open(directory.path(), false).is_err());
    }
}
