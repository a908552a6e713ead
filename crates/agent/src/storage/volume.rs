//! A volume as its PersistentVolume describes it, and a worker's inventory. Pure.

use std::collections::BTreeSet;

use deletion::{CopyLocation, Reason};
use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::kube_api::{EventType, NewEvent, ObjectMeta, ObjectReference, from_json};

/// The `provisioner` of a StorageClass.
pub const PROVISIONER: &str = "storage.gatehouse";
/// The StorageClass of volumes with backups.
pub const CLASS: &str = "gatehouse";
/// The StorageClass for applications that replicate their data themselves.
pub const CLASS_WITHOUT_BACKUP: &str = "gatehouse-no-backup";
/// The directory with the images and their mount points.
pub const ROOT: &str = crate::layout::VOLUME_ROOT;
/// The directory with the static volumes of the setting `volumes`.
pub const STATIC_ROOT: &str = crate::layout::STATIC_VOLUME_ROOT;
/// The controller's certificate and key, without their extensions.
pub const IDENTITY: &str = "/etc/kubernetes/pki/storage";
/// The controller's kubeconfig.
pub const KUBECONFIG: &str = "/etc/kubernetes/storage.conf";
/// The most images on one worker.
pub const MAX_PER_WORKER: usize = 100;
/// Why a staged copy or a snapshot can be deleted: it can be made again.
pub(super) const ORIGINAL_EXISTS: Reason = Reason::VerifiedCopy(CopyLocation::Original);

/// The label that names a volume's worker.
pub const NODE: &str = "storage.gatehouse/node";
/// The same for a static volume.
pub const STATIC_NODE: &str = "gatehouse/node";
/// The annotation that names the current copy.
pub const COPY: &str = "storage.gatehouse/copy";
/// The annotation that names the copy which its worker has last mounted.
pub const MOUNTED_COPY: &str = "storage.gatehouse/mounted-copy";
/// The annotation with the source and the result of the last move; see [`move_record`]. Any other older copy than the source of the
/// current one may have writes that the current one lacks.
pub const MOVED: &str = "storage.gatehouse/moved";
/// The annotation that keeps pods away during a move or a restore.
pub const HELD: &str = "storage.gatehouse/held";
/// The value of [`HELD`] while the volumes of one pod are switched to restored copies, one after the other.
pub const HELD_FOR_SWITCH: &str = "switching";
/// The annotation with the approximate number of bytes in use.
pub const USED: &str = "storage.gatehouse/used-bytes";
/// The annotation with the time of the newest backup.
pub const BACKED_UP: &str = "storage.gatehouse/backed-up";
/// The annotation that says why the last backup failed.
pub const BACKUP_ERROR: &str = "storage.gatehouse/backup-error";
/// The annotation with the time of the last restore.
pub const RESTORED: &str = "storage.gatehouse/restored";
/// The annotation with the time of the backup that was restored.
pub const RESTORED_FROM: &str = "storage.gatehouse/restored-from";
/// The annotation that is `false` for a volume without backups. It comes from the StorageClass's parameter `backup`.
pub const BACKUP: &str = "storage.gatehouse/backup";
/// The annotation that says why a volume's conversion has failed. No plan then tries again.
pub const CONVERSION_ERROR: &str = "storage.gatehouse/conversion-error";
/// The name and the UID in the `claimRef` of a retained volume whose claim is not known.
pub const UNKNOWN_CLAIM: &str = "unknown";
pub(super) const FINALIZER: &str = "storage.gatehouse/data";
pub(super) const LABEL_PREFIX: &str = "volume.gatehouse/";

/// A volume that Gatehouse provides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// Where its data is on its worker.
    pub location: Location,
    /// Its worker.
    pub node: String,
    /// Its size in bytes.
    pub capacity: u64,
    /// The PersistentVolume. The tenant controls its text.
    pub object: Value,
}

/// Where data is on a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// The name of the PersistentVolume.
    pub volume: String,
    /// How it is stored.
    pub store: Store,
}

/// How a volume is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Store {
    /// In an image. The number identifies the copy; a later one has a higher number.
    Image(u64),
    /// In the static directory with this number.
    Directory(u32),
}

