//! The order of steps when workers get new addresses.

use super::settle;
use super::world::{World, spec};

/// The steps that interrupt pods or take them away, when both workers move.
fn steps(keeps_old_addresses: bool) -> Vec<String> {
    let mut world = World::default();
    settle(&mut world, &[1], &[11, 12]).unwrap();
    let mut spec = spec(&[1], &[11, 12]);
    for worker in &mut spec.workers {
        worker.address = world.give_new_address(&worker.name, keeps_old_addresses);
    }
    let plan = world.plan(&spec);
    let lines = plan
        .steps
        .iter()
        .map(|it| format!("{}: {}", it.host, it.what));
    lines
        .filter(|line| {
            ["cordon", "subnet", "flannel"]
                .iter()
                .any(|it| line.contains(it))
        })
        .collect()
}

#[test]
fn a_worker_is_drained_before_its_pod_network_moves() {
    let turn = |host| {
        [
            "cordon and drain the node",
            "move its pod subnet to the new address",
            "update flannel",
            "uncordon the node",
        ]
        .map(|what| format!("{host}: {what}"))
    };
    assert_eq!(steps(true), [turn("h11"), turn("h12")].concat());
}

/// Evicted pods could not become ready on a worker that is cut off.
#[test]
fn the_pod_network_is_repaired_first_if_the_old_addresses_are_gone() {
    let steps = steps(false);
    assert!(
        steps[..4].iter().all(|it| !it.contains("cordon")),
        "{steps:?}"
    );
    assert_eq!(steps.len(), 8);
}
