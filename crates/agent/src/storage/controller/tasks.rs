//! What the controller has to do, given the objects and the disk. Pure.

use serde_json::{Map, Value, json};

use super::api::Objects;
use super::objects::{ClaimSpec, Pod, PodVolume, StorageClass, VolumeClaim};
use super::quota::{self, Refusals};
use super::retention::{self, Fate};
use crate::kube_api::{Node, ObjectReference};
use crate::storage::volume::{
    self, BACKUP, ClaimRecord, HELD, Image, Inventory, LABEL_PREFIX, MAX_PER_WORKER, Volume,
};

/// The room that a data disk offers the scheduler. Only the broker knows how far its tenant's quota lets it grow.
const MAX_GROWTH: u64 = 16 << 40;

#[derive(Debug, PartialEq)]
pub(super) enum Task {
    Provision(Volume),
    /// Its claim stays Pending with an event that has this message, and the scheduler chooses again.
    Refuse(Volume, String),
    /// A claim gets an event with this reason and message.
    Warn(ObjectReference, &'static str, String),
    Mount(Volume, Image),
    /// It has become read-only.
    Repair(Volume, Image),
    Keep(Image),
    /// No volume names this image.
    Unnamed(Image, Fate),
    /// Record an image's claim on the disk.
    Remember(Image, ClaimRecord),
    /// Publish that it is mounted, and the bytes in use.
    Report(Volume, u64),
    Grow(Volume, Image, u64),
    /// Delete the object, and the data if the reclaim policy says so.
    Release(Volume),
}

impl Task {
    /// Whether it was decided without the other workers' volumes, if the objects lack them, and those could change it.
    pub(super) fn depends_on_cluster_volumes(&self) -> bool {
        matches!(
            self,
            Self::Provision(_) | Self::Refuse(..) | Self::Grow(..) | Self::Unnamed(_, Fate::Retire)
        )
    }