/// What a worker has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The size of the largest volume that still fits.
    pub room: u64,
    /// Its images.
    pub images: Vec<Image>,
    /// The static directories that contain files.
    pub directories: BTreeSet<u32>,
    /// The volumes that pods have mounted.
    pub in_use: BTreeSet<String>,
    /// The volumes of each pod that has more than one.
    pub used_together: BTreeSet<BTreeSet<String>>,
    /// Whether its disk is so full that volumes may get no snapshots.
    pub is_crowded: bool,
    /// If its volumes are on a data disk, which can grow: the room that the first waiting claim needs, the first two, and so on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demand: Option<Vec<u64>>,
}

/// One copy of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// The name of the PersistentVolume.
    pub volume: String,
    /// See [`Store::Image`].
    pub copy: u64,
    /// Its size.
    pub bytes: u64,
    /// Whether it has never been in service. It may then be incomplete, unless its PersistentVolume names it.
    pub is_staged: bool,
    /// The bytes in use, if it is mounted.
    pub used: Option<u64>,
    /// The percentage of its file system's blocks that no file can get, if it is mounted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space_percent: Option<u8>,
    /// The percentage of its inodes that are in use, if it is mounted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inodes_percent: Option<u8>,
    /// Whether it lies in a Btrfs container of 0.3.0, and so has to be converted.
    #[serde(rename = "has_snapshots")]
    pub is_in_container: bool,
    /// Whether it is mounted, but takes no writes after an error.
    pub is_read_only: bool,
    /// The claim that it has last served, if its worker has recorded one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<Box<ClaimRecord>>,
}

/// What a worker remembers about an image's claim, so that the image can be listed again if its PersistentVolume is lost.
/// The tenant controls its text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimRecord {
    /// The claim's namespace.
    pub namespace: String,
    /// The claim's name.
    pub name: String,
    /// The claim's UID.
    pub uid: String,
    /// The volume's StorageClass.
    pub class: String,
    /// The volume's access modes.
    pub access_modes: Vec<String>,
    /// Whether backups include the volume.
    pub is_backed_up: bool,
}

impl Image {
    /// Its file on the worker's disk.
    pub(super) fn path(&self) -> String {
        let extension = match (self.is_in_container, self.is_staged) {
            (false, false) => "img",
            (false, true) => "staged",
            (true, false) => "btrfs",
            (true, true) => "btrfs-staged",
        };
        format!("{ROOT}/images/{}.{extension}", self.stem())
    }

    /// `VOLUME.COPY`
    #[must_use]
    pub fn stem(&self) -> String {
        format!("{}.{}", self.volume, self.copy)
    }

    /// The image whose file has this name. Its size is not set.
    pub(super) fn from_file_name(name: &str) -> Option<Self> {
        let (stem, extension) = name.rsplit_once('.')?;
        let (volume, copy) = stem.rsplit_once('.')?;
        let image = Self {
            volume: volume.to_owned(),
            copy: copy.parse().ok()?,
            is_staged: extension.ends_with("staged"),
            is_in_container: extension.starts_with("btrfs"),
            ..Self::default()
        };
        image.path().ends_with(name).then_some(image)
    }
}

impl Volume {
    /// `None` for any other PersistentVolume.
    #[must_use]
    pub fn parse(object: &Value) -> Option<Self> {
        let (metadata, spec) = (&object["metadata"], &object["spec"]);
        let name = metadata["name"].as_str().filter(|it| is_name(it))?;
        let path = spec["local"]["path"].as_str()?;
        let (label, store) = match path.strip_prefix(STATIC_ROOT) {
            Some(rest) => (
                STATIC_NODE,
                Store::Directory(rest.strip_prefix('/')?.parse().ok()?),
            ),
            None if path == data_path(name) => (
                NODE,
                Store::Image(metadata["annotations"][COPY].as_str()?.parse().ok()?),
            ),
            None => return None,
        };
        Some(Self {
            location: Location {
                volume: name.to_owned(),
                store,
            },
            node: metadata["labels"][label]
                .as_str()
                .filter(|it| is_name(it))?
                .to_owned(),
            capacity: bytes(spec["capacity"]["storage"].as_str()?)?,
            object: object.clone(),
        })
    }

