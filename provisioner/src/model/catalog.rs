//! What a backup records about volumes. Their data is in a restic repository.

mod claim_definition;

use std::fmt;
use std::path::{Path, PathBuf};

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
    /// The streams of `btrfs send` that make the volume, the full one first. The last is `snapshot`. Empty for a tar archive.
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
    /// The Btrfs snapshot that it creates.
    pub name: String,
    /// The stream's length.
    pub bytes: u64,
    /// Whether it follows the anchor before it, so that the links between the two can expire. A full stream is an anchor.
    pub is_anchor: bool,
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

    /// The newest entry of a claim that was created with the same name after this entry's claim was deleted.
    pub(crate) fn later_claim(&self, entry: &Entry) -> Option<&Entry> {
        let is_later = |other: &&Entry| {
            other.source.claim == entry.source.claim
                && other.source.claim_uid != entry.source.claim_uid
                && other.taken_seconds() > entry.taken_seconds()
        };
        let later = self.volumes.iter().filter(is_later);
        later.max_by_key(|other| other.taken_seconds())
    }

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
            definition: None,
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

/// Says that a restored volume has the data of an earlier claim than the [later one](Catalog::later_claim), whose backup has this time.
pub(crate) fn later_claim_notice(claim: &str, taken: &str) -> String {
    format!(
        "{claim} was deleted and created again after the cluster's backup, and has the earlier claim's data: for the later claim's data, restore the volume with --at {taken}"
    )
}

/// Converts a time of RFC 3339 to seconds since 1970.
pub(crate) fn parse_time(text: &str) -> Option<u64> {
    agent::storage::volume::seconds(text)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use agent::storage::volume::Volume;
    use serde_json::json;

    use super::*;

    fn entry(claim: &str, uid: &str, minute: u8) -> Entry {
        let claim_ref = json!({"claimRef": {"namespace": "shop", "name": claim, "uid": uid}});
        let source = Source::of(&Volume::new(uid, "w1", 1, 1 << 24, claim_ref));
        Entry::empty(source, &format!("2027-01-04T20:{minute:02}:00Z"))
    }

    #[test]
    fn only_a_newer_backup_of_another_claim_with_the_same_name_is_a_later_claim() {
        let volumes = vec![
            entry("db", "first", 10),
            entry("db", "third", 30),
            entry("db", "second", 20),
            entry("logs", "only", 5),
        ];
        let catalog = Catalog {
            volumes,
            ..Catalog::default()
        };
        let later = |entry| catalog.later_claim(entry).map(|it| &*it.source.claim_uid);
        assert_eq!(
            Vec::from_iter(catalog.volumes.iter().map(later)),
            [Some("third"), None, Some("third"), None]
        );
    }
}
