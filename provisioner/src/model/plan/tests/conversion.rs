//! Which volumes of the last release a plan converts.

use agent::storage::volume::CONVERSION_ERROR;

use super::world::{World, spec};
use super::{Action, settle};
use crate::model::plan::action::VolumeChange;

#[test]
fn a_container_is_converted_unless_that_has_failed_or_a_worker_leaves() {
    let mut world = World::default();
    world.storage.is_enabled = true;
    settle(&mut world, &[1], &[11, 12, 13]).unwrap();
    for (host, namespace) in [("h11", "a"), ("h11", "b"), ("h12", "c"), ("h12", "d")] {
        world.create_volume(host, namespace, 1);
    }
    for name in ["data-0", "data-2", "data-3"] {
        world.storage.put_in_container(name);
    }
    world
        .storage
        .annotate("data-3", CONVERSION_ERROR, Some("full"));
    let mut conversions = |workers: &[u8]| {
        let steps = world.plan(&spec(&[1], workers)).steps.into_iter();
        let steps =
            steps.filter(|it| matches!(it.action, Action::Volume(VolumeChange::Convert(_))));
        Vec::from_iter(steps.map(|it| format!("{}: {}", it.host, it.what)))
    };
    assert_eq!(
        conversions(&[11, 12, 13]),
        ["h11: convert a/data-0", "h12: convert c/data-2"]
    );
    assert_eq!(conversions(&[11, 12]), [""; 0]);
}
