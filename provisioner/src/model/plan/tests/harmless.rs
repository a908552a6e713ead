//! Repairs and renewals go ahead while destructive steps wait.

use config::cluster::ClusterSpec;
use proptest::prelude::*;
use proptest::test_runner::Config;

use super::world::{World, spec};
use super::{Damage, MOST_ROUNDS, damage, settle, told};
use crate::model::pki::DAY;

fn cluster() -> World {
    let mut world = World::default();
    settle(&mut world, &[1, 2, 3], &[11, 12]).unwrap();
    world
}

/// Runs harmless steps until none is left, and returns them.
fn repair(world: &mut World, spec: &ClusterSpec) -> String {
    let mut done = String::new();
    for _ in 0..MOST_ROUNDS {
        let part = world.plan(spec).harmless_part();
        assert!(!part.is_destructive());
        if part.is_empty() {
            return done;
        }
        done += &told(&part);
        for step in &part.steps {
            assert_eq!(
                world.simulate(step),
                Ok(()),
                "{} {}:\n{done}",
                step.host,
                step.what
            );
        }
    }
    panic!("does not end:\n{done}");
}

#[test]
fn a_kubelet_restarts_and_certificates_are_renewed_while_a_removal_waits() {
    let (mut world, smaller) = (cluster(), spec(&[1, 2, 3], &[11]));
    world.suffer(1, Damage::Stopped);
    assert!(repair(&mut world, &smaller).contains("h11 update kubelet"));
    world.now += 350 * DAY;
    assert!(repair(&mut world, &smaller).contains("h1 update kube-apiserver"));
    assert!(told(&world.plan(&smaller)).contains("h12 drain and delete"));
}

#[test]
fn no_part_of_an_upgrade_runs_before_its_drains_are_approved() {
    let (mut world, file) = (cluster(), spec(&[1, 2, 3], &[11, 12]));
    world.release += 1;
    assert_eq!(repair(&mut world, &file), "");
    for step in world
        .plan(&file)
        .steps
        .iter()
        .take_while(|it| !it.is_destructive())
    {
        world.simulate(step).unwrap();
    }
    assert!(!repair(&mut world, &file).contains("kubelet"));
}

proptest! {
    #![proptest_config(Config { cases: 24, failure_persistence: None, ..Config::default() })]

    #[test]
    fn the_harmless_part_of_any_plan_can_run_alone(
        file in 0..4_usize,
        damages in prop::collection::vec((0..5_usize, damage()), 1..3),
    ) {
        let files: [(&[u8], &[u8]); 4] =
            [(&[1, 2, 3], &[11, 12]), (&[1, 2], &[11]), (&[4, 1, 2], &[12, 13]), (&[1, 2, 3], &[13])];
        let ((masters, workers), mut world) = (files[file], cluster());
        for (host, damage) in damages {
            world.suffer(host, damage);
        }
        repair(&mut world, &spec(masters, workers));
        prop_assert_eq!(settle(&mut world, masters, workers), Ok(()));
    }
}
