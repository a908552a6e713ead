//! Much fails at once: power cuts, and a member of etcd that does not come back.

use std::time::Duration;

use harness::clients::crowd::Plan;
use harness::edge::fleet::FleetPlan;
use harness::wait;

use super::Drill;

impl Drill {
    /// Changes are taken everywhere, reach everybody, and nothing has lapsed meanwhile.
    fn assert_as_before(&mut self) {
        wait::until_true("changes to be taken", || {
            (0..3).all(|router| matches!(self.put(router).0, 200 | 201))
        })
        .unwrap();
        for router in 0..3 {
            self.wait_until_connected(router, true);
        }
        self.hold(self.fleet.ttl * 2);
        self.withdraw_and_announce();
    }
}

#[test]
fn all_members_of_etcd_are_restarted_at_once() {
    let mut drill = Drill::begin(&FleetPlan::default());
    for member in 0..3 {
        drill.fleet.cluster().kill(member);
    }
    for router in 0..3 {
        drill.wait_until_connected(router, false);
    }
    for member in 0..3 {
        drill.fleet.cluster().restart(member).unwrap();
    }
    drill.fleet.cluster().wait_healthy().unwrap();
    drill.assert_as_before();
    drill.end_unnoticed();
}

#[test]
fn the_power_of_all_routers_and_etcd_is_cut() {
    // Nobody can answer for a while: clients go on asking.
    let insist = Duration::from_secs(60);
    let mut drill = Drill::begin_with(&FleetPlan::default(), |clients| Plan { insist, ..clients });
    // They write down what has changed every few seconds; what came later is not known afterwards.
    let endpoints = drill.fleet.tenants.iter().flat_map(|it| it.endpoints());
    let endpoints: Vec<String> = endpoints.map(|it| it.to_string()).collect();
    for door in &drill.fleet.routers {
        wait::until_true("all routes to be on disk", || {
            let text = door.remembered().unwrap_or_default();
            endpoints.iter().all(|it| text.contains(it))
        })
        .unwrap();
    }
    for door in &mut drill.fleet.routers {
        door.crash();
    }
    for member in 0..3 {
        drill.fleet.cluster().kill(member);
    }
    // Routers are there first. They know what they knew.
    for door in &mut drill.fleet.routers {
        door.start().unwrap();
    }
    drill.fleet.wait_for_everybody().unwrap();
    drill.load.wait_for_calm(20).unwrap();
    for router in 0..3 {
        drill.wait_until_connected(router, false);
    }
    for member in 0..3 {
        drill.fleet.cluster().restart(member).unwrap();
    }
    drill.fleet.cluster().wait_healthy().unwrap();
    drill.assert_as_before();
    drill.end();
}

#[test]
fn a_member_of_etcd_is_replaced_by_a_new_one() {
    let mut drill = Drill::begin(&FleetPlan::default());
    // One after the other, until none of the first is left.
    for member in 0..3 {
        drill.fleet.cluster().replace_member(member).unwrap();
        drill.fleet.cluster().wait_healthy().unwrap();
    }
    drill.assert_as_before();
    drill.end_unnoticed();
}
