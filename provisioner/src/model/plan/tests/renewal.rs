//! Certificates over the years.

use std::rc::Rc;

use super::world::{World, spec};
use super::{settle, told};
use crate::model::pki::DAY;
use crate::model::plan::{Action, Plan};

fn issued(plan: &Plan) -> Vec<String> {
    let mut issued = Vec::new();
    for step in &plan.steps {
        if let Action::Component(_, change) = &step.action {
            issued.extend(
                change
                    .issue
                    .iter()
                    .map(|it| format!("{} {}", step.host, it.stem)),
            );
        }
    }
    issued.sort();
    issued
}

/// A new cluster, and all of its certificates.
fn cluster() -> (World, Vec<String>) {
    let mut world = World::default();
    let all = issued(&world.plan(&spec(&[1, 2, 3], &[11, 12])));
    settle(&mut world, &[1, 2, 3], &[11, 12]).unwrap();
    (world, all)
}

#[test]
fn everything_is_renewed_after_two_thirds_of_a_year_and_after_400_days() {
    for (days, is_due) in [(243, false), (244, true), (400, true)] {
        let (mut world, all) = cluster();
        world.now += days * DAY;
        let plan = world.plan(&spec(&[1, 2, 3], &[11, 12]));
        assert_eq!(
            issued(&plan),
            if is_due { all } else { Vec::new() },
            "{days}"
        );
        settle(&mut world, &[1, 2, 3], &[11, 12]).unwrap();
    }
}

#[test]
fn an_upgrade_renews_everything() {
    let (mut world, all) = cluster();
    world.now += 100 * DAY;
    world.release += 1;
    assert_eq!(issued(&world.plan(&spec(&[1, 2, 3], &[11, 12]))), all);
}

#[test]
fn a_certificate_that_expires_with_its_ca_is_not_renewed_in_every_round() {
    let (mut world, _) = cluster();
    world.now += 300 * DAY;
    world.tamper = Rc::new(|_, facts| {
        let ends = facts
            .certificates
            .values()
            .filter_map(|it| Some((it.signed_by?, vec![it.not_after])));
        facts.authorities = ends.collect();
    });
    let plan = world.plan(&spec(&[1, 2, 3], &[11, 12]));
    assert!(plan.is_empty(), "{}", told(&plan));
}
