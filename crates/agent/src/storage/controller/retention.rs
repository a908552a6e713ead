//! What becomes of an image that no PersistentVolume of this worker names. Pure.
//!
//! One that has been in service may have the only copy of some writes, so it stays. If no PersistentVolume has its name, it gets a
//! Released one, through which its owner can bind or delete it. If one names another copy, the image is deleted only if that copy
//! was moved from it and has been mounted.

use serde_json::json;

use super::api::Objects;
use crate::storage::volume::{BACKUP, CLASS, ClaimRecord, Image, Inventory, UNKNOWN_CLAIM, Volume};

#[derive(Debug, PartialEq)]
pub(super) enum Fate {
    /// It is a staged copy, which no pod has used.
    Expire,
    /// It stays on the disk, unmounted.
    Retire,
    /// It gets this PersistentVolume.
    List(Volume),
    /// A move has left it behind.
    DeleteMoved,
}

pub(super) fn fate(node: &str, image: &Image, objects: &Objects, disk: &Inventory) -> Fate {
    if image.is_staged {
        return Fate::Expire;
    }
    let Some(all) = &objects.cluster_volumes else {
        return Fate::Retire;
    };
    let is_in_service = |volume: &Volume| volume.was_moved_from(image) && volume.has_been_mounted();
    match all.items.iter().find(|it| it.name == image.volume) {
        Some(listed)
            if listed.volume.as_ref().is_some_and(is_in_service) && image.used.is_none() =>
        {
            Fate::DeleteMoved
        }
        None if newest_copy(&image.volume, disk) == Some(image)
            && !all.may_have_unreadable(|metadata| metadata.name == image.volume) =>
        {
            Fate::List(retained(node, image, objects))
        }
        _ => Fate::Retire,
    }
}

/// The newest of a volume's images on this worker that have been in service.
pub(super) fn newest_copy<'a>(volume: &str, disk: &'a Inventory) -> Option<&'a Image> {
    let copies = disk
        .images
        .iter()
        .filter(|it| it.volume == volume && !it.is_staged);
    copies.max_by_key(|it| it.copy)
}

/// Its `claimRef` always has a UID. Kubernetes then binds it only to that very claim, and otherwise marks it as Released.
fn retained(node: &str, image: &Image, objects: &Objects) -> Volume {
    let claim = image
        .claim
        .as_deref()
        .cloned()
        .unwrap_or_else(|| guess_claim(image, objects));
    let spec = json!({
        "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim.namespace, "name": claim.name, "uid": claim.uid},
        "accessModes": claim.access_modes,
        "storageClassName": claim.class,
        "persistentVolumeReclaimPolicy": "Retain",
    });
    let mut volume = Volume::new(&image.volume, node, image.copy, image.bytes, spec);
    if !claim.is_backed_up {
        volume.object["metadata"]["annotations"][BACKUP] = "false".into();
    }
    volume
}

