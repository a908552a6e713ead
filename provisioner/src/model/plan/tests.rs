//! From whatever state hosts are in, planning and doing leads to what the file says, and no step on the way does harm.

mod addons;
mod addresses;
mod conversion;
mod edits;
mod etcd;
mod harmless;
mod hostile;
mod interrupted;
mod isolation;
mod mutual_tls;
mod pinned;
mod renewal;
mod scale;
mod world;

use agent::component::Authority;
use config::cluster::ClusterSpec;
use proptest::prelude::*;
use proptest::test_runner::Config;

use self::world::World;
pub(crate) use self::world::spec;
use super::{Action, Phase, Plan};
use crate::model::stack::TABLE;
use crate::phases;
use crate::planning::planner;

/// As often as `apply` looks at hosts.
const MOST_ROUNDS: usize = 10;

/// What may have happened to a host.
#[derive(Clone, Copy, Debug)]
enum Damage {
    /// A unit has stopped.
    Stopped,
    /// A change of etcd was cut off.
    Unfinished,
    /// etcd's data are gone.
    DataLost,
    /// The host was installed anew.
    Emptied,
}

fn damage() -> impl Strategy<Value = Damage> {
    prop_oneof![
        Just(Damage::Stopped),
        Just(Damage::Unfinished),
        Just(Damage::DataLost),
        Just(Damage::Emptied),
    ]
}

fn settle(world: &mut World, masters: &[u8], workers: &[u8]) -> Result<(), String> {
    converge(world, &spec(masters, workers))
}

fn converge(world: &mut World, spec: &ClusterSpec) -> Result<(), String> {
    let mut plans = Vec::new();
    for _ in 0..MOST_ROUNDS {
        let plan = world.plan(spec);
        if plan.is_empty() || world.lost_etcd {
            return Ok(());
        }
        for step in &plan.steps {
            let done = world.simulate(step);
            done.map_err(|why| format!("{}: {}: {why}\n{}", step.host, step.what, told(&plan)))?;
        }
        plans.push(told(&plan));
    }
    Err(format!("does not end:\n{}", plans.join("\n---\n")))
}

fn told(plan: &Plan) -> String {
    let line = |step: &super::Step| format!("{} {} {:?}", step.host, step.what, step.reasons);
    plan.steps.iter().map(line).collect::<Vec<_>>().join("\n")
}

proptest! {
    #![proptest_config(Config {
        cases: 48,
        failure_persistence: None,
        ..Config::default()
    })]

    #[test]
    fn every_state_leads_to_what_the_file_says(
        (before, after) in (0..6_usize, 0..6_usize),
        cut in 0..400_usize,
        damages in prop::collection::vec((0..8_usize, damage()), 0..3),
        upgrades in prop::bool::ANY,
        has_wireguard in prop::bool::ANY,
    ) {
        // Some master is in both.
        let files: [(&[u8], &[u8]); 6] = [
            (&[1], &[11]),
            (&[1, 2], &[11, 12]),
            (&[1, 2, 3], &[11, 12]),
            (&[4, 1, 2], &[12, 13]),
            (&[3, 1], &[11, 13, 14]),
            (&[1, 2, 3, 4, 5], &[11, 12]),
        ];
        let mut world = World::default();
        world.has_wireguard = has_wireguard;
        // Cut off somewhere, or whole if there were fewer steps.
        let old = spec(files[before].0, files[before].1);
        let mut left = cut;
        for _ in 0..MOST_ROUNDS {
            let steps = world.plan(&old).steps;
            for step in steps.iter().take(left) {
                prop_assert_eq!(world.simulate(step), Ok(()));
            }
            left = left.saturating_sub(steps.len());
            if left == 0 || steps.is_empty() {
                break;
            }
        }
        for (host, damage) in damages {
            world.suffer(host, damage);
        }
        world.release += u16::from(upgrades);
        // Where all masters of the file are new, nobody can tell of an etcd elsewhere.
        prop_assume!(world.is_etcd_known(files[after].0));
        let end = settle(&mut world, files[after].0, files[after].1);
        prop_assert!(end.is_ok(), "{}", end.unwrap_err());
    }
}

/// One worker after the other, wherever it was cut off, and nobody is forgotten whose pods were sent away.
#[test]
fn an_upgrade_that_was_cut_off_anywhere_goes_on() {
    let mut before = World::default();
    settle(&mut before, &[1, 2, 3], &[11, 12]).unwrap();
    before.release = 21;
    let steps = before.plan(&spec(&[1, 2, 3], &[11, 12])).steps;
    for cut in 0..=steps.len() {
        let mut world = before.clone();
        for step in steps.iter().take(cut) {
            world.simulate(step).unwrap();
        }
        settle(&mut world, &[1, 2, 3], &[11, 12]).unwrap();
        assert!(world.is_upgraded(), "cut off after {cut} steps");
    }
}

