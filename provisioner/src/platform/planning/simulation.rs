//! Kills each operation of the platform after a step, or in the middle of one, and then does only what `status` advises. The hosts
//! must end as after an uninterrupted run, and no replaced secret may work.
//!
//! Each test resumes from a sample of the states, which `GATEHOUSE_SEED` shifts. `GATEHOUSE_EVERY_STEP=1` resumes from all.

mod hosts;
mod runs;
mod steps;

use std::collections::BTreeSet;
use std::sync::Arc;

use self::hosts::World;
use self::runs::Command;
use super::pending::Situation;
use super::rotation::{self, RotationRequest};
use super::secrets::Secret;
use super::tests::source_of;
use crate::platform::model::Source;

/// How many states of each run a test resumes from by default, besides the first.
const SAMPLES: usize = 2;

fn source(hosts: &[u8]) -> Arc<Source> {
    let entry = |number| format!("  - {{name: e{number}, address: 10.0.0.{number}}}\n");
    let example = include_str!("../../../../config/examples/platform.yaml");
    let edge = String::from_iter(hosts.iter().map(entry));
    source_of(&example.replace("  - {name: edge-1, address: 10.0.0.11}\n", &edge))
}

fn installed(hosts: &[u8]) -> World {
    let mut world = World::new(source(hosts));
    world.run(&Command::default(), &mut |_| {});
    world.bindings.insert("admin".to_owned());
    world
}

fn rotating(secrets: impl IntoIterator<Item = Secret>) -> Command {
    let secrets = BTreeSet::from_iter(secrets);
    let request = RotationRequest {
        revokes_bindings: secrets.contains(&Secret::Passwords),
        secrets,
        ..RotationRequest::default()
    };
    Command {
        request,
        ..Command::default()
    }
}

/// `mishap` happens to each interrupted state before the operator returns. `before` has the secrets that must be replaced.
fn assert_resumes(start: &World, before: &World, command: &Command, mishap: impl Fn(&mut World)) {
    let mut states = Vec::new();
    let mut uninterrupted = start.clone();
    uninterrupted.run(command, &mut |world| states.push(world.clone()));
    uninterrupted.recover(command);
    let expected = uninterrupted.summary(before);
    uninterrupted.assert_revoked(before, &command.request);

    let number = |name| std::env::var(name).map_or(0, |text| text.parse::<usize>().unwrap());
    let stride = match number("GATEHOUSE_EVERY_STEP") {
        0 => states.len().div_ceil(SAMPLES),
        _ => 1,
    };
    let offset = (stride / 2 + number("GATEHOUSE_SEED")) % stride;
    for (index, mut world) in states.into_iter().enumerate() {
        // In the first state, only the run's marker has the request.
        if index > 0 && index % stride != offset {
            continue;
        }
        eprintln!("killed at: {}", world.last_step);
        mishap(&mut world);
        world.recover(command);
        assert_eq!(world.summary(before), expected);
        world.assert_revoked(before, &command.request);
    }
}

fn assert_rotation_resumes(command: &Command, mishap: impl Fn(&mut World)) {
    let world = installed(&[1, 2, 3]);
    assert_resumes(&world, &world, command, mishap);
}

fn rotating_all() -> Command {
    rotating(rotation::all_secrets(&source(&[1])))
}

#[test]
fn an_installation_is_finished() {
    let world = World::new(source(&[1, 2, 3]));
    assert_resumes(&world, &world, &Command::default(), |_| {});
}

#[test]
fn an_upgrade_is_finished_also_while_a_host_is_down() {
    let mut world = installed(&[1, 2, 3]);
    world.release += 1;
    assert_resumes(&world, &world, &Command::default(), |_| {});
    assert_resumes(&world, &world, &Command::default(), |world| {
        world.switch_off("e2")
    });
}

#[test]
fn the_rotation_of_each_secret_is_finished() {
    for secret in rotation::all_secrets(&source(&[1])) {
        assert_rotation_resumes(&rotating([secret]), |_| {});
    }
}

#[test]
fn a_rotation_is_finished_although_the_first_host_fails_with_it() {
    assert_rotation_resumes(&rotating_all(), |world| world.switch_off("e1"));
}

