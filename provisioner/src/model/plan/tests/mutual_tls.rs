//! When a plan advances the stage of mutual TLS.

use config::cluster::Registry;
use config::registrar::Credentials;

use super::settle;
use super::world::{World, spec};
use crate::model::plan::action::IngressChange;
use crate::model::plan::{Action, View};
use crate::model::problem::Code;
use crate::model::stack::mutual_tls::Stage;
use crate::model::state::registry::Held;
use crate::planning::{planner, preflight};

#[test]
fn a_skipped_worker_or_an_unknown_api_blocks_the_next_stage() {
    let mut world = World::default();
    settle(&mut world, &[1], &[11, 12]).unwrap();
    let mut advances = |change: fn(&mut View<'_>)| {
        world.look(&spec(&[1], &[11, 12]), |view| {
            view.part.cluster_mut().unwrap().registry = Some(Held::default());
            view.part.cluster_mut().unwrap().mutual_tls.next = Some(Stage::Enforced);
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

#[test]
fn only_a_new_cluster_is_refused_for_lacking_mutual_tls_that_it_did_not_switch_off() {
    for (is_new, setting, is_refused) in [
        (true, None, true),
        (true, Some(true), true),
        (true, Some(false), false),
        (false, None, false),
    ] {
        let (mut world, mut spec) = (World::default(), spec(&[1], &[11]));
        if !is_new {
            settle(&mut world, &[1], &[11]).unwrap();
        }
        spec.registry = Some(Registry {
            addresses: Vec::new(),
            ca: None,
            credentials: Credentials::Token("token".into()),
        });
        (spec.components.registrar, spec.edge.mutual_tls) = (true, setting);
        let problems = world.look(&spec, |view| {
            view.part.cluster_mut().unwrap().mutual_tls.obstacle =
                Some("a router is too old".to_owned());
            preflight::problems(view, 0)
        });
        assert_eq!(
            problems
                .iter()
                .any(|it| it.fatal && it.code == Code::MutualTls),
            is_refused
        );
    }
}