    /// The claim that gets an event if this fails, and the event's reason.
    pub(super) fn subject(&self) -> Option<(ObjectReference, &'static str)> {
        let (volume, reason) = match self {
            Self::Provision(volume) => (volume, "ProvisioningFailed"),
            Self::Mount(volume, _) | Self::Repair(volume, _) => (volume, "FailedMount"),
            Self::Grow(volume, ..) => (volume, "VolumeResizeFailed"),
            _ => return None,
        };
        volume
            .is_bound()
            .then(|| (volume.claim_reference(), reason))
    }
}

pub(super) fn plan(
    node: &str,
    backup_quota: Option<u64>,
    objects: &Objects,
    disk: &Inventory,
) -> Vec<Task> {
    let refusals = backup_quota.map_or_else(Refusals::new, |bytes| quota::refusals(bytes, objects));
    let new = Vec::from_iter(
        objects
            .claims
            .iter()
            .filter_map(|it| for_new_claim(node, it, objects, disk, &refusals)),
    );
    let provisioned = new.iter().filter_map(|it| {
        if let Task::Provision(it) = it {
            Some(it)
        } else {
            None
        }
    });
    let named = Vec::from_iter(
        objects
            .volumes
            .items
            .iter()
            .chain(provisioned)
            .filter_map(|it| disk.image(&it.location)),
    );
    let mut tasks = Vec::from_iter(
        disk.images
            .iter()
            .filter(|image| !named.contains(image) && !may_be_unreadable(&image.volume, objects))
            .map(|image| Task::Unnamed(image.clone(), retention::fate(node, image, objects, disk))),
    );
    for volume in &objects.volumes.items {
        match disk.image(&volume.location) {
            _ if volume.is_obsolete() => tasks.push(Task::Release(volume.clone())),
            Some(image) => tasks.extend(for_image(volume, image, objects, &refusals)),
            None if volume.is_bound() => {
                let message = format!(
                    "the volume's data is not on {node}: restore it from a backup, or delete the claim"
                );
                tasks.push(Task::Warn(
                    volume.claim_reference(),
                    "VolumeMissing",
                    message,
                ));
            }
            None => {}
        }
    }
    // Last, when deleted volumes have made room.
    tasks.extend(new);
    tasks
}

/// Whether the PersistentVolume of this name may exist without being readable. Any of its copies could then be the current one,
/// so the controller retires none of them, and offers none to new pods.
fn may_be_unreadable(name: &str, objects: &Objects) -> bool {
    objects
        .volumes
        .may_have_unreadable(|metadata| metadata.name == name)
}

fn for_image(
    volume: &Volume,
    image: &Image,
    objects: &Objects,
    refusals: &Refusals<'_>,
) -> Vec<Task> {
    let mut tasks = vec![Task::Keep(image.clone())];
    let unrecorded = volume
        .claim_record()
        .filter(|it| image.claim.as_deref() != Some(it));
    tasks.extend(unrecorded.map(|it| Task::Remember(image.clone(), it)));
    if image.is_read_only {
        tasks.push(Task::Repair(volume.clone(), image.clone()));
        return tasks;
    }
    match image.used {
        None => tasks.push(Task::Mount(volume.clone(), image.clone())),
        Some(used)
            if volume
                .used()
                .is_none_or(|it| it.abs_diff(used) > (used / 20).max(8 << 20))
                || !volume.has_been_mounted() =>
        {
            tasks.push(Task::Report(volume.clone(), used))
        }
        Some(_) => {}
    }
    let claim = objects
        .claims
        .iter()
        .find(|claim| claim.metadata.uid == volume.claim_field("uid"));
    if let Some(bytes) = claim
        .and_then(VolumeClaim::requested)
        .filter(|it| *it > volume.capacity && volume.annotation(HELD).is_none())
    {
        // A resize that has begun is finished.
        if let Some(cause) = refusals
            .get(volume.claim_field("uid"))
            .filter(|_| image.bytes < bytes)
        {
            tasks.push(Task::Warn(
                volume.claim_reference(),
                "VolumeResizeFailed",
                cause.clone(),
            ));
            return tasks;
        }
        tasks.push(Task::Grow(
            volume.clone(),
            Image {
                is_staged: false,
                ..image.clone()
            },
            bytes,
        ));
    }
    tasks
}

fn for_new_claim(
    node: &str,
    claim: &VolumeClaim,
    objects: &Objects,
    disk: &Inventory,
    refusals: &Refusals<'_>,
) -> Option<Task> {
    let VolumeClaim { metadata, spec } = claim;
    let class = claim.pending_class(&objects.classes)?;
    let name = claim.new_volume_name();
    let mut unreadable = objects
        .volumes
        .unreadable
        .iter()
        .flat_map(|volume| &volume.metadata);
    if objects.volumes.items.iter().any(|it| it.name() == name)
        || unreadable.any(|volume| volume.name == name)
    {
        return None;
    }
    let reference = volume::claim_reference(metadata);
    if let Some(message) = unsupported(spec, class) {
        return Some(Task::Warn(
            reference,
            "ProvisioningFailed",
            message.to_owned(),
        ));
    }
    if claim.selected_node() != node {
        return None;
    }
    let spec = json!({
        "claimRef": reference,
        "accessModes": spec.access_modes,
        "storageClassName": class.metadata.name,
        "persistentVolumeReclaimPolicy": class.reclaim_policy,
        "mountOptions": class.mount_options,
    });
    // The name contains the claim's UID, so an existing image is this claim's own.
    let existing = retention::newest_copy(&name, disk);
    let (copy, bytes) = match existing {
        Some(image) => (image.copy, image.bytes),
        None => (0, claim.requested()?),
    };
    let mut volume = Volume::new(&name, node, copy, bytes, spec);
    if !class.has_backups() {
        volume.object["metadata"]["annotations"][BACKUP] = "false".into();
    }
    let cause = refusals.get(metadata.uid.as_str()).cloned();
    Some(match cause.filter(|_| existing.is_none()) {
        Some(cause) => Task::Refuse(volume, cause),
        None => Task::Provision(volume),
    })
}

fn unsupported(claim: &ClaimSpec, class: &StorageClass) -> Option<&'static str> {
    let rules = [
        (
            claim.access_modes.iter().any(|mode| mode.ends_with("Many")),
            "a volume is on one worker: use the access mode ReadWriteOnce",
        ),
        (
            claim.volume_mode == "Block",
            "raw block volumes are not supported: use the volume mode Filesystem",
        ),
        (
            !claim.data_source.is_empty() || !claim.data_source_ref.is_empty(),
            "clones and snapshots are not supported: remove the data source",
        ),
        (
            !claim.selector.is_empty(),
            "a claim with a selector binds only to an existing volume: remove the selector",
        ),
        (
            !claim.volume_attributes_class_name.is_empty(),
            "volume attributes are not supported: remove volumeAttributesClassName",
        ),
        (
            class.volume_binding_mode != "WaitForFirstConsumer",
            "the StorageClass must set volumeBindingMode: WaitForFirstConsumer",
        ),
        (
            class.parameters.iter().any(|(name, value)| {
                name != "backup" || !matches!(value.as_str(), "true" | "false")
            }),
            r#"the only parameter is backup, "true" or "false": correct the StorageClass"#,
        ),
    ];
    rules
        .into_iter()
        .find_map(|(applies, message)| applies.then_some(message))
}