    /// A new volume in an image. `spec` has its claim, class, access modes and reclaim policy.
    #[must_use]
    pub fn new(name: &str, node: &str, copy: u64, capacity: u64, mut spec: Value) -> Self {
        // Node affinity is immutable, so it names a label that moves with the data.
        let here = json!({"key": node_label(name), "operator": "Exists"});
        spec["nodeAffinity"] =
            json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}});
        spec["local"] = json!({"path": data_path(name)});
        spec["capacity"] = json!({"storage": to_quantity(capacity)});
        let metadata = json!({
            "name": name,
            "labels": {NODE: node},
            "annotations": {COPY: copy.to_string(), "pv.kubernetes.io/provisioned-by": PROVISIONER},
            "finalizers": [FINALIZER],
        });
        Self {
            location: Location {
                volume: name.to_owned(),
                store: Store::Image(copy),
            },
            node: node.to_owned(),
            capacity,
            object: json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}),
        }
    }

    /// The name of its PersistentVolume.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.location.volume
    }

    /// Its current copy, unless it is static.
    #[must_use]
    pub fn copy(&self) -> Option<u64> {
        match self.location.store {
            Store::Image(copy) => Some(copy),
            Store::Directory(_) => None,
        }
    }

    /// A field of its claim's reference; empty if it is missing or invalid.
    #[must_use]
    pub fn claim_field(&self, field: &str) -> &str {
        let value = self.object["spec"]["claimRef"][field].as_str();
        value.filter(|it| is_name(it)).unwrap_or_default()
    }

    /// Returns the reference to its claim, in which the names are empty if it has no claim.
    pub(super) fn claim_reference(&self) -> ObjectReference {
        claim_reference(&from_json(&self.object["spec"]["claimRef"]).unwrap_or_default())
    }

    /// What its worker remembers about its claim. `None` if it names no particular claim.
    pub(super) fn claim_record(&self) -> Option<ClaimRecord> {
        let (spec, uid) = (&self.object["spec"], self.claim_field("uid"));
        (!uid.is_empty() && uid != UNKNOWN_CLAIM).then(|| ClaimRecord {
            namespace: self.claim_field("namespace").to_owned(),
            name: self.claim_field("name").to_owned(),
            uid: uid.to_owned(),
            class: from_json(&spec["storageClassName"]).unwrap_or_default(),
            access_modes: from_json(&spec["accessModes"]).unwrap_or_default(),
            is_backed_up: self.is_backed_up(),
        })
    }

    /// Its claim as `NAMESPACE/NAME`, or its own name if it is not bound.
    #[must_use]
    pub fn claim(&self) -> String {
        match self.is_bound() {
            true => format!(
                "{}/{}",
                self.claim_field("namespace"),
                self.claim_field("name")
            ),
            false => self.name().to_owned(),
        }
    }

    /// Whether it has a claim.
    #[must_use]
    pub fn is_bound(&self) -> bool {
        !self.claim_field("uid").is_empty() && !self.is_released()
    }

    fn is_released(&self) -> bool {
        matches!(
            self.object["status"]["phase"].as_str(),
            Some("Released" | "Failed")
        )
    }

    /// Whether its claim is gone, and its reclaim policy deletes the data.
    #[must_use]
    pub fn is_reclaimed(&self) -> bool {
        self.is_released() && self.object["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
    }

    /// Whether its data is moved and backed up: it is bound, or a retained image. The deletion of its object gives no data up.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.is_bound() || self.copy().is_some() && !self.is_reclaimed()
    }

    /// Whether its object should go: its data is not wanted, or it has no claim and the object has been deleted.
    #[must_use]
    pub fn is_obsolete(&self) -> bool {
        let is_deleted = self.object["metadata"]["deletionTimestamp"].is_string();
        !self.is_wanted() || is_deleted && !self.is_bound()
    }

    /// Whether its current copy was made from this image by a move, and so has all of its writes.
    #[must_use]
    pub fn was_moved_from(&self, image: &Image) -> bool {
        let record = self
            .copy()
            .filter(|it| *it > image.copy)
            .map(|it| move_record(image.copy, it));
        image.volume == self.name() && record.is_some_and(|it| self.annotation(MOVED) == Some(&it))
    }

    /// Whether its worker has reported that it has mounted the current copy.
    pub(super) fn has_been_mounted(&self) -> bool {
        self.annotation(MOUNTED_COPY).and_then(|it| it.parse().ok()) == self.copy()
    }

    /// Whether backups include it.
    #[must_use]
    pub fn is_backed_up(&self) -> bool {
        self.annotation(BACKUP) != Some("false")
    }

    /// Whether it has snapshots, which a static volume lacks.
    #[must_use]
    pub fn has_snapshots(&self) -> bool {
        self.copy().is_some()
    }

    /// Whether a restore was interrupted that may have replaced other volumes of its pod. Only a restore may release it.
    #[must_use]
    pub fn awaits_switch(&self) -> bool {
        self.annotation(HELD) == Some(HELD_FOR_SWITCH)
    }

    /// One of its annotations.
    #[must_use]
    pub fn annotation(&self, key: &str) -> Option<&str> {
        self.object["metadata"]["annotations"][key].as_str()
    }

    /// A time in an annotation, in seconds since 1970.
    #[must_use]
    pub fn time(&self, key: &str) -> Option<i64> {
        seconds(self.annotation(key)?)
    }

    /// When its object was created, in seconds since 1970.
    #[must_use]
    pub fn created(&self) -> Option<i64> {
        seconds(self.object["metadata"]["creationTimestamp"].as_str()?)
    }

    /// The bytes in use, as its worker last reported them.
    #[must_use]
    pub fn used(&self) -> Option<u64> {
        self.annotation(USED)?.parse().ok()
    }
}

