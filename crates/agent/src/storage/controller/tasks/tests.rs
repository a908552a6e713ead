use crate::storage::volume::CLASS_WITHOUT_BACKUP;
use std::slice::from_ref;

use proptest::prelude::*;

use super::*;
use crate::kube_api::from_json;
use crate::kube_api::scripted::{damaged, decoded, listed, stored};
use crate::storage::controller::objects::SELECTED_NODE;

fn class() -> Value {
    json!({"metadata": {"name": "c"}, "volumeBindingMode": "WaitForFirstConsumer", "reclaimPolicy": "Retain", "mountOptions": ["noatime"]})
}

fn claim() -> Value {
    json!({
        "metadata": {"namespace": "shop", "name": "data", "uid": "1", "annotations": {SELECTED_NODE: "w1"}},
        "spec": {"storageClassName": "c", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1G"}}},
    })
}

fn empty_disk() -> Inventory {
    Inventory {
        room: 1 << 40,
        ..Inventory::default()
    }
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
            plan("w1", None, &objects, &disk),
            [Task::Unnamed(images[1].clone(), Fate::Retire)]
        );
    }
    for unnamed in damaged(&volume, &["/metadata", "/metadata/name"]) {
        let objects = Objects {
            volumes: listed(&[unnamed]),
            ..Objects::default()
        };
        assert_eq!(plan("w1", None, &objects, &disk), []);
    }
}

#[test]
fn only_the_selected_worker_provisions_a_claim() {
    assert_eq!(plan("w2", None, &objects(), &empty_disk()), []);
    let [Task::Provision(volume)] = &plan("w1", None, &objects(), &empty_disk())[..] else {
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
                plan("w1", None, &objects, &empty_disk())[..],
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
        match &plan("w1", None, &objects, &empty_disk())[0] {
            Task::Provision(volume) => Some(volume.is_backed_up()),
            _ => None,
        }
    };
    assert_eq!(is_backed_up(Value::Null), Some(true));
    assert_eq!(is_backed_up(json!({"backup": "false"})), Some(false));
    assert_eq!(is_backed_up(json!({"backup": "no"})), None);
    assert_eq!(is_backed_up(json!({"type": "ssd"})), None);
}

/// A claim of so many GiB, which is bound if its UID is among the volumes' claims.
fn sized_claim(uid: &str, gibibytes: u64, node: &str) -> Value {
    let mut claim = claim();
    claim["metadata"]["uid"] = uid.into();
    claim["metadata"]["annotations"][SELECTED_NODE] = node.into();
    claim["spec"]["resources"]["requests"]["storage"] = format!("{gibibytes}Gi").into();
    claim
}

fn sized_volume(uid: &str, gibibytes: u64, node: &str) -> Value {
    let spec = json!({"claimRef": {"uid": uid}, "persistentVolumeReclaimPolicy": "Retain"});
    stored(Volume::new(&format!("pvc-{uid}"), node, 0, gibibytes << 30, spec).object)
}

#[test]
fn a_claim_beyond_the_backup_quota_stays_pending() {
    let is_provisioned = |class: Value, claims: &[Value], volumes: &[Value]| {
        let objects = Objects {
            classes: decoded(&[class]),
            claims: decoded(claims),
            cluster_volumes: Some(listed(volumes)),
            ..Objects::default()
        };
        match &plan("w1", Some(10 << 30), &objects, &empty_disk())[..] {
            [Task::Provision(_)] => true,
            [Task::Refuse(_, cause)]
                if cause.contains("backup quota of 10240Mi")
                    && cause.contains(CLASS_WITHOUT_BACKUP) =>
            {
                false
            }
            tasks => panic!("{tasks:?}"),
        }
    };
    let new = |gibibytes| sized_claim("5", gibibytes, "w1");
    let mut other = sized_volume("1", 6, "w2");
    assert!(is_provisioned(class(), &[new(4)], from_ref(&other)));
    assert!(!is_provisioned(class(), &[new(5)], from_ref(&other)));
    other["status"]["phase"] = "Released".into();
    assert!(!is_provisioned(class(), &[new(5)], from_ref(&other)));
    other["metadata"]["annotations"][BACKUP] = "false".into();
    assert!(is_provisioned(class(), &[new(10)], &[other]));

    // Only an earlier claim that is being provisioned comes first.
    for (uid, gibibytes, node, expected) in [
        ("1", 6, "w2", false),
        ("9", 6, "w2", true),
        ("1", 6, "", true),
        ("1", 11, "w2", true),
    ] {
        let claims = [new(5), sized_claim(uid, gibibytes, node)];
        assert_eq!(
            is_provisioned(class(), &claims, &[]),
            expected,
            "{uid} {gibibytes} {node}"
        );
    }
    let mut without_backup = class();
    without_backup["parameters"] = json!({"backup": "false"});
    assert!(is_provisioned(without_backup, &[new(50)], &[]));
}