/// The size of the largest claim that the scheduler may send here.
pub(super) fn room_for(disk: &Inventory) -> u64 {
    match disk.images.len() < MAX_PER_WORKER {
        true if disk.demand.is_some() => disk.room.max(MAX_GROWTH),
        true => disk.room,
        false => 0,
    }
}

/// The room that a task needs, if a data disk has to grow for it first.
pub(super) fn awaited_room(task: &Task, disk: &Inventory) -> Option<u64> {
    let (volume, bytes) = match task {
        Task::Provision(volume) => (volume, volume.capacity),
        Task::Grow(volume, _, bytes) => (volume, *bytes),
        _ => return None,
    };
    let present = disk.image(&volume.location).map_or(0, |it| it.bytes);
    let needed = bytes.saturating_sub(present);
    (disk.demand.is_some() && needed > disk.room).then_some(needed)
}

/// Whether a pod uses a volume, and a controller would replace it.
pub(super) fn is_replaceable_user(pod: &Pod, volume: &Volume) -> bool {
    let Pod { metadata, spec } = pod;
    let claim = volume.claim_field("name");
    let is_claim = |used: &PodVolume| match &used.persistent_volume_claim {
        Some(source) => source.claim_name == claim,
        None => used.ephemeral.is_some() && format!("{}-{}", metadata.name, used.name) == claim,
    };
    metadata.namespace == volume.claim_field("namespace")
        && metadata.deletion_timestamp.is_none()
        && metadata
            .owner_references
            .iter()
            .any(|owner| owner.controller)
        && spec.volumes.iter().any(is_claim)
}

/// A merge patch, after which the Node has the labels of exactly the volumes that pods may use here.
pub(super) fn label_changes(
    node: &Node,
    volumes: &[Volume],
    disk: &Inventory,
) -> Map<String, Value> {
    let usable = volumes.iter().filter(|it| {
        it.annotation(HELD).is_none()
            && disk.is_mounted(&it.location)
            && !disk.is_read_only(&it.location)
    });
    let mut changes = Map::from_iter(usable.map(|it| (volume::node_label(it.name()), json!(""))));
    let labels = node.metadata.labels.keys();
    for label in labels.filter(|it| it.starts_with(LABEL_PREFIX)) {
        if changes.remove(label).is_none() {
            changes.insert(label.clone(), Value::Null);
        }
    }
    changes
}

#[cfg(test)]
mod tests;
