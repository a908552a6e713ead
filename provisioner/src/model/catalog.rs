//! What a backup records about volumes. Their data is in a restic repository.

use std::fmt;
use std::path::{Path, PathBuf};

use agent::storage::volume::{Location, Store, Volume, image_size};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The volumes of one backup, with what it takes to read them.
#[derive(Clone, Serialize, Deserialize)]
pub struct VolumeBackup {
    #[serde(flatten)]
    pub(crate) catalog: Catalog,
    /// restic's password.
    pub(crate) password: Zeroizing<String>,
    /// Where the repository is now, unless it is in S3.
    #[serde(skip)]
    pub(crate) directory: PathBuf,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Catalog {
    /// The repository's name in the directory or the bucket.
    pub repository: String,
    /// The bucket's URL.
    pub s3: Option<String>,
    pub volumes: Vec<Entry>,
}

/// One volume's snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    #[serde(flatten)]
    pub source: Source,
    /// Earlier than its backup if the volume could not be read then.
    pub taken: String,
    /// restic's ID.
    pub snapshot: String,
    /// The approximate bytes in use.
    pub bytes: u64,
    /// The BLAKE3 of the tar archive.
    pub digest: String,
}

/// A volume to back up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    pub location: Location,
    pub node: String,
    /// `NAMESPACE/NAME`
    pub claim: String,
    pub claim_uid: String,
    pub capacity: u64,
}

impl VolumeBackup {
    /// The default directory for the data of a cluster's backups in `backups`.
    pub(crate) fn directory_in(backups: &Path, cluster: &str) -> PathBuf {
        backups.join(format!("{cluster}.volumes"))
    }

    /// The same, for one backup file.
    pub(crate) fn directory_beside(file: &Path, cluster: &str) -> PathBuf {
        Self::directory_in(file.parent().unwrap_or(file), cluster)
    }
}

impl fmt::Debug for VolumeBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.catalog.fmt(f)
    }
}

impl Catalog {
    /// A volume's snapshot. Static volumes reuse their names, and another claim must not get the files.
    pub(crate) fn entry(&self, wanted: &Source) -> Option<&Entry> {
        let name = &wanted.location.volume;
        let is_same = |it: &Source| {
            it.location.volume == *name
                && (it.claim_uid == wanted.claim_uid || !it.is_static() && !wanted.is_static())
        };
        self.volumes.iter().find(|it| is_same(&it.source))
    }
}

impl Source {
    pub(crate) fn of(volume: &Volume) -> Self {
        Self {
            location: volume.location.clone(),
            node: volume.node.clone(),
            claim: volume.claim(),
            claim_uid: volume.claim_field("uid").to_owned(),
            capacity: volume.capacity,
        }
    }

    pub(crate) fn is_static(&self) -> bool {
        matches!(self.location.store, Store::Directory(_))
    }

    /// The size of its image on another worker. A static volume may hold more than it declares.
    pub(crate) fn image_size(&self, used: u64) -> u64 {
        match self.is_static() {
            true => image_size(
                self.capacity
                    .max(used.saturating_add(used / 4 + (32 << 20))),
            ),
            false => self.capacity,
        }
    }
}
