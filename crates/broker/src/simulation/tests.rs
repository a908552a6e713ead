use store::{KeyValue, Revision};

use super::world::{Machine, Site, State};
use super::*;
use crate::fixtures::release;
use crate::model::record::{Cluster, OperationState, Phase};
use crate::storage::database::decode;

fn requested_seed() -> Option<u64> {
    let seed = std::env::var("GATEHOUSE_SEED").ok()?;
    Some(seed.parse().expect("GATEHOUSE_SEED must be a number"))
}

#[test]
fn brokers_that_die_pause_and_lag_lose_no_backup_and_converge() {
    let seed = requested_seed();
    let counts = replication::run(seed.map_or(0..50, |seed| seed..seed + 1))
        .unwrap_or_else(|history| panic!("{history}"));
    println!("{counts:#?}");
    for event in [
        "election",
        "recorded backup",
        "purge",
        "kill",
        "empty disk",
        "pause",
        "late commit",
        "reply of a former leader",
        "promotion",
        "refused promotion",
    ] {
        assert!(
            seed.is_some() || counts.contains_key(event),
            "no seed has the event {event:?}"
        );
    }
}

#[test]
fn a_seed_repeats_the_history_of_several_brokers() {
    let history = || replication::simulate(World::new().with_seed(1)).trace;
    assert_eq!(history(), history());
}

#[test]
fn the_rules_hold_under_random_faults_and_the_fleet_converges() {
    let seed = requested_seed();
    let counts = run(seed.map_or(0..60, |it| it..it + 1)).unwrap_or_else(|it| panic!("{it}"));
    println!("{counts:#?}");
    let expected = [
        "dead master removed",
        "dead worker removed",
        "drain",
        "accepted loss",
        "rollback",
        "move from a broken worker",
        "kept host released",
        "unfit host",
        "purge",
        "kill",
        "stopped rollout",
    ];
    assert!(seed.is_some() || expected.iter().all(|it| counts.contains_key(it)));
}

/// The last version with format 1 wrote these records, and was killed in the operation that each instance is named after.
#[test]
fn operations_that_were_recorded_in_format_1_are_finished_without_a_loss() {
    let mut world = World::new();
    world.plans.releases = ["1.33.4", "1.34.4"].map(release).into();
    for line in include_str!("format-1.jsonl").lines() {
        let entry = KeyValue {
            key: String::new(),
            value: line.into(),
            created: Revision(1),
            modified: Revision(1),
            lease: None,
        };
        let mut cluster: Cluster = decode(&entry).unwrap();
        for slot in &mut cluster.slots {
            let mut machine = Machine::new(&cluster.name, &slot.name, slot.role, 0, State::On);
            machine.is_node = cluster.is_installed && slot.name != "worker-4";
            machine.release = machine.is_node.then_some(cluster.release.version);
            // The workers that it was about to remove are up, and have data.
            machine
                .volumes
                .extend(slot.is_departing().then(|| "shop/db".to_owned()));
            if let Some(host) = &mut slot.host {
                host.id = format!("{}-{}", cluster.name, slot.name);
                world.machines.insert(host.id.clone(), machine);
            }
        }
        world.time = world.time.max(cluster.operation.started);
        let backups = cluster.backups.iter().map(|it| it.file.clone()).collect();
        world.sites.insert(
            cluster.name.clone(),
            Site {
                backups,
                served: world.time + MINUTE,
                ..Site::default()
            },
        );
        world.put(cluster);
    }
    let (end, simulation) = (world.time + 30 * MINUTE, Simulation(Mutex::new(world)));
    simulation.run_until(end);
    let world = simulation.world();
    assert_eq!(world.violation, None, "{:#?}", world.trace);
    for (id, nodes, minor) in [
        ("create", "master-1 worker-2 worker-3", 34),
        ("grow", "master-1 worker-2 worker-3 worker-4", 33),
        ("shrink", "master-1 worker-3", 33),
        ("replace", "master-1 worker-2 worker-3", 33),
        ("upgrade", "master-1 worker-2 worker-3", 34),
        ("delete", "", 33),
    ] {
        let record = world
            .records
            .values()
            .find(|it| it.instance_id == id)
            .unwrap();
        let found = Vec::from_iter(world.machines_of(&record.name).map(|it| &*it.node));
        assert_eq!(
            (&*found.join(" "), record.release.version.minor),
            (nodes, minor),
            "{id}"
        );
        assert_eq!(record.operation.state, OperationState::Succeeded, "{id}");
        assert!(
            record.is_healthy() || record.phase == Phase::Deleted,
            "{id}"
        );
    }
}
