//! Clusters with five masters and 100 workers, spread over zones.

use std::collections::BTreeMap;
use std::fs;

use harness::broker::{Action, Broker, Verb, until};
use serde_json::{Value, json};

use crate::maintenance::watchful;

/// A broker whose plan `large` has five masters and up to 100 workers, in three zones.
fn with_largest_plan() -> Broker {
    let broker = watchful();
    broker.world.state().zones = ["a", "b", "Zone C"].map(str::to_owned).into();
    let file = broker.directory().join("plans.yaml");
    let mut plans: Value = serde_json::from_str(&fs::read_to_string(&file).unwrap()).unwrap();
    plans["plans"][2]["masters"] = json!(5);
    plans["plans"][2]["max_workers"] = json!(100);
    fs::write(&file, plans.to_string()).unwrap();
    broker.configure(json!({"quota": {"clusters": 5, "hosts": 105}}));
    broker.restart();
    broker
}

/// The numbers of a role's hosts in each zone, in ascending order.
fn spread(broker: &Broker, role: &str) -> Vec<usize> {
    let mut counts = BTreeMap::<_, usize>::new();
    for (key, host) in &broker.world.state().hosts {
        if key.contains(role) {
            *counts.entry(host.zone.clone().unwrap()).or_default() += 1;
        }
    }
    let mut counts = Vec::from_iter(counts.into_values());
    counts.sort_unstable();
    counts
}

#[test]
fn hosts_stay_evenly_spread_while_a_cluster_grows_to_100_workers_and_shrinks() {
    let broker = with_largest_plan();
    let api = broker.client();
    api.provision("small", "clustered", json!({"workers": 6}))
        .expect(400);
    api.provision("a", "large", json!({"workers": 7}))
        .expect(202);
    api.succeeds("a");
    assert_eq!(spread(&broker, "master"), [1, 2, 2]);
    assert_eq!(spread(&broker, "worker"), [2, 2, 3]);
    for (workers, expected) in [(100, [33, 33, 34]), (9, [3, 3, 3])] {
        api.update("a", json!({"parameters": {"workers": workers}}))
            .expect(202);
        api.succeeds("a");
        broker.world.wait("the surplus to be released", |state| {
            state.hosts.len() == 5 + workers
        });
        assert_eq!(spread(&broker, "worker"), expected);
    }
}

#[test]
fn two_dead_masters_of_five_are_replaced_in_their_zones() {
    let broker = with_largest_plan();
    let name = broker.client().create("a", "large");
    {
        let mut state = broker.world.state();
        state.host(&name, "master-1").is_down = true;
        state.host(&name, "master-3").is_down = true;
    }
    let masters = ["master-2", "master-4", "master-5", "master-8", "master-9"];
    broker.world.wait("both masters to be replaced", |state| {
        state.has_exactly(&name, 7) && state.hosts_of(&name)[..5] == masters
    });
    assert_eq!(spread(&broker, "master"), [1, 2, 2]);
}

#[test]
fn an_order_that_is_deleted_or_lacks_capacity_starts_no_further_acquisition() {
    let broker = with_largest_plan();
    let client = broker.client();
    let acquisitions = |name: &str| broker.world.state().count(Verb::Acquire, name);
    let held = broker
        .world
        .hook(|step| match step.node.contains("worker") {
            true if step.verb == Verb::Acquire => Action::Wait,
            _ => Action::Proceed,
        });
    let name = client
        .provision("a", "large", json!({"workers": 60}))
        .cluster();
    until("the parallel calls", || {
        (acquisitions(&name) == 5 + 16).then_some(())
    });
    client.deprovision("a").expect(202);
    drop(held);
    client.wait("a");
    assert!(acquisitions(&name) < 5 + 60);
    assert_eq!(broker.world.state().hosts.len(), 0);

    broker.world.state().capacity = Some(5);
    let name = client
        .provision("b", "large", json!({"workers": 60}))
        .cluster();
    assert_eq!(client.wait("b")["state"], "failed");
    assert!(acquisitions(&name) <= 5 + 16);
}
