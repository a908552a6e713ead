//! What the controller has to do, given the objects and the disk. Pure.

use serde_json::{Map, Value, json};

use super::api::Objects;
use super::objects::{ClaimSpec, Pod, PodVolume, StorageClass, VolumeClaim};
use crate::kube_api::{Node, ObjectReference};
use crate::storage::volume::{self, BACKUP, HELD, Image, Inventory, LABEL_PREFIX, Volume};

/// The scheduler's choice for a claim.
pub(super) const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

#[derive(Debug, PartialEq)]
pub(super) enum Task {
    Provision(Volume),
    /// A claim gets an event with this reason and message.
    Warn(ObjectReference, &'static str, String),
    Mount(Volume, Image),
    /// It has become read-only.
    Repair(Volume, Image),
    Keep(Image),
    /// No volume names this image.
    Retire(Image),
    /// Publish the bytes in use, and whether it has snapshots.
    Report(Volume, u64, bool),
    Grow(Volume, Image, u64),
    /// Delete the object, and the data if the reclaim policy says so.
    Release(Volume),
}

impl Task {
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

pub(super) fn plan(node: &str, objects: &Objects, disk: &Inventory) -> Vec<Task> {
    let new = Vec::from_iter(
        objects
            .claims
            .iter()
            .filter_map(|it| for_new_claim(node, it, objects)),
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
            .cloned()
            .map(Task::Retire),
    );
    for volume in &objects.volumes.items {
        match disk.image(&volume.location) {
            _ if !volume.is_wanted() => tasks.push(Task::Release(volume.clone())),
            Some(image) => tasks.extend(for_image(volume, image, objects)),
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

fn for_image(volume: &Volume, image: &Image, objects: &Objects) -> Vec<Task> {
    let mut tasks = vec![Task::Keep(image.clone())];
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
                || volume.has_snapshots() != image.has_snapshots =>
        {
            tasks.push(Task::Report(volume.clone(), used, image.has_snapshots))
        }
        Some(_) => {}
    }
    let claim = objects
        .claims
        .iter()
        .find(|claim| claim.metadata.uid == volume.claim_field("uid"));
    if let Some(bytes) = claim
        .and_then(requested)
        .filter(|it| *it > volume.capacity && volume.annotation(HELD).is_none())
    {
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

fn for_new_claim(node: &str, claim: &VolumeClaim, objects: &Objects) -> Option<Task> {
    let VolumeClaim { metadata, spec } = claim;
    // Older charts use the annotation, which takes precedence.
    let class = metadata
        .annotations
        .get("volume.beta.kubernetes.io/storage-class")
        .unwrap_or(&spec.storage_class_name);
    let class = objects
        .classes
        .iter()
        .find(|candidate| candidate.metadata.name == *class)?;
    let name = format!("pvc-{}", metadata.uid);
    let mut unreadable = objects
        .volumes
        .unreadable
        .iter()
        .flat_map(|volume| &volume.metadata);
    if !spec.volume_name.is_empty()
        || metadata.deletion_timestamp.is_some()
        || objects.volumes.items.iter().any(|it| it.name() == name)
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
    let spec = json!({
        "claimRef": reference,
        "accessModes": spec.access_modes,
        "storageClassName": class.metadata.name,
        "persistentVolumeReclaimPolicy": class.reclaim_policy,
        "mountOptions": class.mount_options,
    });
    let bytes = requested(claim).filter(|_| metadata.annotation(SELECTED_NODE) == node)?;
    let mut volume = Volume::new(&name, node, 0, bytes, spec);
    if class
        .parameters
        .get("backup")
        .is_some_and(|value| value == "false")
    {
        volume.object["metadata"]["annotations"][BACKUP] = "false".into();
    }
    Some(Task::Provision(volume))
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

fn requested(claim: &VolumeClaim) -> Option<u64> {
    volume::bytes(claim.spec.resources.requests.storage.as_ref()?).map(volume::image_size)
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
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::kube_api::from_json;
    use crate::kube_api::scripted::{damaged, decoded, listed, stored};

    fn class() -> Value {
        json!({"metadata": {"name": "c"}, "volumeBindingMode": "WaitForFirstConsumer", "reclaimPolicy": "Retain", "mountOptions": ["noatime"]})
    }

    fn claim() -> Value {
        json!({
            "metadata": {"namespace": "shop", "name": "data", "uid": "1", "annotations": {SELECTED_NODE: "w1"}},
            "spec": {"storageClassName": "c", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1G"}}},
        })
    }

    fn objects() -> Objects {
        Objects {
            classes: decoded(&[class()]),
            claims: decoded(&[claim()]),
            ..Objects::default()
        }
    }

    #[test]
    fn the_image_of_an_unreadable_volume_is_neither_retired_nor_replaced() {
        let volume = stored(Volume::new("pvc-1", "w1", 7, 1 << 30, json!({})).object);
        let images = ["pvc-1", "deleted"].map(|name| Image {
            volume: name.to_owned(),
            copy: 7,
            ..Image::default()
        });
        let disk = Inventory {
            images: images.to_vec(),
            ..Inventory::default()
        };
        let mut without_copy = volume.clone();
        without_copy["metadata"]["annotations"].take();
        let mut odd_volumes = damaged(&volume, &["/spec", "/spec/local", "/spec/capacity"]);
        odd_volumes.push(without_copy);
        for odd in odd_volumes {
            let objects = Objects {
                volumes: listed(&[odd]),
                ..objects()
            };
            assert_eq!(
                plan("w1", &objects, &disk),
                [Task::Retire(images[1].clone())]
            );
        }
        for unnamed in damaged(&volume, &["/metadata", "/metadata/name"]) {
            let objects = Objects {
                volumes: listed(&[unnamed]),
                ..Objects::default()
            };
            assert_eq!(plan("w1", &objects, &disk), []);
        }
    }

    #[test]
    fn only_the_selected_worker_provisions_a_claim() {
        assert_eq!(plan("w2", &objects(), &Inventory::default()), []);
        let [Task::Provision(volume)] = &plan("w1", &objects(), &Inventory::default())[..] else {
            panic!()
        };
        assert_eq!(
            (volume.claim(), volume.capacity),
            ("shop/data".to_owned(), 954 << 20)
        );
        assert_eq!(
            volume.object["spec"]["persistentVolumeReclaimPolicy"],
            "Retain"
        );
        assert_eq!(volume.object["spec"]["mountOptions"], json!(["noatime"]));
        assert_eq!(
            volume.object["spec"]["claimRef"],
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": "shop", "name": "data", "uid": "1"})
        );
        assert_eq!(
            json!(volume.claim_reference()),
            volume.object["spec"]["claimRef"]
        );
    }

    #[test]
    fn an_unsupported_claim_gets_an_event_and_no_volume() {
        let fields = json!({"accessModes": ["ReadWriteMany"], "volumeMode": "Block", "dataSource": {"name": "a"}, "dataSourceRef": {"apiGroup": null, "name": "a"}, "volumeAttributesClassName": "a", "selector": {"matchLabels": {}}});
        for (field, value) in fields.as_object().unwrap() {
            let mut objects = objects();
            let mut claim = claim();
            claim["spec"][field] = value.clone();
            objects.claims = decoded(&[claim]);
            assert!(
                matches!(
                    plan("w1", &objects, &Inventory::default())[..],
                    [Task::Warn(..)]
                ),
                "{field}"
            );
        }
    }

    #[test]
    fn a_class_can_turn_backups_off_and_has_no_other_parameter() {
        let is_backed_up = |parameters| {
            let mut objects = objects();
            let mut class = class();
            class["parameters"] = parameters;
            objects.classes = decoded(&[class]);
            match &plan("w1", &objects, &Inventory::default())[0] {
                Task::Provision(volume) => Some(volume.is_backed_up()),
                _ => None,
            }
        };
        assert_eq!(is_backed_up(Value::Null), Some(true));
        assert_eq!(is_backed_up(json!({"backup": "false"})), Some(false));
        assert_eq!(is_backed_up(json!({"backup": "no"})), None);
        assert_eq!(is_backed_up(json!({"type": "ssd"})), None);
    }

    #[test]
    fn a_repair_deletes_only_the_volumes_pods_that_would_be_replaced() {
        let claim = json!({"claimRef": {"namespace": "shop", "name": "data", "uid": "1"}});
        let volume = Volume::new("pvc-1", "w1", 0, 1 << 30, claim);
        let is_deleted = |namespace, claim, is_controlled| {
            let metadata =
                json!({"namespace": namespace, "ownerReferences": [{"controller": is_controlled}]});
            let spec = json!({"volumes": [{"persistentVolumeClaim": {"claimName": claim}}]});
            is_replaceable_user(
                &from_json(&json!({"metadata": metadata, "spec": spec})).unwrap(),
                &volume,
            )
        };
        assert!(is_deleted("shop", "data", true));
        assert!(!is_deleted("shop", "data", false));
        assert!(!is_deleted("shop", "log", true));
        assert!(!is_deleted("other", "data", true));
    }

    proptest! {
        #[test]
        fn only_the_named_copy_is_served_and_bound_data_is_never_replaced(
            copies in proptest::collection::btree_set(0..3_u64, 0..3),
            mounted in 0..4_u64,
            (is_held, is_deleted, has_label) in any::<(bool, bool, bool)>(),
        ) {
            let spec = json!({"claimRef": {"uid": "1"}, "persistentVolumeReclaimPolicy": "Delete"});
            let mut volume = Volume::new("pvc-1", "w1", 1, 1 << 30, spec);
            volume.object["metadata"]["annotations"][HELD] = json!(is_held.then_some("yes"));
            volume.object["metadata"]["deletionTimestamp"] = json!(is_deleted.then_some("now"));
            let image = |&copy| Image { volume: "pvc-1".to_owned(), copy, used: (copy == mounted).then_some(0), ..Image::default() };
            let disk = Inventory { images: copies.iter().map(image).collect(), ..Inventory::default() };
            let objects = Objects { volumes: listed(&[stored(volume.object)]), ..objects() };
            for task in plan("w1", &objects, &disk) {
                match task {
                    Task::Mount(_, image) => prop_assert_eq!(image.copy, 1),
                    Task::Retire(image) => prop_assert_ne!(image.copy, 1),
                    task => prop_assert!(!matches!(task, Task::Provision(_) | Task::Release(_))),
                }
            }
            let label = volume::node_label("pvc-1");
            let node = json!({"metadata": {"labels": {if has_label { &label } else { "other" }: ""}}});
            let changes = label_changes(&from_json(&node).unwrap(), &objects.volumes.items, &disk);
            prop_assert_eq!(changes.get(&label).map_or(has_label, Value::is_string), mounted == 1 && copies.contains(&1) && !is_held);
            prop_assert!(!changes.contains_key("other"));
        }
    }
}
