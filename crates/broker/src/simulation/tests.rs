use std::ops::Range;

use serde_json::json;
use store::{KeyValue, Revision};

use super::world::{Machine, Site, State};
use super::*;
use crate::decisions::orders::{self, Change, Order};
use crate::fixtures::release;
use crate::model::parameters::Parameters;
use crate::model::record::{Cluster, OperationState, Phase};
use crate::storage::database::decode;

/// `GATEHOUSE_SEED` is one seed, or a range such as `100..200`.
fn requested_seeds() -> Option<Range<u64>> {
    let seeds = std::env::var("GATEHOUSE_SEED").ok()?;
    let parse = |seed: &str| seed.parse::<u64>().expect("a seed must be a number");
    Some(match seeds.split_once("..") {
        Some((start, end)) => parse(start)..parse(end),
        None => parse(&seeds)..parse(&seeds) + 1,
    })
}

#[test]
fn brokers_that_die_pause_and_lag_lose_no_backup_and_converge() {
    let seeds = requested_seeds();
    let counts = replication::run(seeds.clone().unwrap_or(0..50))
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
        "truncated file",
        "changed file",
        "missing file",
        "lost directory",
        "full disk",
        "handover",
        "upgrade",
    ] {
        assert!(
            seeds.is_some() || counts.contains_key(event),
            "no seed has the event {event:?}"
        );
    }
}

/// In this seed, a follower copies the damaged file from a leader of 0.3.0.
#[test]
fn two_damaged_copies_of_a_config_do_not_outvote_the_intact_one() {
    replication::run(392..393).unwrap_or_else(|history| panic!("{history}"));
}

/// In this seed, the leader has lost its directory, and merges one with an empty `config` while the broker with the intact one is paused.
#[test]
fn a_file_that_the_merged_broker_has_lost_does_not_count_as_deleted() {
    replication::run(1291..1292).unwrap_or_else(|history| panic!("{history}"));
}

#[test]
fn a_seed_repeats_the_history_of_several_brokers() {
    let history = || replication::simulate(World::new().with_seed(1)).trace;
    assert_eq!(history(), history());
}

#[test]
fn the_rules_hold_under_random_faults_and_the_fleet_converges() {
    let seeds = requested_seeds();
    let counts = run(seeds.clone().unwrap_or(0..60)).unwrap_or_else(|it| panic!("{it}"));
    println!("{counts:#?}");
    let expected = [
        "dead master removed",
        "dead worker removed",
        "drain",
        "accepted loss",
        "rollback",
        "move from a broken worker",
        "superseded data saved",
        "control plane restored",
        "delete without a backup",
        "host kept by a delete",
        "unfit host",
        "purge",
        "kill",
        "stopped rollout",
    ];
    assert!(seeds.is_some() || expected.iter().all(|it| counts.contains_key(it)));
}

#[test]
fn the_rules_hold_with_data_disks() {
    let seeds = requested_seeds();
    let counts = run_with_disks(seeds.clone().unwrap_or(0..60)).unwrap_or_else(|it| panic!("{it}"));
    println!("{counts:#?}");
    for event in [
        "worker's disk moved",
        "master's disk moved",
        "disk added to a running node",
        "disk enlarged",
        "disk deleted",
    ] {
        assert!(
            seeds.is_some() || counts.contains_key(event),
            "no seed has the event {event:?}"
        );
    }
}

/// Nobody follows advice or accepts a loss, and the tenant's limit would permit a restore.
#[test]
fn a_database_on_a_data_disk_outlives_its_hosts_and_its_master_without_a_loss() {
    for state in [State::Off, State::Broken] {
        let mut world = World::new();
        world.disks_from = Some(START);
        let mut order = Order {
            plan_id: "small".to_owned(),
            ..Order::default()
        };
        order.parameters.workers = Some(1);
        order.parameters.max_data_loss = Some("1d".to_owned());
        let mut cluster =
            orders::create(&order, "k0".to_owned(), &world.plans, world.now()).unwrap();
        cluster.settings = Some(world.settings_for_new());
        world.sites.insert("k0".to_owned(), Site::default());
        world.put(cluster);
        let simulation = Simulation(Mutex::new(world));
        simulation.run_until(START + 20 * MINUTE);
        let worker = |world: &World| world.records["k0"].key_of("worker-2");
        let key = worker(&simulation.world());
        simulation
            .world()
            .machines
            .get_mut(&key)
            .unwrap()
            .databases
            .push("shop/db".to_owned());
        for node in ["worker-2", "master-1", "worker-2"] {
            let mut world = simulation.world();
            let (worker, victim) = (worker(&world), world.records["k0"].key_of(node));
            world.acknowledge(&worker, "shop/db");
            world.machines.get_mut(&victim).unwrap().state = state;
            let end = world.time + 20 * MINUTE;
            drop(world);
            simulation.run_until(end);
            let world = simulation.world();
            assert_eq!(
                (&world.violation, world.divergence()),
                (&None, None),
                "{:#?}",
                world.trace
            );
            assert!(!world.machines.contains_key(&victim));
        }
        let world = simulation.world();
        assert_eq!(world.machines[&worker(&world)].data["shop/db"].len(), 3);
        assert!(!world.counts.contains_key("control plane restored"));
    }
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

/// Random events seldom line up like this: a held worker returns with superseded data, and is then the one that a scale-down removes.
#[test]
fn a_scale_down_does_not_reset_a_returned_worker_before_its_superseded_data_is_saved() {
    for is_over_quota in [false, true] {
        let mut world = World::new();
        let mut order = Order {
            plan_id: "small".to_owned(),
            ..Order::default()
        };
        order.parameters.workers = Some(2);
        let mut cluster =
            orders::create(&order, "k0".to_owned(), &world.plans, world.now()).unwrap();
        cluster.settings = Some(world.settings_for_new());
        world.sites.insert("k0".to_owned(), Site::default());
        world.put(cluster);
        let simulation = Simulation(Mutex::new(world));
        let then = |event: &dyn Fn(&mut World)| {
            let end = simulation.world().time + 40 * MINUTE;
            simulation.run_until(end);
            let mut world = simulation.world();
            assert_eq!(world.violation, None, "{:#?}", world.trace);
            event(&mut world);
        };
        let update = |world: &mut World, parameters: serde_json::Value| {
            let change = Change {
                parameters: Parameters::parse(parameters.as_object().unwrap()).unwrap(),
                ..Change::default()
            };
            world
                .request((*world.records["k0"]).clone(), &change)
                .unwrap();
        };
        let key = "k0-worker-2";
        then(&|world| {
            let worker = world.machines.get_mut(key).unwrap();
            worker.databases.push("shop/db".to_owned());
            worker.volumes.push("shop/cache".to_owned());
        });
        then(&|world| {
            world.acknowledge(key, "shop/db");
            world.machines.get_mut(key).unwrap().state = State::Off;
        });
        then(&|world| update(world, json!({"accept_data_loss": ["shop/db"]})));
        then(&|world| {
            assert_eq!(world.counts["rescue from a held worker"], 1);
            world.site("k0").is_over_quota = is_over_quota;
            let worker = world.machines.get_mut(key).unwrap();
            worker.state = State::On;
            worker.volumes.clear();
        });
        then(&|world| update(world, json!({"workers": 1})));
        then(&|world| {
            let is_saved = world.counts.contains_key("superseded data saved");
            let stays = world.machines.contains_key(key);
            assert_eq!((is_saved, stays), (!is_over_quota, is_over_quota));
        });
    }
}
