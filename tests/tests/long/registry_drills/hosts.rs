//! Workers, their hosts and routers fail.

use std::time::Duration;

use harness::clients::crowd::Plan;
use harness::edge::fleet::FleetPlan;

use super::Drill;

#[test]
fn a_worker_is_killed_and_comes_back() {
    let mut drill = Drill::begin(&FleetPlan::default());
    drill.fleet.tenants[0].workers[1].crash_nginx();
    drill.wait_for_departure(0, 1);
    drill.fleet.tenants[0].workers[1].start_nginx().unwrap();
    drill.fleet.wait_for_everybody().unwrap();
    drill.end();
}

/// Longer than a router takes to give up on a host that is gone, so that clients who would rather
/// try another router do not hide whether it does.
const PATIENT: Duration = Duration::from_secs(20);

#[test]
fn the_host_of_a_worker_dies_and_comes_back() {
    let mut drill = Drill::begin_with(&FleetPlan::default(), |clients| Plan {
        silence: PATIENT,
        ..clients
    });
    let streams = drill.fleet.streams(0).start();
    streams.wait_for(50).unwrap();
    // Routers have connections to it, with and without a request on them; nobody closes them.
    let host = drill.fleet.tenants[0].workers[1].host.clone();
    drill.fleet.network.unplug(&host).unwrap();
    drill.fleet.tenants[0].workers[1].crash();
    drill.wait_for_departure(0, 1);
    streams.wait_for(50).unwrap();
    drill.load.wait_for_calm(20).unwrap();

    drill.fleet.network.plug(&host).unwrap();
    drill.fleet.tenants[0].workers[1].start_nginx().unwrap();
    drill.announce(0, 1);
    drill.fleet.wait_for_everybody().unwrap();
    streams.wait_for(50).unwrap();
    let streams = streams.finish();
    let count = drill.end();
    assert_eq!(streams.failed, Vec::<String>::new());
    // No client had to help itself.
    assert_eq!(count.retries, 0);
    for slowest in [count.slowest, streams.slowest] {
        assert!(slowest < PATIENT, "somebody waited for {slowest:?}");
    }
}

#[test]
fn a_router_is_killed_and_comes_back() {
    let mut drill = Drill::begin(&FleetPlan::default());
    drill.fleet.routers[1].crash();
    // Registrars go on with the others, and what they announced stays.
    drill.withdraw_and_announce();
    drill.load.wait_for_calm(20).unwrap();
    drill.fleet.routers[1].start().unwrap();
    drill.wait_until_connected(1, true);
    drill.fleet.wait_for_everybody().unwrap();
    drill.hold(drill.fleet.ttl * 2);
    drill.end();
}
