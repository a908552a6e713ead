use agent::storage::volume::{STATIC_NODE, directory};
use serde_json::json;

use super::*;
use crate::volumes::model::catalog::Source;

const GIB: u64 = 1 << 30;
/// The minute at which the objects were saved.
const SAVED: u8 = 10;

fn time(minute: u8) -> String {
    format!("2027-01-04T20:{minute:02}:00Z")
}

/// The volume that was provisioned on w1 for the claim `shop/NAME` with this UID.
fn volume(name: &str, uid: &str) -> Volume {
    let reference = json!({"namespace": "shop", "name": name, "uid": uid});
    let spec = json!({"claimRef": reference, "persistentVolumeReclaimPolicy": "Delete"});
    Volume::new(&format!("pvc-{uid}"), "w1", 0, GIB, spec)
}

fn claim(name: &str, uid: &str) -> Value {
    let metadata =
        json!({"namespace": "shop", "name": name, "uid": uid, "creationTimestamp": time(1)});
    json!({"metadata": metadata, "spec": {"volumeName": format!("pvc-{uid}")}})
}

/// A cluster with the workers w1 and w2, whose restored objects have the claim `shop/db` with the UID `old`.
struct World {
    volumes: Vec<Volume>,
    claims: Vec<Value>,
    inventories: BTreeMap<String, Inventory>,
    entries: Vec<Entry>,
}

impl World {
    fn new() -> Self {
        Self {
            volumes: vec![volume("db", "old")],
            claims: vec![claim("db", "old")],
            inventories: ["w1", "w2"]
                .map(|it| (it.into(), Inventory::default()))
                .into(),
            entries: Vec::new(),
        }
    }

    fn worker(&mut self, name: &str) -> &mut Inventory {
        self.inventories.get_mut(name).unwrap()
    }

    fn image(&mut self, node: &str, uid: &str, copy: u64) -> &mut Image {
        let images = &mut self.worker(node).images;
        images.push(Image {
            volume: format!("pvc-{uid}"),
            copy,
            bytes: GIB,
            ..Image::default()
        });
        images.last_mut().unwrap()
    }

    fn point(&mut self, name: &str, uid: &str, minute: u8) -> &mut Source {
        let source = Source::of(&volume(name, uid));
        self.entries.push(Entry::empty(source, &time(minute)));
        &mut self.entries.last_mut().unwrap().source
    }

    fn plan(&self) -> Vec<String> {
        self.plan_with(|_| {})
    }

