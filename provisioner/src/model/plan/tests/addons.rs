//! An add-on's whole life follows from its descriptor.

use std::collections::BTreeMap;

use config::cluster::ClusterSpec;

use super::{World, settle, spec};
use crate::model::plan::Action;
use crate::model::render::addons;
use crate::model::stack::Stack;

const IMAGE: &str = "images/example.tar";

fn switched(name: &str, switch: Option<bool>) -> ClusterSpec {
    let mut spec = spec(&[1], &[11]);
    spec.addons.extend(switch.map(|it| (name.to_owned(), it)));
    spec
}

#[test]
fn a_switch_installs_and_removes_the_example() {
    let mut world = World::default();
    settle(&mut world, &[1], &[11]).unwrap();
    let mut apply = |switch| {
        let spec = switched("example", Some(switch));
        let steps = world.plan(&spec).steps;
        steps.iter().for_each(|it| world.simulate(it).unwrap());
        assert!(world.plan(&spec).is_empty());
        steps
    };
    let steps = apply(true);
    assert!(matches!(&steps[0].action, Action::Send(items) if *items == [IMAGE]));
    assert_eq!(steps.last().unwrap().what, "apply example");
    let removal = apply(false).pop().unwrap();
    assert_eq!(removal.what, "remove example");
    assert!(removal.is_destructive());
}

#[test]
fn the_example_is_on_where_the_bundle_has_it() {
    for (switch, is_bundled, is_watched) in [
        (None, true, true),
        (None, false, false),
        (Some(false), true, false),
    ] {
        let spec = switched("example", switch);
        let versions =
            BTreeMap::from_iter(is_bundled.then(|| (IMAGE.to_owned(), "1.0.0".to_owned())));
        let kinds = addons::kinds(&spec, &Stack::choose(&spec, &versions).unwrap());
        assert_eq!(
            kinds.contains("statefulsets.apps"),
            is_watched,
            "{switch:?} {is_bundled}"
        );
    }
}

#[test]
fn a_switch_without_an_effect_is_rejected() {
    addons::check_switches(&switched("example", Some(true))).unwrap();
    for name in ["exmaple", "coredns"] {
        let error = addons::check_switches(&switched(name, Some(false))).unwrap_err();
        assert!(error.contains(name) && error.contains("example"), "{error}");
    }
}

#[test]
fn an_add_on_gets_its_bundle_items_and_its_phase_only_while_it_is_enabled() {
    let planned = |is_enabled: bool| {
        let (mut world, mut spec) = (World::default(), spec(&[1], &[11]));
        world.release = 34;
        spec.components.linkerd = is_enabled;
        let mut found = Vec::new();
        for step in world.plan(&spec).steps {
            let host = &step.host;
            match &step.action {
                Action::Send(items) => {
                    let own = items.iter().filter(|it| it.contains("linkerd"));
                    found.extend(own.map(|it| format!("{host} gets {it}")));
                }
                Action::Addon(name, _) => found.push(format!("{name} in {}", step.phase)),
                _ => {}
            }
        }
        found
    };
    assert_eq!(planned(false), [""; 0]);
    assert_eq!(
        planned(true),
        [
            "h1 gets linkerd",
            "h11 gets images/linkerd-controller.tar",
            "h11 gets images/linkerd-proxy.tar",
            "linkerd in mesh"
        ]
    );
}

#[test]
fn an_image_that_is_rebuilt_under_its_tag_changes_only_its_own_pods() {
    let spec = switched("example", Some(true));
    let manifests = |digest: &str| {
        let mut stack = Stack::choose(&spec, &BTreeMap::new()).unwrap();
        stack
            .image_digests
            .insert(IMAGE.to_owned(), digest.to_owned());
        stack
            .image_digests
            .insert("images/dns.tar".to_owned(), "0".to_owned());
        addons::manifests(&spec, &stack, &BTreeMap::new())
    };
    let pairs = manifests("1").into_iter().zip(manifests("2"));
    let changed = Vec::from_iter(pairs.filter(|(old, new)| old != new));
    let [(old, new)] = &changed[..] else {
        panic!("{changed:?}")
    };
    assert_ne!(
        old.objects[0]["spec"]["template"],
        new.objects[0]["spec"]["template"]
    );
}
