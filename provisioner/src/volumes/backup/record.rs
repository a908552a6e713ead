//! The plain record of one backup or restore point, and how a directory's records are read.
//!
//! A record has the whole chain of each volume, so that it can be read, copied and deleted by itself. Readers take one record at
//! a time, and only as much of its volumes as they need.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::holdings::Needs;
use crate::backup::destination;
use crate::volumes::model::catalog::{Catalog, Content, Entry, Objects, parse_time};

pub(super) const DAY_SECONDS: u64 = 86_400;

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
    /// A restore point: for a day, and while it is among the newest 96.
    Point,
    /// A restore point that outlasts its neighbours: for a week, and while it is among the newest 28 of these.
    Anchor,
}

/// Marks a record that has only some of the cluster's volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Label {
    /// It stays until its owner deletes it.
    Named(String),
    /// It has the data that a restore replaced.
    Undo,
}

/// One backup or restore point. `V` is what is read of each volume.
#[derive(Serialize, Deserialize)]
pub(super) struct Record<V = Entry> {
    pub retention: Retention,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<Label>,
    /// The name of an undo point that stays until its owner deletes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo_name: Option<String>,
    /// When it was added, in seconds since 1970. Records of 0.2.0 have that only in their file names.
    #[serde(default)]
    pub created: u64,
    /// As in [`Catalog`].
    pub repository: String,
    pub s3: Option<String>,
    pub volumes: Vec<V>,
    /// The cluster's objects. A backup file has its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objects: Option<Objects>,
    /// Whether it has no new data of any volume. It then makes no restore point of a volume expire.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_only_objects: bool,
    /// The repository's size with this backup. Records of 0.2.0 have none.
    pub stored_bytes: Option<u64>,
    #[serde(skip)]
    pub file: PathBuf,
    /// Only an index sets it.
    #[serde(skip)]
    pub needs: Needs,
}

/// A record that knows only the number of its volumes.
pub(super) type Header = Record<IgnoredAny>;

impl<V> Record<V> {
    pub(super) fn is_point(&self) -> bool {
        matches!(self.retention, Retention::Point | Retention::Anchor)
    }

    /// Whether it has all volumes that the cluster had.
    pub(super) fn is_complete(&self) -> bool {
        self.label.is_none()
    }

    pub(super) fn is_undo(&self) -> bool {
        self.label == Some(Label::Undo)
    }

    pub(super) fn name(&self) -> Option<&str> {
        match &self.label {
            Some(Label::Named(name)) => Some(name),
            _ => self.undo_name.as_deref(),
        }
    }

    pub(super) fn is_of_last_day(&self, now: u64) -> bool {
        now.saturating_sub(self.created) < DAY_SECONDS
    }

    /// Its repository's name and bucket, without volumes.
    pub(super) fn identity(&self) -> Catalog {
        Catalog {
            repository: self.repository.clone(),
            s3: self.s3.clone(),
            volumes: Vec::new(),
        }
    }

    pub(super) fn is_of(&self, identity: &Catalog) -> bool {
        (&self.repository, &self.s3) == (&identity.repository, &identity.s3)
    }

    /// Reads all of it.
    pub(super) fn load(&self) -> Result<Record> {
        load(&self.file)
    }
}

impl Record {
    /// A record without objects, which has no file yet.
    pub(super) fn new(catalog: Catalog, retention: Retention, stored_bytes: u64, now: u64) -> Self {
        Self {
            retention,
            label: None,
            undo_name: None,
            created: now,
            repository: catalog.repository,
            s3: catalog.s3,
            volumes: catalog.volumes,
            objects: None,
            is_only_objects: false,
            stored_bytes: Some(stored_bytes),
            file: PathBuf::new(),
            needs: Needs::default(),
        }
    }

    pub(super) fn save(&self) -> Result<()> {
        destination::file(&self.file, |it| {
            Ok(it.write_all(&serde_json::to_vec(self)?)?)
        })
    }

    /// Its volumes and its objects.
    pub(super) fn contents(&self) -> impl Iterator<Item = &dyn Content> {
        let volumes = self.volumes.iter().map(|it| it as &dyn Content);
        volumes.chain(self.objects.iter().map(|it| it as &dyn Content))
    }

    pub(super) fn into_catalog(self) -> Catalog {
        Catalog {
            repository: self.repository,
            s3: self.s3,
            volumes: self.volumes,
        }
    }

    pub(super) fn split(self) -> (Header, Vec<Entry>) {
        let header = Header {
            retention: self.retention,
            label: self.label,
            undo_name: self.undo_name,
            created: self.created,
            repository: self.repository,
            s3: self.s3,
            volumes: vec![IgnoredAny; self.volumes.len()],
            objects: self.objects,
            is_only_objects: self.is_only_objects,
            stored_bytes: self.stored_bytes,
            file: self.file,
            needs: self.needs,
        };
        (header, self.volumes)
    }
}

/// A directory's records, newest first. It needs no lock.
pub(super) fn all<V: DeserializeOwned>(
    directory: &Path,
) -> Result<impl Iterator<Item = Result<Record<V>>> + use<V>> {
    let newest_first = files(directory)?.into_iter().rev();
    Ok(newest_first.filter_map(|file| read(&file).transpose()))
}

/// The files of a directory's records, oldest first.
pub(super) fn files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = match fs::read_dir(directory.join("backups")) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        entries => entries?.map(|it| Ok(it?.path())).collect::<Result<_>>()?,
    };
    files.retain(|it| it.extension().is_some_and(|it| it == "json"));
    files.sort();
    Ok(files)
}

/// Reads a record that was just seen.
pub(super) fn load(file: &Path) -> Result<Record> {
    read(file)?.with_context(|| format!("{} has expired or is damaged: try again", file.display()))
}

/// Returns `None` if the file has just expired, or is not JSON. A record of a newer version is still JSON, and is an error.
pub(super) fn read<V: DeserializeOwned>(file: &Path) -> Result<Option<Record<V>>> {
    let parsed = match fs::read_to_string(file) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => {
            return Ok(None);
        }
        Err(error) => Err(error),
        Ok(text) => match serde_json::from_str::<Record<V>>(&text) {
            Err(_) if serde_json::from_str::<IgnoredAny>(&text).is_err() => return Ok(None),
            parsed => parsed.map_err(Into::into),
        },
    };
    let mut record = parsed.with_context(|| {
        format!(
            "cannot read {}: move it away, or use the provisioner that wrote it",
            file.display()
        )
    })?;
    if record.created == 0 {
        let name = file
            .file_stem()
            .and_then(|name| name.to_str()?.split('_').next());
        record.created = name.and_then(parse_time).unwrap_or_default();
    }
    file.clone_into(&mut record.file);
    Ok(Some(record))
}