impl Inventory {
    /// The image at a location.
    #[must_use]
    pub fn image(&self, at: &Location) -> Option<&Image> {
        self.images
            .iter()
            .find(|it| it.volume == at.volume && Store::Image(it.copy) == at.store)
    }

    /// Whether there is data at a location.
    #[must_use]
    pub fn has(&self, at: &Location) -> bool {
        match at.store {
            Store::Image(_) => self.image(at).is_some(),
            Store::Directory(number) => self.directories.contains(&number),
        }
    }

    /// The images of this worker that have been in service, and that no PersistentVolume names. Each comes with the volume of its
    /// name, if there is one.
    pub fn unlisted<'a>(
        &'a self,
        worker: &'a str,
        volumes: &'a [Volume],
    ) -> impl Iterator<Item = (&'a Image, Option<&'a Volume>)> {
        let used = self
            .images
            .iter()
            .filter(|it| !it.is_staged && is_name(&it.volume));
        used.map(|image| (image, volumes.iter().find(|it| it.name() == image.volume)))
            .filter(move |(image, volume)| {
                volume.is_none_or(|it| it.node != worker || it.copy() != Some(image.copy))
            })
    }

    /// The images that pods use although they have no PersistentVolume. They are neither moved nor backed up.
    pub fn unregistered<'a>(&'a self, volumes: &'a [Volume]) -> impl Iterator<Item = &'a str> {
        let names = self.images.iter().map(|it| it.volume.as_str());
        names.filter(|name| {
            is_name(name)
                && self.in_use.contains(*name)
                && volumes.iter().all(|it| it.name() != *name)
        })
    }

    /// Whether the image at a location has to be converted.
    #[must_use]
    pub fn is_in_container(&self, at: &Location) -> bool {
        self.image(at).is_some_and(|it| it.is_in_container)
    }

    /// Whether the image at a location is mounted, and takes no writes.
    #[must_use]
    pub fn is_read_only(&self, at: &Location) -> bool {
        self.image(at).is_some_and(|it| it.is_read_only)
    }

    /// Whether the image at a location is mounted.
    #[must_use]
    pub fn is_mounted(&self, at: &Location) -> bool {
        self.image(at).is_some_and(|it| it.used.is_some())
    }
}

/// An Event about a claim, which `claim` identifies by namespace, name and UID. Repeats have the same name.
#[must_use]
pub fn warning(claim: &Value, reason: &str, message: &str, now: &str) -> Value {
    let claim = claim_reference(&from_json(claim).unwrap_or_default());
    claim_warning(&claim, reason, message).to_json(now)
}

pub(super) fn claim_warning<'a>(
    claim: &'a ObjectReference,
    reason: &'a str,
    message: &'a str,
) -> NewEvent<'a> {
    NewEvent {
        object: claim,
        event_type: EventType::Warning,
        component: PROVISIONER,
        reason,
        message,
    }
}

pub(super) fn claim_reference(claim: &ObjectMeta) -> ObjectReference {
    ObjectReference::new("v1", "PersistentVolumeClaim", claim)
}