    fn plan_with(&self, change: impl FnOnce(&mut Evidence<'_>)) -> Vec<String> {
        let mut evidence = Evidence {
            saved: parse_time(&time(SAVED)).unwrap(),
            volumes: &self.volumes,
            claims: &self.claims,
            inventories: self.inventories.clone(),
            newest: &self.entries,
            restorable: &self.entries,
            ..Evidence::default()
        };
        change(&mut evidence);
        let describe = |correction| match correction {
            Correction::Retain(volume) => format!("retain {}", volume.name()),
            Correction::Relocate(volume, it) => {
                let (name, size) = (volume.name(), it.capacity / GIB);
                format!("{name} is copy {} on {} with {size} GiB", it.copy, it.node)
            }
            Correction::Register(Registration { name, owner, .. }) => match owner {
                Some(owner) => format!("bind {name} to {}", owner.claim()),
                None => format!("release {name}"),
            },
        };
        plan(&evidence).into_iter().map(describe).collect()
    }
}

fn without_w2(evidence: &mut Evidence<'_>) {
    evidence.inventories.remove("w2");
    evidence.unavailable.insert("w2".to_owned());
}

const NOTHING: [&str; 0] = [];

#[test]
fn objects_that_match_the_disks_or_new_hosts_are_not_changed() {
    let mut world = World::new();
    world.point("db", "old", 20);
    world.point("deleted-before", "gone", 5);
    assert_eq!(world.plan(), NOTHING);
    world.image("w1", "old", 0);
    assert_eq!(world.plan(), NOTHING);
}

#[test]
fn a_newer_volume_returns_with_its_claim_if_that_is_known_and_as_released_otherwise() {
    let mut world = World::new();
    for uid in ["pending", "recorded", "unknown"] {
        world.image("w2", uid, 0);
    }
    world.image("w2", "unfinished", 0).is_staged = true;
    world.point("logs", "recorded", 20);
    let mut pending = claim("cache", "pending");
    pending["spec"] = json!({});
    world.claims.push(pending);
    assert_eq!(
        world.plan(),
        [
            "bind pvc-pending to shop/cache",
            "bind pvc-recorded to shop/logs",
            "release pvc-unknown"
        ]
    );
}

#[test]
fn a_volume_that_its_worker_has_listed_since_is_bound_again_but_not_one_that_its_owner_released() {
    let mut world = World::new();
    world.image("w1", "new", 0);
    world.point("logs", "new", 20);
    for (minute, expected) in [(30, &["bind pvc-new to shop/logs"][..]), (5, &[])] {
        let mut released = volume("logs", "new");
        released.object["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
        released.object["metadata"]["creationTimestamp"] = time(minute).into();
        world.volumes = vec![released];
        assert_eq!(world.plan(), expected);
    }
}

#[test]
fn a_claim_that_was_created_again_gets_its_latest_volume_and_no_image_is_lost() {
    let mut world = World::new();
    world.point("db", "old", 40);
    world.point("db", "third", 30);
    world.point("db", "second", 20);
    assert_eq!(world.plan(), ["bind pvc-third to shop/db"]);
    for uid in ["old", "second", "third"] {
        world.image("w1", uid, 0);
    }
    assert_eq!(
        world.plan(),
        [
            "retain pvc-old",
            "release pvc-second",
            "bind pvc-third to shop/db"
        ]
    );
    let both_released = ["release pvc-second", "release pvc-third"];
    assert_eq!(
        world.plan_with(|it| it.keeps_restored_claims = true),
        both_released
    );
    world.worker("w1").in_use.insert("pvc-old".to_owned());
    assert_eq!(world.plan(), both_released);
}

#[test]
fn a_claim_that_only_its_worker_knows_is_later_than_those_of_the_restore_points() {
    let mut world = World::new();
    let record = |name: &str, uid: &str| {
        Some(Box::new(ClaimRecord {
            namespace: "shop".to_owned(),
            name: name.to_owned(),
            uid: uid.to_owned(),
            ..ClaimRecord::default()
        }))
    };
    world.image("w1", "old", 0).claim = record("db", "old");
    world.point("db", "old", 20);
    assert_eq!(world.plan(), NOTHING);
    world.image("w2", "new", 0).claim = record("db", "new");
    assert_eq!(world.plan(), ["retain pvc-old", "bind pvc-new to shop/db"]);
    world.worker("w1").images[0].claim = record("archive", "another");
    assert_eq!(
        world.plan(),
        [
            "retain pvc-old",
            "bind pvc-new to shop/db",
            "bind pvc-old to shop/archive"
        ]
    );
}

#[test]
fn a_restore_point_does_not_displace_a_claim_that_is_newer_than_it() {
    let mut world = World::new();
    world.claims[0]["metadata"]["creationTimestamp"] = time(25).into();
    world.point("db", "earlier", 20);
    world.point("renamed", "old", 20);
    assert_eq!(world.plan(), NOTHING);
}

#[test]
fn an_interrupted_correction_is_completed() {
    let mut world = World::new();
    world.image("w1", "new", 0);
    world.point("db", "new", 20);
    world.claims = vec![claim("db", "recreated")];
    world.claims[0]["metadata"]["creationTimestamp"] = time(40).into();
    world.claims[0]["spec"]["volumeName"] = "pvc-new".into();
    assert_eq!(world.plan(), ["bind pvc-new to shop/db"]);
    let mut bound = volume("db", "new");
    bound.object["spec"]["claimRef"]["uid"] = "recreated".into();
    world.volumes.push(bound);
    assert_eq!(world.plan(), NOTHING);
}

#[test]
fn a_claim_that_only_a_restore_point_knows_returns_unless_its_worker_has_deleted_it() {
    let mut world = World::new();
    world.point("logs", "new", 20).node = "w2".to_owned();
    let bound = ["bind pvc-new to shop/logs"];
    assert_eq!(world.plan(), bound);
    assert_eq!(world.plan_with(|it| it.are_disks_intact = true), NOTHING);
    assert_eq!(world.plan_with(|it| it.restorable = &[]), NOTHING);
    let waiting = world.plan_with(|it| {
        (it.are_disks_intact, it.restorable) = (true, &[]);
        without_w2(it);
    });
    assert_eq!(waiting, bound);
}

#[test]
fn no_restored_deletion_reaches_an_image() {
    let changes: [fn(&mut World); 3] = [
        |world| world.claims.clear(),
        |world| world.claims[0]["metadata"]["deletionTimestamp"] = time(9).into(),
        |world| world.claims[0] = claim("db", "another"),
    ];
    for change in changes {
        let mut world = World::new();
        change(&mut world);
        assert_eq!(world.plan(), NOTHING);
        world.volumes[0].node = "w2".to_owned();
        assert_eq!(world.plan_with(without_w2), ["retain pvc-old"]);
        world.image("w2", "old", 0);
        assert_eq!(world.plan(), ["retain pvc-old"]);
    }
    let mut world = World::new();
    world.image("w1", "old", 0);
    let plan = world.plan_with(|it| it.terminating_namespaces = ["shop".to_owned()].into());
    assert_eq!(plan, ["retain pvc-old"]);
}

#[test]
fn a_volume_that_has_moved_or_grown_keeps_its_newest_copy() {
    let mut world = World::new();
    world.image("w1", "old", 0).bytes = 2 * GIB;
    assert_eq!(world.plan(), ["pvc-old is copy 0 on w1 with 2 GiB"]);
    world.image("w1", "old", 9).is_staged = true;
    world.image("w2", "old", 7).bytes = 3 * GIB;
    assert_eq!(world.plan(), ["pvc-old is copy 7 on w2 with 3 GiB"]);
    let source = world.point("db", "old", 20);
    (source.node, source.location.store) = ("w2".to_owned(), Store::Image(7));
    assert_eq!(
        world.plan_with(without_w2),
        ["pvc-old is copy 7 on w2 with 1 GiB"]
    );
}

#[test]
fn a_static_volume_goes_to_the_claim_whose_files_it_has() {
    let mut world = World::new();
    let object = &mut world.volumes[0].object;
    object["spec"]["local"]["path"] = directory(1).into();
    object["metadata"]["labels"][STATIC_NODE] = "w1".into();
    world.volumes[0] = Volume::parse(object).unwrap();
    let location = world.volumes[0].location.clone();
    world.point("logs", "new", 20).location = location;
    assert_eq!(world.plan(), ["bind pvc-old to shop/logs"]);
}
