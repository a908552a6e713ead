//! Default deny, WireGuard and peer lists, on new and existing clusters.

use std::collections::BTreeMap;
use std::rc::Rc;

use config::cluster::ClusterSpec;
use config::guard::InboundMode;
use proptest::prelude::*;
use proptest::test_runner::Config;
use serde_json::{Value, json};

use super::world::{World, spec};
use super::{MOST_ROUNDS, told};
use crate::checks::health;
use crate::model::plan::View;
use crate::model::render::nodeguard::PEERS;
use crate::model::render::wireguard::{KEYS, PublicKey, SETTINGS};
use crate::planning::survey::sick_workers::assess;
use crate::planning::{planner, preflight};

const HOSTS: [&str; 4] = ["h1", "h2", "h11", "h12"];

fn file() -> ClusterSpec {
    spec(&[1, 2], &[11, 12])
}

fn cluster() -> World {
    cluster_of(&file())
}

fn cluster_of(spec: &ClusterSpec) -> World {
    let mut world = World::default();
    world.has_wireguard = true;
    apply(&mut world, spec, Worker::Healthy);
    world
}

/// A cluster that audits, and has no WireGuard.
fn open_cluster() -> World {
    let mut spec = file();
    (spec.firewall.mode, spec.networks.wireguard) = (Some(InboundMode::Audit), Some(false));
    cluster_of(&spec)
}

/// How packets travel between all pairs of hosts.
fn paths(world: &World) -> Vec<Option<bool>> {
    let pairs = HOSTS
        .into_iter()
        .flat_map(|from| HOSTS.map(|to| (from, to)));
    pairs
        .filter(|(from, to)| from != to)
        .map(|(from, to)| world.is_encrypted(from, to))
        .collect()
}

/// What is wrong with h12.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Worker {
    Healthy,
    Sick,
    Unreachable,
}

/// Applies until `after_step` returns false.
fn apply_while(
    world: &mut World,
    spec: &ClusterSpec,
    h12: Worker,
    mut after_step: impl FnMut(&World) -> bool,
) {
    let skipped = (h12 != Worker::Healthy).then(|| ("h12".to_owned(), String::new()));
    for _ in 0..MOST_ROUNDS {
        let mut plan = world.look(spec, |view| {
            assess(view, &skipped.clone().into_iter().collect(), |it| {
                (planner::plan(it), Vec::new())
            })
            .plan
        });
        plan.steps.retain(|it| {
            it.host != "h12" || h12 == Worker::Healthy || h12 == Worker::Sick && it.despite_skip
        });
        if plan.is_empty() {
            return;
        }
        for step in &plan.steps {
            assert_eq!(
                world.simulate(step),
                Ok(()),
                "{}\n{}",
                step.what,
                told(&plan)
            );
            if !after_step(world) {
                return;
            }
        }
    }
    panic!("does not end:\n{}", told(&world.plan(spec)));
}

fn apply(world: &mut World, spec: &ClusterSpec, h12: Worker) {
    apply_while(world, spec, h12, |_| true);
}

/// Applies while a master is unreachable. Returns the steps.
fn apply_without(master: &str, world: &mut World, spec: &ClusterSpec) -> String {
    let plan = world.look(spec, |all| {
        let reachable = all.hosts.iter().filter(|it| it.host.name != master);
        let facts =
            BTreeMap::from_iter(reachable.map(|it| (it.host.name.clone(), it.facts.clone())));
        let items = all.known.items.clone();
        let mut view = View::new(
            all.spec,
            all.stack,
            all.images,
            &facts,
            items,
            all.known.now,
        );
        view.inventory.clone_from(&all.inventory);
        view.abandoned.clone_from(&all.abandoned);
        planner::peer_lists(&view)
    });
    for step in &plan.steps {
        world.simulate(step).unwrap();
    }
    plan.steps.iter().map(|it| it.what.clone() + "\n").collect()
}

fn problems_of_h12(world: &mut World, spec: &ClusterSpec) -> Vec<String> {
    world
        .look(spec, |view| {
            health::isolation::problems(
                view,
                view.hosts.iter().find(|it| it.host.name == "h12").unwrap(),
            )
        })
        .into_iter()
        .map(|it| it.what)
        .collect()
}

fn is_refused(world: &mut World, spec: &ClusterSpec, text: &str) -> bool {
    world
        .look(spec, |view| preflight::problems(view, 0))
        .iter()
        .any(|it| it.fatal && it.what.contains(text))
}

