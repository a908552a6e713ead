//! Which backups need which snapshots. Backup files are encrypted to keys that this machine may lack, so each has a plain record.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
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
            _lock: lock,
        })
    }

    /// The name of the repository with this password. It is unique to these records, which decide what is deleted from it.
    pub(super) fn repository(&self, password: &str) -> Result<String> {
        let file = self.path.join("id");
        let id = match fs::read_to_string(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let id = super::random()?;
                destination::file(&file, |it| Ok(it.write_all(id.as_bytes())?))?;
                id
            }
            id => id?,
        };
        Ok(format!("restic-{}", &sha256::of(id + password)[..12]))
    }

    /// `is_clean`: the repository has nothing left over.
    pub(super) fn add(&self, catalog: Catalog, retention: Retention, is_clean: bool) -> Result<()> {
        let file = self.path.join(format!(
            "{}.json",
            daemon::timestamp::rfc3339(SystemTime::now())
        ));
        destination::file(&file, |it| {
            Ok(it.write_all(&serde_json::to_vec_pretty(&Record { retention, catalog })?)?)
        })?;
        if is_clean {
            fs::remove_file(self.path.join(UNFINISHED))?;
        }
        Ok(())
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
        open()
            .add(
                Catalog::default(),
                Retention::WithFile("a.backup".into()),
                true,
            )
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
    fn a_repository_whose_records_are_lost_is_never_used_again() {
        let directory = tempfile::tempdir().unwrap();
        let name = || {
            Index::open(directory.path())
                .unwrap()
                .repository("secret")
                .unwrap()
        };
        let first = name();
        assert_eq!(name(), first);
        fs::remove_dir_all(directory.path().join("backups")).unwrap();
        assert_ne!(name(), first);
    }
}
