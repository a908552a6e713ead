//! The text and JSON of typical plans, compared with the files in `provisioner/tests/plans`.

use std::fs;
use std::path::Path;
use std::rc::Rc;

use serde_json::json;

use super::world::{World, spec};
use super::{Damage, settle};
use crate::model::pki::DAY;
use crate::model::plan::shown;

const UPDATE: &str = "UPDATE_SCHEMAS=1 ./x test provisioner pinned::";

fn cluster(masters: &[u8], workers: &[u8]) -> World {
    let mut world = World::default();
    settle(&mut world, masters, workers).unwrap();
    world
}

fn check(name: &str, mut world: World, masters: &[u8], workers: &[u8]) {
    let plan = world.plan(&spec(masters, workers)).with_deferred();
    let json = format!("{:#}\n", json!({"steps": plan.steps}));
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plans");
    for (extension, actual) in [("txt", shown(&plan)), ("json", json)] {
        let file = directory.join(name).with_extension(extension);
        if std::env::var_os("UPDATE_SCHEMAS").is_some_and(|value| value == "1") {
            fs::write(&file, &actual).unwrap();
        }
        assert!(
            fs::read_to_string(&file).is_ok_and(|expected| expected == actual),
            "{} differs; if that is intended, run {UPDATE}\n{actual}",
            file.display()
        );
    }
}

#[test]
fn a_new_cluster() {
    check("create", World::default(), &[1], &[11]);
}

#[test]
fn an_unchanged_cluster() {
    check("unchanged", cluster(&[1], &[11]), &[1], &[11]);
}

#[test]
fn an_added_worker() {
    check("add-worker", cluster(&[1], &[11]), &[1], &[11, 12]);
}

#[test]
fn added_masters() {
    check("add-masters", cluster(&[1], &[11]), &[1, 2, 3], &[11]);
}

#[test]
fn a_removed_worker() {
    check("remove-worker", cluster(&[1], &[11, 12]), &[1], &[11]);
}

#[test]
fn a_removed_master() {
    check("remove-master", cluster(&[1, 2, 3], &[11]), &[1, 2], &[11]);
}

#[test]
fn a_dead_master_that_is_replaced() {
    let mut world = cluster(&[1, 2, 3], &[11]);
    world.suffer_loss("h3");
    world.abandoned.insert("h3".to_owned());
    check("replace-master", world, &[1, 2, 4], &[11]);
}

#[test]
fn an_upgrade() {
    let mut world = cluster(&[1, 2, 3], &[11, 12]);
    world.release += 1;
    check("upgrade", world, &[1, 2, 3], &[11, 12]);
}

#[test]
fn certificates_that_are_due() {
    let mut world = cluster(&[1], &[11]);
    world.now += 300 * DAY;
    check("renew", world, &[1], &[11]);
}

#[test]
fn a_stopped_master() {
    let mut world = cluster(&[1], &[11]);
    world.suffer(0, Damage::Stopped);
    check("stopped-master", world, &[1], &[11]);
}

#[test]
fn an_etcd_member_that_lost_its_data() {
    let mut world = cluster(&[1, 2, 3], &[11]);
    world.suffer(0, Damage::DataLost);
    check("lost-etcd-data", world, &[1, 2, 3], &[11]);
}

#[test]
fn an_api_server_that_does_not_respond() {
    let mut world = cluster(&[1], &[11, 12]);
    world.tamper = Rc::new(|_, facts| {
        let is_api = |name: &str| matches!(name, "nodes" | "manifests" | "version");
        facts.commands.retain(|name, _| !is_api(name));
    });
    check("api-unknown", world, &[1], &[11]);
}
