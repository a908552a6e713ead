//! The broker's life cycle once for each step, with a single kill there; then deletes and failures at each step.

#[path = "../broker/platform.rs"]
mod platform;

use harness::broker::Verb;
use platform::{Fault, at_every_step, life_cycle};

#[test]
fn a_single_kill_at_any_step_leaks_no_host_and_loses_no_cluster() {
    let points = life_cycle(0, |_| false);
    let mut kills = 0;
    for (point, seed) in points.iter().zip(1..) {
        println!("seed {seed}: {point:?}");
        let chosen = point.clone();
        let was_reached = life_cycle(seed, move |it| *it == chosen).contains(point);
        // When a check runs, and how far an abandoned order gets, varies.
        assert!(was_reached || point.1 == Verb::Check || point.0 == "orphan");
        kills += usize::from(was_reached);
    }
    println!("{kills} of {} life cycles had their kill", points.len());
    assert!(kills > 80);
}

#[test]
fn a_delete_or_a_failure_at_any_step_leaves_nothing() {
    for (is_update, steps) in [(false, 13), (true, 18)] {
        assert_eq!(at_every_step(is_update, Fault::Failure, false), steps);
        for kills in [false, true] {
            assert_eq!(at_every_step(is_update, Fault::Delete, kills), steps);
        }
    }
}
