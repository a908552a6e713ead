//! Clusters with five masters and up to 100 workers, and their zones.

use std::collections::{BTreeMap, BTreeSet};

use config::cluster::ClusterSpec;

use super::world::{World, spec};
use super::{Action, Phase, Plan, converge, told};
use crate::phases::nodes;
use crate::planning::planner;

const MASTERS: [u8; 5] = [1, 2, 3, 4, 5];

fn file(workers: u8) -> ClusterSpec {
    spec(&MASTERS, &Vec::from_iter(11..11 + workers))
}

fn running(workers: u8) -> World {
    let mut world = World::default();
    world.has_wireguard = true;
    converge(&mut world, &file(workers)).unwrap();
    world
}

/// Runs an apply, and returns the steps of all its rounds.
fn apply(world: &mut World, spec: &ClusterSpec) -> Plan {
    let mut all = Plan::default();
    for _ in 0..super::MOST_ROUNDS {
        let plan = world.plan(spec);
        if plan.is_empty() {
            return all;
        }
        for step in &plan.steps {
            world.simulate(step).unwrap();
        }
        all.steps.extend(plan.steps);
    }
    panic!("the apply does not end:\n{}", told(&all));
}

/// The files, units, certificates and commands that one survey asks all hosts about.
fn survey_items(world: &mut World, spec: &ClusterSpec) -> usize {
    world.look(spec, |view| {
        let items = view.hosts.iter().map(|seen| {
            let query = planner::query(&view.context(seen), &view.known.items);
            query.files.len() + query.units.len() + query.certificates.len() + query.commands.len()
        });
        items.sum()
    })
}

#[test]
fn the_work_grows_at_most_linearly_and_a_new_worker_restarts_nothing_elsewhere() {
    let [small, large] = [10, 100].map(|workers| {
        let mut world = running(workers - 1);
        let grown = file(workers);
        let added = apply(&mut world, &grown);
        let newcomer = &grown.workers.last().unwrap().name;
        for step in added.steps.iter().filter(|step| step.host != *newcomer) {
            let restarts = match &step.action {
                Action::Component(_, change) => change.restart,
                action => matches!(action, Action::Restart(_) | Action::Stop(_)),
            };
            assert!(!restarts && step.interrupts.is_none(), "{step:?}");
        }
        let work = [survey_items(&mut world, &grown), added.steps.len()];
        println!("{workers} workers: items of a survey, steps to add one: {work:?}");
        work
    });
    for (small, large) in small.into_iter().zip(large) {
        assert!(
            large * 15 <= small * 105,
            "{small} for 15 hosts, {large} for 105"
        );
    }
}

#[test]
fn an_upgrade_drains_a_tenth_of_the_workers_at_a_time_after_the_first() {
    let mut world = running(20);
    world.release += 1;
    let upgrade = apply(&mut world, &file(20));
    let mut drained = BTreeMap::<usize, BTreeSet<&str>>::new();
    for step in &upgrade.steps {
        if matches!(step.action, Action::Node(nodes::Change::Vacate)) {
            assert_eq!(step.phase_id, Phase::Workers);
            drained.entry(step.turn).or_default().insert(&step.host);
        }
    }
    let sizes = Vec::from_iter(drained.values().map(BTreeSet::len));
    assert_eq!(sizes, [1, 2, 2, 2, 2, 2, 2, 2, 2, 2, 1]);
    assert!(world.is_upgraded());
}

#[test]
fn two_lost_masters_of_five_are_abandoned_together() {
    let mut world = running(2);
    for master in ["h2", "h4"] {
        world.suffer_loss(master);
        world.abandoned.insert(master.to_owned());
    }
    converge(&mut world, &spec(&[1, 3, 5, 6, 7], &[11, 12])).unwrap();
    assert_eq!(world.voters(), ["h1", "h3", "h5", "h6", "h7"]);
}

#[test]
fn a_zone_that_is_added_to_the_file_only_labels_the_node() {
    let mut world = running(2);
    let mut spec = file(2);
    spec.host_zones
        .insert("h12".to_owned(), "rack-2".to_owned());
    assert_eq!(
        told(&apply(&mut world, &spec)),
        r#"h12 label the node ["its label topology.kubernetes.io/zone is not rack-2"]"#
    );
}