#[test]
fn a_worker_more_restarts_nothing_elsewhere_and_a_master_more_nothing_on_workers() {
    let mut world = World::default();
    settle(&mut world, &[1], &[11]).unwrap();
    let restarts = |plan: Plan, but: &str| -> Vec<String> {
        let steps = plan.steps.into_iter().filter(|step| step.host != but);
        let restarts = steps.filter(
            |step| matches!(&step.action, Action::Component(it, change) if change.restart && it.unit.is_some()),
        );
        restarts
            .map(|it| format!("{} {}", it.host, it.what))
            .collect()
    };
    let worker = restarts(world.plan(&spec(&[1], &[11, 12])), "h12");
    assert!(worker.is_empty(), "{worker:?}");
    let mut master = restarts(world.plan(&spec(&[1, 2], &[11])), "h2");
    master.retain(|it| it.starts_with("h11"));
    assert!(master.is_empty(), "{master:?}");
}

/// As after a restore onto hosts that had become another cluster.
#[test]
fn whoever_trusts_a_replaced_authority_gets_new_certificates_from_the_present_one() {
    let mut world = World::default();
    settle(&mut world, &[1], &[11]).unwrap();
    world.replace_authorities(11);
    let spec = spec(&[1], &[11]);
    let steps = world.plan(&spec).steps;
    let mut issued = Vec::new();
    for step in &steps {
        assert_eq!(step.host, "h11", "{}", step.what);
        if let Action::Component(component, change) = &step.action {
            assert_eq!(change.issue, component.certificates, "{}", step.what);
            issued.extend(change.issue.iter().map(|it| it.authority));
        }
    }
    assert!(issued.contains(&Authority::Cluster), "{issued:?}");
    assert!(issued.contains(&Authority::Etcd), "{issued:?}");
    settle(&mut world, &[1], &[11]).unwrap();
    assert!(world.plan(&spec).is_empty());
}

#[test]
fn every_part_is_installed_by_one_phase() {
    for part in TABLE {
        // The last phase only takes out of the guards who has gone.
        let names: Vec<_> = Phase::OF_CLUSTER
            .iter()
            .filter(|phase| **phase != Phase::Cleanup && phase.parts().contains(&part.name))
            .collect();
        assert_eq!(names.len(), 1, "{} is in {names:?}", part.name);
    }
}

/// The file names nobody who has the cluster's data: a new etcd would be another cluster.
#[test]
fn no_etcd_is_begun_while_a_master_that_leaves_may_have_one() {
    let mut world = World::default();
    settle(&mut world, &[1], &[11]).unwrap();
    // The second master was noted, and nothing else had happened.
    let plan = world.plan(&spec(&[1, 2], &[11]));
    for step in plan
        .steps
        .iter()
        .take_while(|it| it.phase_id == Phase::Inventory)
    {
        world.simulate(step).unwrap();
    }
    let plan = world.plan(&spec(&[2], &[11]));
    let begins = plan
        .steps
        .iter()
        .any(|it| matches!(it.action, Action::Etcd(phases::etcd::Change::Begin)));
    assert!(!begins, "{}", told(&plan));
}

#[test]
fn a_dead_master_that_was_given_up_leaves_etcd_before_anybody_joins() {
    let mut world = World::default();
    settle(&mut world, &[1, 2, 3], &[11]).unwrap();
    world.suffer_loss("h3");
    world.abandoned.insert("h3".to_owned());
    settle(&mut world, &[1, 2, 4], &[11]).unwrap();
    assert_eq!(world.voters(), ["h1", "h2", "h4"]);
}

/// As after a restore onto new hosts: the data has a node that no master lists.
#[test]
fn a_node_that_only_the_data_mentions_is_deleted_on_request() {
    let mut world = World::default();
    settle(&mut world, &[1], &[11, 12]).unwrap();
    let spec = spec(&[1], &[11]);
    let deletion = |world: &mut World, is_requested: bool| {
        let plan = world.look(&spec, |view| {
            view.leaving.clear();
            view.part.cluster_mut().unwrap().deletes_unlisted = is_requested;
            planner::plan(view)
        });
        plan.steps
            .into_iter()
            .find(|it| it.is_destructive() && it.phase_id == Phase::Workers)
    };
    assert!(deletion(&mut world, false).is_none());
    let step = deletion(&mut world, true).unwrap();
    world.simulate(&step).unwrap();
    assert!(deletion(&mut world, true).is_none());
}