proptest! {
    #![proptest_config(Config { cases: 12, failure_persistence: None, ..Config::default() })]

    #[test]
    fn hosts_reach_each_other_wherever_a_switch_is_interrupted_or_reversed(
        is_open: bool,
        runs in prop::collection::vec((any::<Option<bool>>(), 0..60_usize, 0..4_usize), 1..5),
        last: bool,
    ) {
        let (mut world, mut spec) = (if is_open { open_cluster() } else { cluster() }, file());
        for (wireguard, steps, h12) in runs.into_iter().chain([(Some(last), usize::MAX, 0)]) {
            spec.networks.wireguard = wireguard;
            let h12 = [Worker::Healthy, Worker::Healthy, Worker::Sick, Worker::Unreachable][h12];
            let mut steps = 0..steps;
            apply_while(&mut world, &spec, h12, |it| {
                assert!(!paths(it).contains(&None), "{:?}", paths(it));
                steps.next().is_some()
            });
            prop_assert!(!apply_without("h1", &mut world, &spec).contains("WireGuard peer list"));
        }
        prop_assert_eq!(paths(&world), [Some(last); 12]);
        prop_assert_eq!(world.guard("h12").tunnel.map(|it| it.required), last.then_some(true));
    }
}

#[test]
fn a_new_cluster_is_isolated_and_an_open_one_enforces_after_a_quiet_day() {
    let state = |world: &World| (world.guard("h11").inbound.unwrap().mode, paths(world)[0]);
    assert_eq!(state(&cluster()), (InboundMode::Enforce, Some(true)));
    let (mut world, mut spec) = (open_cluster(), file());
    assert_eq!(state(&world), (InboundMode::Audit, Some(false)));
    apply(&mut world, &spec, Worker::Healthy);
    assert_eq!(state(&world), (InboundMode::Audit, Some(true)));
    let flow = json!([{"source": "10.0.0.9", "protocol": "tcp", "port": 9100, "packets": 1}]);
    for (mode, hours, audited, expected) in [
        (None, 23, json!([]), InboundMode::Audit),
        (None, 25, flow, InboundMode::Audit),
        (Some(InboundMode::Audit), 25, json!([]), InboundMode::Audit),
        (None, 25, json!([]), InboundMode::Enforce),
    ] {
        let started = world.look(&spec, |view| view.known.now) - hours * 3600;
        world.tamper = Rc::new(move |host, facts| {
            let text = &mut facts.commands.get_mut("guard").unwrap().stdout;
            let mut status: Value = serde_json::from_str(text).unwrap();
            status["daemon"]["started"] = started.into();
            status["inbound"]["audited"] = if host == "h12" {
                audited.clone()
            } else {
                json!([])
            };
            *text = status.to_string();
        });
        spec.firewall.mode = mode;
        apply(&mut world, &spec, Worker::Healthy);
        assert_eq!(state(&world).0, expected, "{mode:?} after {hours} hours");
    }
}

#[test]
fn ssh_admits_the_managers_and_remembers_whoever_has_applied() {
    let sources = |world: &World, host| {
        let from = world.guard(host).inbound.unwrap().ssh.from;
        Vec::from_iter(from.iter().map(|it| it.base().to_string()))
    };
    let (mut world, mut spec) = (cluster(), file());
    let router = spec.routers[0].addresses[0].base().to_string();
    for client in ["198.51.100.1", "198.51.100.2"] {
        world.tamper = Rc::new(move |host, facts| {
            // A hostile worker names a neighbour.
            facts.setup.ssh_client = if host == "h12" { "203.0.113.9" } else { client }
                .parse()
                .ok();
        });
        apply(&mut world, &spec, Worker::Healthy);
    }
    for host in ["h1", "h11"] {
        assert_eq!(
            sources(&world, host),
            ["198.51.100.1", "198.51.100.2", &router]
        );
    }
    world.tamper = Rc::new(|_, facts| facts.setup.ssh_client = "198.51.100.3".parse().ok());
    spec.firewall.ssh_from = Some(vec!["198.51.100.3".parse().unwrap()]);
    apply(&mut world, &spec, Worker::Healthy);
    assert_eq!(world.guard("h1").inbound.unwrap().ssh_recovery, None);
    spec.firewall.ssh_from = None;
    spec.brokers = vec!["198.51.100.3".parse().unwrap()];
    apply(&mut world, &spec, Worker::Healthy);
    assert_eq!(sources(&world, "h1"), ["198.51.100.3"]);
    let recovery = world.guard("h1").inbound.unwrap().ssh_recovery;
    assert!(recovery.unwrap().idle.is_some());
}

