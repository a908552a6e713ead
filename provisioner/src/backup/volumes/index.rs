//! Which backups need which snapshots. Backup files are encrypted to keys that this machine may lack, so each has a plain record.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use agent::sha256;
use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::backup::destination::{self, KEPT};
use crate::model::catalog::Catalog;

/// Exists during a backup. An interrupted one leaves data that belongs to no snapshot.
const UNFINISHED: &str = "unfinished";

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
}

#[derive(Serialize, Deserialize)]
struct Record {
    retention: Retention,
    #[serde(flatten)]
    catalog: Catalog,
}

/// The records of one directory, locked.
pub(super) struct Index {
    path: PathBuf,
    /// Of the backups that are retained, newest first.
    pub catalogs: Vec<Catalog>,
    pub was_interrupted: bool,
    /// The record of a backup that is not written yet. It is deleted on drop, so that it makes no delivered backup expire.
    pending: Option<PathBuf>,
    _lock: File,
}

impl Index {
    /// Deletes the records that have expired.
    pub(super) fn open(directory: &Path) -> Result<Self> {
        let path = directory.join("backups");
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        let lock = File::create(path.join("lock"))?;
        lock.try_lock()
            .ok()
            .context("another backup is running: try again when it is done")?;
        let mut files = fs::read_dir(&path)?
            .map(|it| Ok(it?.path()))
            .collect::<Result<Vec<_>>>()?;
        files.retain(|it| it.extension().is_some_and(|it| it == "json"));
        files.sort();
        let mut catalogs = Vec::new();
        for file in files.iter().rev() {
            let record: Record = serde_json::from_slice(&fs::read(file)?)
                .with_context(|| file.display().to_string())?;
            let is_retained = match record.retention {
                Retention::Manual => true,
                Retention::WithFile(name) => fs::exists(directory.with_file_name(name))?,
                Retention::Newest => catalogs.len() < KEPT,
            };
            match is_retained {
                true => catalogs.push(record.catalog),
                false => fs::remove_file(file)?,
            }
        }
        let was_interrupted = fs::exists(path.join(UNFINISHED))?;
        File::create(path.join(UNFINISHED))?;
        Ok(Self {
            path,
            catalogs,
            was_interrupted,
            pending: None,
            _lock: lock,
        })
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
        Ok(format!("restic-{}", &sha256::of(id + password)[..12]))
    }

    /// `is_clean`: the repository has nothing left over.
    pub(super) fn add(
        &mut self,
        catalog: Catalog,
        retention: Retention,
        is_clean: bool,
    ) -> Result<()> {
        let file = self.path.join(format!(
            "{}.json",
            daemon::timestamp::rfc3339(SystemTime::now())
        ));
        destination::file(&file, |it| {
            Ok(it.write_all(&serde_json::to_vec_pretty(&Record { retention, catalog })?)?)
        })?;
        self.pending = Some(file);
        if is_clean {
            fs::remove_file(self.path.join(UNFINISHED))?;
        }
        Ok(())
    }

    /// Keeps the added record.
    pub(super) fn commit(mut self) {
        self.pending = None;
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
        let open = || Index::open(&directory).unwrap();
        fs::write(&file, "").unwrap();
        let mut index = open();
        index
            .add(
                Catalog::default(),
                Retention::WithFile("a.backup".into()),
                true,
            )
            .unwrap();
        index.commit();
        // This one's backup was never delivered.
        open()
            .add(Catalog::default(), Retention::Newest, true)
            .unwrap();
        let index = open();
        assert_eq!((index.catalogs.len(), index.was_interrupted), (1, false));
        assert!(Index::open(&directory).is_err());
        drop(index);
        fs::remove_file(file).unwrap();
        let index = open();
        assert_eq!((index.catalogs.len(), index.was_interrupted), (0, true));
    }

    #[test]
    fn only_the_original_records_use_a_bucket_repository() {
        let [original, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let name = |directory: &Path, is_remote| {
            Index::open(directory)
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
}