#[test]
fn a_rotation_without_a_host_is_finished_before_or_after_that_returns() {
    let before = installed(&[1, 2, 3]);
    let mut world = before.clone();
    world.switch_off("e3");
    assert_resumes(&world, &before, &rotating_all(), |_| {});
    assert_resumes(&world, &before, &rotating_all(), World::switch_on_all);
}

#[test]
fn a_host_that_misses_a_change_of_access_is_disabled() {
    let mut world = installed(&[1, 2, 3]);
    world.switch_off("e3");
    let mut command = Command::default();
    command.request.changes_access = true;
    world.run(&command, &mut |_| {});
    let own = world.hosts["e3"].record().unwrap().secrets_serial;
    assert!(world.stored_serials().iter().all(|stored| *stored > own));
}

#[test]
fn an_interrupted_rotation_can_also_be_repeated() {
    let command = rotating([Secret::Cas]);
    assert_rotation_resumes(&command, |world| world.run(&command, &mut |_| {}));
}

#[test]
fn the_replacement_of_one_lost_host_or_of_two_is_finished() {
    for (lost, file) in [
        (&["e1"][..], &[2, 3, 4][..]),
        (&["e1", "e3"], &[2]),
        (&["e2", "e3"], &[1, 4, 5]),
    ] {
        let before = installed(&[1, 2, 3]);
        let mut world = before.clone();
        lost.iter().for_each(|host| world.switch_off(host));
        let advice = world.advice().map(|work| work.to_string());
        assert_eq!(
            advice.is_some_and(|text| text.contains("apply --abandon")),
            lost.len() > 1
        );
        world.hosts.retain(|_, host| host.is_up);
        world.source = source(file);
        let command = Command {
            abandon: lost.iter().map(|host| (*host).to_owned()).collect(),
            ..Command::default()
        };
        assert_resumes(&world, &before, &command, |_| {});
    }
}

#[test]
fn a_damaged_member_rejoins() {
    let mut world = installed(&[1, 2, 3]);
    world.damage_etcd("e2");
    assert_resumes(&world, &world, &Command::default(), |_| {});
}

#[test]
fn a_restore_from_before_a_rotation_is_finished_and_no_earlier_secret_works() {
    let mut lost = installed(&[1, 2, 3]);
    let at_backup = lost.clone();
    lost.run(&rotating_all(), &mut |_| {});
    let world = lost.after_loss_of_all_hosts(source(&[4, 5, 6]));
    let command = Command {
        backup: Some(Box::new(at_backup.clone())),
        ..rotating_all()
    };
    assert_resumes(&world, &at_backup, &command, |_| {});
    let mut restored = world;
    restored.run(&command, &mut |_| {});
    restored.assert_revoked(&lost, &command.request);
}

#[test]
fn a_restore_with_a_provider_finishes_its_rotation() {
    let with_provider = |host: u8| {
        let mut file = source(&[host]).spec.document.clone();
        file.as_object_mut().unwrap().remove("pool");
        file["provider"] = serde_json::json!({"command": ["/usr/bin/provider"]});
        source_of(&file.to_string())
    };
    let mut lost = World::new(with_provider(1));
    lost.run(&Command::default(), &mut |_| {});
    let command = Command {
        backup: Some(Box::new(lost.clone())),
        ..rotating(rotation::all_secrets(&with_provider(1)))
    };
    let mut world = lost.after_loss_of_all_hosts(with_provider(2));
    world.run(&command, &mut |_| {});
    let record = world.hosts["e2"].record().unwrap();
    assert!(!record.is_restoring && record.rotation.ca_stages.is_empty());
}

#[test]
fn etcd_is_rebuilt_from_the_survivor_with_the_newest_data() {
    for (revisions, newest) in [([9, 7], "e1"), ([7, 9], "e2")] {
        let mut world = installed(&[1, 2, 3, 4]);
        world.switch_off("e3");
        world.switch_off("e4");
        for (name, revision) in ["e1", "e2"].into_iter().zip(revisions) {
            let status = format!(r#"{{"hash":1,"revision":{revision},"totalKey":5}}"#);
            let host = world.hosts.get_mut(name).unwrap();
            host.texts.insert("etcd-stored-revision".to_owned(), status);
        }
        let survivor = newest.to_owned();
        let situation = world.advice().unwrap().situation;
        assert_eq!(situation, Situation::LostQuorum { survivor });
    }
}