#[test]
fn a_sick_worker_learns_of_other_hosts_and_one_that_missed_a_change_is_named() {
    let (mut world, spec) = (cluster(), spec(&[1, 2], &[12, 13]));
    apply(&mut world, &spec, Worker::Sick);
    assert_eq!(problems_of_h12(&mut world, &spec), [""; 0]);
    assert_eq!(world.is_encrypted("h13", "h12"), Some(true));

    let spec = super::spec(&[1, 2], &[12]);
    apply(&mut world, &spec, Worker::Unreachable);
    let problems = problems_of_h12(&mut world, &spec);
    assert!(
        problems.len() == 2 && problems.iter().all(|it| it.contains("stale")),
        "{problems:?}"
    );
}

#[test]
fn a_guard_that_runs_but_does_not_follow_its_files_is_reported_and_reloaded() {
    for (old, new) in [
        ("\"ok\"", "\"open\""),
        ("[]", "[\"shrinks\"]"),
        ("confirmed", "pending"),
        ("confirmed", "rolled-back"),
    ] {
        let mut world = cluster();
        world.tamper = Rc::new(move |host, facts| {
            let status = &mut facts.commands.get_mut("guard").unwrap().stdout;
            if host == "h12" {
                *status = status.replace(old, new);
            }
        });
        assert_eq!(problems_of_h12(&mut world, &file()).len(), 1, "{new}");
        let steps = world.plan(&file()).steps;
        assert!(
            steps
                .iter()
                .map(|it| &it.what)
                .eq(["reload nodeguard", "confirm SSH access"]),
            "{new}"
        );
    }
}

#[test]
fn protection_is_never_lost_silently_and_the_operator_is_not_locked_out() {
    let (mut world, mut spec) = (cluster(), file());
    world.tamper = Rc::new(|_, facts| facts.setup.ssh_client = "10.0.0.9".parse().ok());
    for (listed, is_blocked) in [("10.0.0.8/31", false), ("10.0.0.8", true)] {
        spec.firewall.ssh_from = Some(vec![listed.parse().unwrap()]);
        assert_eq!(
            is_refused(&mut world, &spec, "comes from 10.0.0.9"),
            is_blocked
        );
    }
    world.has_wireguard = false;
    assert!(is_refused(&mut world, &file(), "wireguard-go"));
}

#[test]
fn cluster_dns_may_use_a_name_server_that_is_closed_to_pods() {
    let (mut world, mut spec) = (cluster(), file());
    let servers = ["169.254.0.53", "10.0.0.53", "192.0.2.53"];
    world.tamper = Rc::new(move |_, facts| {
        facts.setup.name_servers = servers.map(|it| it.parse().unwrap()).into()
    });
    spec.firewall.pods.deny = vec!["10.0.0.0/24".parse().unwrap()];
    apply(&mut world, &spec, Worker::Healthy);
    let pods = world.guard("h11").pods;
    assert_eq!((pods.name_servers.len(), pods.allow.len()), (2, 0));
}

#[test]
fn a_cloned_host_does_not_take_the_tunnel_of_its_original() {
    let mut world = cluster();
    let [clone, original] = [11, 12].map(|it| String::from(PublicKey([it; 32])));
    world.tamper = Rc::new(move |_, facts| {
        let report = &mut facts.commands.get_mut("wireguard").unwrap().stdout;
        *report = report.replace(&clone, &original);
    });
    apply(&mut world, &file(), Worker::Healthy);
    assert_eq!(world.is_encrypted("h1", "h12"), Some(true));
    let problems = world.look(&file(), |view| {
        health::isolation::problems(view, &view.hosts[2])
    });
    assert!(
        problems[0].what.contains("another host's WireGuard key"),
        "{problems:?}"
    );
}

#[test]
fn a_host_with_a_new_key_is_named() {
    let mut world = cluster();
    let [old, new] = [12, 99].map(|it| String::from(PublicKey([it; 32])));
    world.tamper = Rc::new(move |_, facts| {
        let report = &mut facts.commands.get_mut("wireguard").unwrap().stdout;
        *report = report.replace(&old, &new);
    });
    let problems = problems_of_h12(&mut world, &file());
    assert!(problems[0].contains("key has changed"), "{problems:?}");
}

#[test]
fn a_router_address_that_will_be_blocked_is_named() {
    let (mut world, mut spec) = (cluster(), file());
    for (listed, is_named) in [
        ("10.0.0.11", false),
        ("10.0.0.8/29", false),
        ("10.0.0.12", true),
    ] {
        spec.routers[0].addresses = vec![listed.parse().unwrap()];
        let problems = world.look(&spec, |view| preflight::problems(view, 0));
        let found = problems
            .iter()
            .any(|it| it.what.contains("no longer lists 10.0.0.11"));
        assert_eq!(found, is_named, "{listed}");
    }
}

