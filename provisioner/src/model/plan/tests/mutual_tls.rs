//! When a plan advances the stage of mutual TLS.

use super::settle;
use super::world::{World, spec};
use crate::model::plan::action::IngressChange;
use crate::model::plan::{Action, View};
use crate::model::stack::mutual_tls::Stage;
use crate::model::state::registry::Held;
use crate::planning::planner;

#[test]
fn a_skipped_worker_or_an_unknown_api_blocks_the_next_stage() {
    let mut world = World::default();
    settle(&mut world, &[1], &[11, 12]).unwrap();
    let mut advances = |change: fn(&mut View<'_>)| {
        world.look(&spec(&[1], &[11, 12]), |view| {
            view.registry = Some(Held::default());
            view.mutual_tls.next = Some(Stage::Enforced);
            change(view);
            let steps = planner::plan(view).steps;
            steps
                .iter()
                .any(|it| matches!(it.action, Action::Ingress(IngressChange::Advance(..))))
        })
    };
    assert!(advances(|_| {}));
    assert!(!advances(|view| view.hosts.truncate(2)));
    assert!(!advances(|view| view.cluster.nodes = None));
}