/// For an image without a record. The name of a provisioned volume contains its claim's UID.
fn guess_claim(image: &Image, objects: &Objects) -> ClaimRecord {
    let unknown = ClaimRecord {
        namespace: "kube-system".to_owned(),
        name: UNKNOWN_CLAIM.to_owned(),
        uid: UNKNOWN_CLAIM.to_owned(),
        class: CLASS.to_owned(),
        access_modes: vec!["ReadWriteOnce".to_owned()],
        is_backed_up: true,
    };
    let Some(claim) = objects
        .claims
        .iter()
        .find(|it| it.new_volume_name() == image.volume)
    else {
        return unknown;
    };
    let class = &claim.spec.storage_class_name;
    let found = objects.classes.iter().find(|it| it.metadata.name == *class);
    ClaimRecord {
        namespace: claim.metadata.namespace.clone(),
        name: claim.metadata.name.clone(),
        uid: claim.metadata.uid.clone(),
        class: class.clone(),
        access_modes: claim.spec.access_modes.clone(),
        is_backed_up: found.map_or(unknown.is_backed_up, |it| it.has_backups()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::kube_api::scripted::{decoded, listed, stored};
    use crate::storage::volume::{MOUNTED_COPY, MOVED};

    fn image(copy: u64) -> Image {
        Image {
            volume: "pvc-1".to_owned(),
            copy,
            bytes: 1 << 30,
            ..Image::default()
        }
    }

    fn fates(images: &[Image], volumes: &[Value], claims: &[Value]) -> Vec<Fate> {
        let objects = Objects {
            cluster_volumes: Some(listed(volumes)),
            claims: decoded(claims),
            ..Objects::default()
        };
        let disk = Inventory {
            images: images.to_vec(),
            ..Inventory::default()
        };
        images
            .iter()
            .map(|it| fate("w1", it, &objects, &disk))
            .collect()
    }

    fn listed_as(image: Image, claims: &[Value]) -> Volume {
        match fates(&[image], &[], claims).remove(0) {
            Fate::List(volume) => volume,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_image_without_a_volume_is_listed_as_retained_with_the_claim_that_it_had() {
        let spec = json!({
            "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": "shop", "name": "data", "uid": "1"},
            "accessModes": ["ReadWriteOncePod"],
            "storageClassName": "own",
            "persistentVolumeReclaimPolicy": "Delete",
        });
        let mut volume = Volume::new("pvc-1", "w1", 7, 1 << 30, spec);
        volume.object["metadata"]["annotations"][BACKUP] = "false".into();
        let remembered = Image {
            claim: volume.claim_record().map(Box::new),
            ..image(7)
        };
        volume.object["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
        assert_eq!(listed_as(remembered, &[]), volume);
    }

    #[test]
    fn an_image_without_a_record_is_reserved_for_its_own_claim_or_for_none() {
        let claim = |uid| json!({"metadata": {"namespace": "shop", "name": "data", "uid": uid}, "spec": {}});
        assert_eq!(listed_as(image(0), &[claim("1")]).claim(), "shop/data");
        let volume = listed_as(image(0), &[claim("2")]);
        assert_eq!(volume.claim_field("uid"), UNKNOWN_CLAIM);
        assert!(volume.is_backed_up() && volume.claim_record().is_none());
    }

    #[test]
    fn only_the_newest_copy_is_listed_and_only_a_staged_one_expires() {
        let staged = Image {
            is_staged: true,
            ..image(9)
        };
        let found = fates(&[image(1), image(2), staged], &[], &[]);
        assert!(
            matches!(&found[..], [Fate::Retire, Fate::List(volume), Fate::Expire] if volume.copy() == Some(2)),
            "{found:?}"
        );
        let foreign = stored(json!({"metadata": {"name": "pvc-1"}}));
        for volume in [foreign, json!({})] {
            assert_eq!(fates(&[image(1)], &[volume], &[]), [Fate::Retire]);
        }
    }

    #[test]
    fn of_the_other_copies_only_the_source_of_a_finished_move_is_deleted() {
        for (copy, moved, mounted, expected) in [
            (1, Some("1 to 5"), "5", Fate::DeleteMoved),
            (1, Some("1 to 5"), "1", Fate::Retire),
            // A restore has superseded it, and the volume may have moved since or before.
            (1, None, "5", Fate::Retire),
            (1, Some("3 to 5"), "5", Fate::Retire),
            (1, Some("1 to 3"), "5", Fate::Retire),
            // It is newer than a restored etcd.
            (8, Some("8 to 5"), "5", Fate::Retire),
        ] {
            let mut volume = stored(Volume::new("pvc-1", "w2", 5, 1 << 30, json!({})).object);
            volume["metadata"]["annotations"][MOUNTED_COPY] = mounted.into();
            volume["metadata"]["annotations"][MOVED] = json!(moved);
            assert_eq!(
                fates(&[image(copy)], &[volume], &[]),
                [expected],
                "{copy} {moved:?} {mounted}"
            );
        }
    }
}
