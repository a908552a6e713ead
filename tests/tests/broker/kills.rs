//! No kill, delete or failure leaks a host or loses a cluster. The scenario `broker_kills` has the exhaustive forms.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::broker::{Action, Broker, Moment, Verb};
use serde_json::json;

use crate::platform::{Fault, at_every_step, life_cycle};

#[test]
fn a_life_cycle_survives_a_kill_at_every_step() {
    let points = life_cycle(1, |it| it.1 != Verb::Check);
    let verbs: BTreeSet<Verb> = points.iter().map(|it| it.1).collect();
    assert_eq!(verbs.len(), 11, "{verbs:?}");
    println!("{} points", points.len());
}

#[test]
fn a_delete_at_any_step_of_a_creation_leaves_nothing() {
    assert_eq!(at_every_step(false, Fault::Delete, false), 13);
}

#[test]
fn a_failure_at_any_step_of_an_update_rolls_it_back() {
    assert_eq!(at_every_step(true, Fault::Failure, false), 18);
}

#[test]
fn a_host_that_a_killed_brokers_provider_creates_after_the_delete_is_released() {
    let settings = json!({"provider": {"timeout": "5s"}, "operations": {"attempts": 100}});
    let broker = Broker::start(settings);
    let (api, acquire) = (broker.client(), broker.world.block(Verb::Acquire, ""));
    api.provision("a", "single", json!({})).expect(202);
    acquire.wait_for_hit();
    let has_listed = AtomicBool::new(false);
    let sweep = broker.world.hook(move |step| {
        let is_late = step.verb == Verb::List
            && has_listed.fetch_or(step.moment == Moment::After, Ordering::SeqCst);
        if is_late {
            Action::Wait
        } else {
            Action::Proceed
        }
    });
    api.deprovision("a").expect(202);
    broker.restart();
    api.succeeds("a");
    drop(acquire);
    broker.world.wait("the late host", |it| it.hosts.len() == 1);
    drop(sweep);
    broker.world.wait("its release", |it| it.hosts.is_empty());
}