#[test]
fn a_bound_volume_stays_beyond_the_backup_quota_but_does_not_grow() {
    let tasks = |quota: u64, gibibytes| {
        let volumes = [sized_volume("1", 6, "w1")];
        let objects = Objects {
            claims: decoded(&[sized_claim("1", gibibytes, "w1")]),
            volumes: listed(&volumes),
            cluster_volumes: Some(listed(&volumes)),
            ..objects()
        };
        let image = Image {
            volume: "pvc-1".to_owned(),
            bytes: 6 << 30,
            ..Image::default()
        };
        plan(
            "w1",
            Some(quota << 30),
            &objects,
            &Inventory {
                images: vec![image],
                ..empty_disk()
            },
        )
    };
    assert!(matches!(tasks(1, 6)[..], [.., Task::Mount(..)]));
    assert!(matches!(
        tasks(10, 10)[..],
        [.., Task::Mount(..), Task::Grow(..)]
    ));
    assert!(matches!(
        tasks(10, 11)[..],
        [.., Task::Mount(..), Task::Warn(_, "VolumeResizeFailed", _)]
    ));
}

#[test]
fn a_claim_that_is_pending_again_gets_the_image_that_it_had() {
    let image = Image {
        volume: "pvc-1".to_owned(),
        copy: 7,
        bytes: 2 << 30,
        ..Image::default()
    };
    let disk = Inventory {
        images: vec![image],
        ..Inventory::default()
    };
    let tasks = plan("w1", Some(1 << 20), &objects(), &disk);
    assert!(
        matches!(&tasks[..], [Task::Provision(volume)] if volume.copy() == Some(7)),
        "{tasks:?}"
    );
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
        for task in plan("w1", None, &objects, &disk) {
            match task {
                Task::Mount(_, image) => prop_assert_eq!(image.copy, 1),
                Task::Unnamed(image, _) => prop_assert_ne!(image.copy, 1),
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

#[test]
fn only_a_data_disk_makes_a_claim_wait_for_room() {
    let volume = Volume::new("pvc-1", "w1", 0, 30 << 30, json!({}));
    let image = Image {
        volume: "pvc-1".to_owned(),
        bytes: 30 << 30,
        ..Image::default()
    };
    let mut disk = Inventory {
        room: 10 << 30,
        ..Inventory::default()
    };
    let new = Task::Provision(volume.clone());
    assert_eq!(
        (awaited_room(&new, &disk), room_for(&disk)),
        (None, 10 << 30)
    );
    disk.demand = Some(Vec::new());
    assert_eq!(awaited_room(&new, &disk), Some(30 << 30));
    assert!(room_for(&disk) >= 30 << 30);
    disk.images.push(image.clone());
    let growth = |gib: u64| Task::Grow(volume.clone(), image.clone(), gib << 30);
    assert_eq!(awaited_room(&new, &disk), None);
    assert_eq!(awaited_room(&growth(40), &disk), None);
    assert_eq!(awaited_room(&growth(41), &disk), Some(11 << 30));
}
