//! A thousand registrars come at the same moment, and die at the same moment, while clients ask for
//! tenants that have nothing to do with them. Needs root, for network namespaces.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use harness::edge::fleet::storm::{Storm, StormPlan};
use harness::edge::fleet::{Fleet, FleetPlan};
use harness::stopwatch::Stopwatch;
use harness::wait;

const TTL: Duration = Duration::from_secs(30);
const RENEW: Duration = Duration::from_secs(10);

/// How long they may take to come: this is no race. Two processors that carry them, three routers and
/// three members of etcd need some 10 s, and several times that where something else runs as well.
const ARRIVAL: Duration = Duration::from_secs(90);

/// How long after its lease a lapsed announcement may leave the tables.
const LATE: Duration = Duration::from_secs(1);

/// How often the routers have updated their tables.
fn batches(fleet: &Fleet) -> f64 {
    let routers = fleet.routers.iter();
    routers
        .map(|it| it.metric("router_registry_batches_total").unwrap())
        .sum()
}

/// Waits until each router has so many routes of the registry; gives the times by router.
fn wait_for_routes(
    fleet: &Fleet,
    wanted: usize,
    since: Instant,
    patience: Duration,
) -> Vec<Duration> {
    let mut reached = BTreeMap::new();
    let mut seen = vec![0.0; fleet.routers.len()];
    wait::until("all routers to have the routes", patience, || {
        for (number, door) in fleet.routers.iter().enumerate() {
            seen[number] = door.metric("router_registry_routes").unwrap();
            if seen[number] == f64::from(u32::try_from(wanted).unwrap()) {
                reached.entry(number).or_insert_with(|| since.elapsed());
            } else {
                reached.remove(&number);
            }
        }
        std::thread::sleep(Duration::from_millis(40));
        (reached.len() == fleet.routers.len()).then_some(())
    })
    .unwrap_or_else(|error| panic!("{error:#}: {wanted} wanted, there are {seen:?}"));
    reached.into_values().collect()
}

#[test]
fn a_thousand_registrars_come_at_once_and_die_at_once() {
    let plan = FleetPlan {
        ttl: TTL,
        renew: RENEW,
        ..FleetPlan::default()
    };
    let mut fleet = Fleet::start("storm", &plan).unwrap();
    let storm_plan = StormPlan {
        tenants: 20,
        instances: 50,
        ttl: TTL,
        renew: RENEW,
    };
    let mut storm = Storm::prepare(&mut fleet, &storm_plan).unwrap();
    let own = fleet.routers[0].table().unwrap();
    let mut everything = own.clone();
    everything.extend(storm.wanted.clone());
    let load = fleet.load().start();
    load.wait_for_calm(20).unwrap();

    let began = storm.begin().unwrap();
    wait_for_routes(&fleet, everything.len(), began, ARRIVAL);
    for door in &fleet.routers {
        wait::until_true("every endpoint to be known", || {
            door.table().unwrap() == everything
        })
        .unwrap();
    }

    // Calls that were given up are made all the same, and some of them after their successors.
    wait::until("the last change", ARRIVAL, || {
        let before = batches(&fleet);
        std::thread::sleep(Duration::from_secs(2));
        (batches(&fleet) == before).then_some(())
    })
    .unwrap();

    // Two renewals for everybody, and nobody is lost.
    let held = Instant::now();
    let before = batches(&fleet);
    while held.elapsed() < RENEW * 2 {
        for door in &fleet.routers {
            let routes = door.metric("router_registry_routes").unwrap();
            assert_eq!(routes, f64::from(u32::try_from(everything.len()).unwrap()));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    for door in &fleet.routers {
        assert_eq!(door.table().unwrap(), everything);
    }
    assert_eq!(batches(&fleet), before, "a renewal changes nothing");

    let bare = fleet.cluster().bare_lease(TTL).unwrap();
    let killed = storm.kill();
    let watch = Stopwatch::start();
    // Renewed after everybody else, so etcd ends it last.
    let bare = bare.lapse().unwrap();
    let behind = killed.elapsed();
    // Renewed last up to `renew` before the end, so the first leaves that much earlier at most.
    loop {
        let routes = fleet.routers[0].metric("router_registry_routes").unwrap();
        // Checked after the response, which may be late.
        if killed.elapsed() >= TTL - RENEW - RENEW / 5 - LATE {
            break;
        }
        assert_eq!(
            routes,
            f64::from(u32::try_from(everything.len()).unwrap()),
            "after {:?}",
            killed.elapsed()
        );
        std::thread::sleep(Duration::from_millis(50));
    }
    let times = wait_for_routes(&fleet, own.len(), killed, Duration::from_secs(60));
    let stalled = watch.stalled();
    for door in &fleet.routers {
        assert_eq!(door.table().unwrap(), own);
    }
    let bare = behind + bare.join().unwrap().unwrap();

    load.wait_for_calm(20).unwrap();
    let count = load.finish();
    let latest = times.iter().max().unwrap();
    assert!(
        *latest <= bare + LATE + stalled,
        "the last left after {latest:?}, a bare lease after {bare:?}"
    );
    assert_eq!(count.failed_gets, Vec::<String>::new());
    assert_eq!(count.failed_posts, Vec::<String>::new());
    assert_eq!(count.broken, Vec::<String>::new());
}
