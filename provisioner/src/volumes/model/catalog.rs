//! What a backup records about volumes. Their data is in a restic repository.

mod claim_definition;

use std::fmt;
use std::path::{Path, PathBuf};

use agent::storage::snapshot::StreamFormat;
use agent::storage::volume::{Location, Store, Volume, image_size};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

pub(crate) use self::claim_definition::ClaimDefinition;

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

impl VolumeBackup {
    /// A password that has no repository yet.
    pub(crate) fn unused(password: Zeroizing<String>) -> Self {
        Self {
            catalog: Catalog::default(),
            password,
            directory: PathBuf::new(),
        }
    }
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
    /// The BLAKE3 of the snapshot's file.
    pub digest: String,
    /// The streams that make the volume, the full one first. The last is `snapshot`. Empty for a tar archive.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<Link>,
    /// The same for the volumes that were captured at one instant, because pods share them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The generation of the repository that has its snapshots. It rises when a damaged repository is replaced.
    #[serde(default)]
    pub generation: u32,
}

/// One stream of a volume's chain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    /// restic's ID.
    pub snapshot: String,
    /// The BLAKE3 of the stream.
    pub digest: String,
    /// The worker's snapshot that it creates.
    pub name: String,
    /// What the stream expands to.
    pub bytes: u64,
    /// Whether it follows the anchor before it, so that the links between the two can expire. A full stream is an anchor.
    pub is_anchor: bool,
}

/// The cluster's objects in a restore point: an archive like a backup file, with a snapshot of etcd and the masters' keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Objects {
    /// When the cluster was last seen to have them.
    pub taken: String,
    /// The version of Kubernetes that wrote them.
    pub kubernetes: String,
    /// restic's ID.
    pub snapshot: String,
    /// The BLAKE3 of the archive.
    pub digest: String,
    /// The size of etcd's snapshot.
    pub bytes: u64,
    /// As in [`Entry`].
    pub generation: u32,
    /// While it stays the same, later restore points share the snapshot.
    pub fingerprint: Option<String>,
    /// Whether they are those of an earlier restore point, because no newer ones could be saved.
    pub is_inherited: bool,
}

/// Something that is stored as restic snapshots.
pub(crate) trait Content {
    /// The generation of the repository that has them.
    fn generation(&self) -> u32;
    /// Their IDs, with their digests.
    fn parts(&self) -> Vec<(&str, &str)>;
    /// `None` if they are tar archives.
    fn format(&self) -> Option<StreamFormat>;
}

impl Content for Objects {
    fn generation(&self) -> u32 {
        self.generation
    }

    fn parts(&self) -> Vec<(&str, &str)> {
        vec![(&self.snapshot, &self.digest)]
    }

    fn format(&self) -> Option<StreamFormat> {
        None
    }
}

impl Content for Entry {
    fn generation(&self) -> u32 {
        self.generation
    }

    fn parts(&self) -> Vec<(&str, &str)> {
        Entry::parts(self)
    }

    fn format(&self) -> Option<StreamFormat> {
        Some(StreamFormat::of(&self.links.first()?.name))
    }
}

impl Entry {
    /// An entry without data or a group, taken at the given time.
    #[cfg(test)]
    pub(crate) fn empty(source: Source, taken: &str) -> Self {
        Self {
            source,
            taken: taken.to_owned(),
            snapshot: String::new(),
            bytes: 0,
            digest: String::new(),
            links: Vec::new(),
            group: None,
            generation: 0,
        }
    }

    /// The restic snapshots that it needs, with their digests.
    pub(crate) fn parts(&self) -> Vec<(&str, &str)> {
        match self.links.is_empty() {
            true => vec![(&self.snapshot, &self.digest)],
            false => self
                .links
                .iter()
                .map(|it| (&*it.snapshot, &*it.digest))
                .collect(),
        }
    }

    /// The size of its parts, before compression.
    pub(crate) fn stream_bytes(&self) -> u64 {
        self.links
            .iter()
            .map(|it| it.bytes)
            .reduce(u64::saturating_add)
            .unwrap_or(self.bytes)
    }

    /// The IDs of its parts.
    pub(crate) fn snapshots(&self) -> impl Iterator<Item = &str> {
        self.parts().into_iter().map(|(id, _)| id)
    }

    /// Its time in seconds since 1970.
    pub(crate) fn taken_seconds(&self) -> u64 {
        parse_time(&self.taken).unwrap_or_default()
    }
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition: Option<ClaimDefinition>,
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
    /// The other entries that were captured at the same instant as this one.
    pub(crate) fn captured_with<'a>(&'a self, entry: &'a Entry) -> impl Iterator<Item = &'a Entry> {
        self.volumes.iter().filter(|other| {
            entry.group.is_some()
                && other.group == entry.group
                && other.taken == entry.taken
                && other.source != entry.source
        })
    }

    /// Removes the entries that lack a snapshot, and those that were captured with them. Returns whether there were any.
    pub(crate) fn remove_lost(&mut self, exists: impl Fn(&str) -> bool) -> bool {
        let is_lost = |entry: &mut Entry| !entry.parts().iter().all(|it| exists(it.0));
        let lost = Vec::from_iter(self.volumes.extract_if(.., is_lost));
        self.volumes
            .retain(|entry| entry.group.is_none() || lost.iter().all(|it| it.group != entry.group));
        !lost.is_empty()
    }

    /// A volume's snapshot.
    pub(crate) fn entry(&self, wanted: &Source) -> Option<&Entry> {
        self.volumes
            .iter()
            .find(|it| it.source.is_same_volume(wanted))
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
            definition: None,
        }
    }

    /// Static volumes reuse their names, and another claim must not get the files.
    pub(crate) fn is_same_volume(&self, other: &Self) -> bool {
        self.location.volume == other.location.volume
            && (self.claim_uid == other.claim_uid || !self.is_static() && !other.is_static())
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

/// Converts a time of RFC 3339 to seconds since 1970.
pub(crate) fn parse_time(text: &str) -> Option<u64> {
    agent::storage::volume::seconds(text)?.try_into().ok()
}