#[test]
fn a_list_that_would_block_a_router_never_takes_effect() {
    let (mut world, mut spec) = (cluster(), file());
    spec.routers[0].addresses = vec!["10.0.0.8/29".parse().unwrap()];
    apply(&mut world, &spec, Worker::Healthy);
    for (listed, source, is_blocked) in [
        ("10.0.0.12", "10.0.0.11", true),
        ("10.0.1.8/29", "10.0.0.11", true),
        ("10.0.0.11", "10.0.0.11", false),
        // The router has moved, or is behind NAT.
        ("10.0.0.21", "10.0.0.21", false),
        ("10.0.0.21", "192.168.0.1", false),
    ] {
        spec.routers[0].addresses = vec![listed.parse().unwrap()];
        world.look(&spec, |view| {
            view.part.cluster_mut().unwrap().router_sources =
                [(source.parse().unwrap(), "https://edge".to_owned())].into();
            let problems = preflight::problems(view, 0);
            let is_refused = problems
                .iter()
                .any(|it| it.fatal && it.what.contains(source));
            assert_eq!(
                [is_refused, planner::peer_lists(view).is_empty()],
                [is_blocked; 2],
                "{listed}"
            );
        });
    }
}

#[test]
fn reachable_hosts_get_routers_and_keys_while_a_master_is_dead() {
    let (mut world, mut spec) = (cluster(), file());
    assert_eq!(apply_without("h1", &mut world, &spec), "");
    spec.routers[0].addresses = vec!["10.0.0.99".parse().unwrap()];
    let [dead, old, new] = [1, 12, 99].map(|it| String::from(PublicKey([it; 32])));
    let key = new.clone();
    world.tamper = Rc::new(move |_, facts| {
        let report = &mut facts.commands.get_mut("wireguard").unwrap().stdout;
        *report = report.replace(&old, &key);
    });
    apply_without("h1", &mut world, &spec);
    for host in HOSTS {
        let has = |path, text: &str| world.text(host, path).unwrap().contains(text);
        assert_eq!(
            [has(PEERS, "10.0.0.99"), has(KEYS, &new)],
            [host != "h1"; 2],
            "{host}"
        );
        assert!(has(KEYS, &dead), "{host}");
    }
    assert_eq!(apply_without("h1", &mut world, &spec), "");
}

#[test]
fn while_a_master_is_dead_no_host_joins_and_only_an_abandoned_worker_leaves() {
    let mut world = cluster();
    let smaller = spec(&[1, 2], &[11]);
    let (mut moved, mut renamed) = (file(), file());
    moved.masters[0].address = "10.0.7.99".parse().unwrap();
    renamed.workers[0].name = "h99".to_owned();
    for spec in [&smaller, &spec(&[1, 2, 3], &[11, 12, 13]), &moved, &renamed] {
        apply_without("h1", &mut world, spec);
        assert_eq!(paths(&world), [Some(true); 12]);
        assert_eq!(
            world.text("h2", PEERS).unwrap().matches("10.0.7.").count(),
            4
        );
    }
    world.abandoned = ["h12".to_owned()].into();
    apply_without("h1", &mut world, &smaller);
    for path in [PEERS, SETTINGS] {
        assert!(
            !world.text("h11", path).unwrap().contains("10.0.7.12"),
            "{path}"
        );
    }
    world.abandoned.clear();
    assert_eq!(apply_without("h1", &mut world, &smaller), "");
}

#[test]
fn a_host_of_an_unsupported_release_is_refused_with_the_release_to_install_first() {
    use agent::release::GatehouseRelease::{Current, Previous, Unsupported};
    let mut world = cluster();
    for release in [Unsupported, Previous, Current] {
        world.tamper = Rc::new(move |_, facts| facts.machine.release = Some(release));
        assert_eq!(
            is_refused(&mut world, &file(), "install Gatehouse 0.3.0"),
            release == Unsupported
        );
    }
}

#[test]
fn a_damaged_list_of_hosts_is_reported() {
    let mut world = cluster();
    let is_reported = |world: &mut World| {
        let problems = world.look(&file(), |view| preflight::problems(view, 0));
        problems
            .iter()
            .any(|it| it.what.contains("hosts.json is damaged"))
    };
    assert!(!is_reported(&mut world));
    world.tamper = Rc::new(|_, facts| {
        if let Some(list) = facts.commands.get_mut(crate::model::state::records::QUERY) {
            list.stdout.truncate(9);
        }
    });
    assert!(is_reported(&mut world));
}
