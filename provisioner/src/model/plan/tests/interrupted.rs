//! Changes of Linkerd, host sizes and the route registry finish, whichever step they were interrupted at.

use config::cluster::ClusterSpec;
use config::plans::Size;

use super::converge;
use super::world::{World, spec, spec_with};

const REGISTRY: &str = "registry: {addresses: ['https://edge-1.example.org:8444'], ca: ca.pem, credentials: {token: token}}";

/// Goes from `old` to `new` once for each step of the plan, and plans again after that step.
fn interrupt(
    old: &ClusterSpec,
    new: &ClusterSpec,
    prepare: fn(&mut World),
    check: impl Fn(&World),
) {
    let mut before = World::default();
    before.release = 34;
    converge(&mut before, old).unwrap();
    prepare(&mut before);
    let steps = before.plan(new).steps;
    for cut in 1.. {
        let mut world = before.clone();
        for step in &steps[..cut] {
            assert_eq!(world.simulate(step), Ok(()), "{}: {}", step.host, step.what);
        }
        println!(
            "interrupted after {}: {}",
            steps[cut - 1].host,
            steps[cut - 1].what
        );
        converge(&mut world, new).unwrap();
        check(&world);
        if cut == steps.len() {
            break;
        }
    }
}

#[test]
fn linkerd_is_installed_and_removed() {
    let (off, on) = (
        spec(&[1], &[11]),
        spec_with(&[1], &[11], "components: {linkerd: true}"),
    );
    for (old, new, is_installed) in [(&off, &on, true), (&on, &off, false)] {
        interrupt(
            old,
            new,
            |_| {},
            |it| assert_eq!(it.manifests.contains_key("linkerd"), is_installed),
        );
    }
}

#[test]
fn only_changed_hosts_are_resized_and_none_stays_drained() {
    let old = spec(&[1, 2, 3], &[11, 12]);
    let mut new = old.clone();
    for host in new.masters[..1].iter_mut().chain(&mut new.workers) {
        host.size = Size::Large;
    }
    let check = |world: &World| {
        assert_eq!(Vec::from_iter(&world.resized), ["h1", "h11", "h12"]);
        assert!(world.is_upgraded());
    };
    interrupt(&old, &new, |_| {}, check);
}

#[test]
fn the_registry_ends_with_one_token_and_one_address_for_each_host() {
    let new = spec_with(&[1], &[11, 13], REGISTRY);
    let check = |world: &World| {
        let mut tokens = Vec::from_iter(world.registry.tokens.iter().map(|it| it.note.clone()));
        tokens.sort();
        assert_eq!(tokens, [1, 11, 13].map(|it| format!("registrar of h{it}")));
        let addresses = world.registry.zones.iter().flat_map(|it| &it.addresses);
        let mut addresses = Vec::from_iter(addresses.map(|it| it.trim_end_matches("/32")));
        addresses.sort_unstable();
        assert_eq!(addresses, ["10.0.7.1", "10.0.7.11", "10.0.7.13"]);
    };
    interrupt(&spec_with(&[1], &[11, 12], REGISTRY), &new, |_| {}, check);
    interrupt(&new, &new, |it| it.registry.tokens.clear(), check);
    interrupt(
        &new,
        &new,
        |it| it.registry.tokens[0].expires = Some(0),
        check,
    );
}