/// The value of [`MOVED`]. It names both copies, so that it no longer applies once a restore has replaced the result.
#[must_use]
pub fn move_record(source: u64, result: u64) -> String {
    format!("{source} to {result}")
}

/// The label of the node on which pods may use a volume.
#[must_use]
pub fn node_label(volume: &str) -> String {
    match volume.len() {
        ..=63 => format!("{LABEL_PREFIX}{volume}"),
        _ => format!("{LABEL_PREFIX}{}", &crate::sha256::of(volume)[..32]),
    }
}

pub(super) fn mount_point(volume: &str) -> String {
    format!("{ROOT}/mounts/{volume}")
}

/// What pods get. It is inside the file system, so without the mount it does not exist, and no pod starts.
#[must_use]
pub fn data_path(volume: &str) -> String {
    format!("{}/data", mount_point(volume))
}

/// The path of a static volume.
#[must_use]
pub fn directory(number: impl std::fmt::Display) -> String {
    format!("{STATIC_ROOT}/{number}")
}

/// Whether text can be an object's name, and so is safe as a file name and as an argument.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let is_plain = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    text.len() <= 253
        && text.starts_with(is_plain)
        && text.chars().all(|it| is_plain(it) || "-.".contains(it))
}

/// The size of the image for a request: whole MiB, and enough for a journal.
#[must_use]
pub fn image_size(requested: u64) -> u64 {
    requested.clamp(16 << 20, 1 << 60).next_multiple_of(1 << 20)
}

/// Whole MiB as a Kubernetes quantity.
#[must_use]
pub fn to_quantity(bytes: u64) -> String {
    format!("{}Mi", bytes >> 20)
}

/// Converts a time of RFC 3339 to seconds since 1970.
#[must_use]
pub fn seconds(time: &str) -> Option<i64> {
    Some(time.parse::<Timestamp>().ok()?.as_second())
}

pub(super) fn bytes(text: &str) -> Option<u64> {
    quantity(text).map(|it| it.ceil() as u64)
}

/// The value of a Kubernetes quantity, such as `100m`, `1Gi` or `1e3`.
#[must_use]
pub fn quantity(text: &str) -> Option<f64> {
    let number = text.trim_end_matches(|it: char| it.is_ascii_alphabetic());
    let power = |prefix: &str| {
        (1..)
            .zip(["K", "M", "G", "T", "P", "E"])
            .find(|it| it.1 == prefix)
    };
    let factor = match &text[number.len()..] {
        "" => 1.0,
        "m" => 1e-3,
        "k" => 1e3,
        suffix => match suffix.strip_suffix('i') {
            Some(prefix) => 1024_f64.powi(power(prefix)?.0),
            None => 1000_f64.powi(power(suffix)?.0),
        },
    };
    Some(number.parse::<f64>().ok()? * factor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_read_as_it_was_written() {
        let volume = Volume::new("pvc-1", "w1", 7, 3 << 30, json!({}));
        assert_eq!(Volume::parse(&volume.object), Some(volume));
    }

    #[test]
    fn a_tenant_cannot_point_a_volume_at_another_path() {
        for path in [
            "/etc",
            "/var/lib/gatehouse-volumes/../etcd",
            "/var/lib/gatehouse-volumes1",
            &data_path("other"),
        ] {
            let mut object = Volume::new("pvc-1", "w1", 0, 1 << 30, json!({})).object;
            object["metadata"]["labels"][STATIC_NODE] = "w1".into();
            object["spec"]["local"]["path"] = path.into();
            assert_eq!(Volume::parse(&object), None, "{path}");
        }
        for name in ["..", "-f", "a/b", ""] {
            assert_eq!(
                Volume::parse(&Volume::new(name, "w1", 0, 1 << 30, json!({})).object),
                None
            );
        }
    }

    #[test]
    fn only_an_images_file_name_gives_an_image() {
        for name in ["a.b.7.img", "a.0.staged", "a.0.btrfs", "a.0.btrfs-staged"] {
            let image = Image::from_file_name(name).unwrap();
            assert_eq!(image.path(), format!("{ROOT}/images/{name}"));
        }
        for name in [
            "a.0.unused",
            "a.img",
            "a.x.img",
            "a.0.btrfs.bak",
            "a.00.img",
        ] {
            assert_eq!(Image::from_file_name(name), None, "{name}");
        }
    }
}
