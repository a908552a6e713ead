//! Plans for a cluster whose tenant has broken something, or makes its hosts lie.

use std::collections::BTreeMap;
use std::rc::Rc;

use agent::facts::{CommandFact, Facts};

use super::world::{World, spec};
use super::{settle, told};
use crate::execution::Setbacks;
use crate::model::pki::DAY;
use crate::model::plan::{Action, Phase, Plan, View};
use crate::model::problem::Code;
use crate::phases::record;
use crate::planning::planner;
use crate::planning::preflight;
use crate::planning::survey::sick_workers::{Assessment, assess};

fn cluster() -> World {
    let mut world = World::default();
    settle(&mut world, &[1], &[11, 12]).unwrap();
    world
}

fn answer(facts: &mut Facts, question: &str, stdout: &str) {
    let fact = CommandFact {
        status: Some(0),
        stdout: stdout.to_owned(),
        stderr: String::new(),
    };
    facts.commands.insert(question.to_owned(), fact);
}

/// A cluster in which `liar` lists one more worker.
fn with_forged_list(liar: &'static str) -> World {
    let list = World::default().look(&spec(&[1], &[11, 12, 99]), |view| record::list(view, &[]));
    let mut world = cluster();
    world.tamper = Rc::new(move |host, facts| {
        if host == liar {
            answer(
                facts,
                "hosts",
                &list.replace("\"ssh_user\": null", "\"ssh_user\": \"forged\""),
            );
        }
    });
    world
}

#[test]
fn a_list_of_hosts_from_a_worker_is_ignored() {
    let plan = with_forged_list("h11").plan(&spec(&[1], &[11, 12]));
    assert!(plan.is_empty(), "{}", told(&plan));
}

#[test]
fn a_master_chooses_neither_whom_to_connect_to_nor_how() {
    let mut world = with_forged_list("h1");
    world.look(&spec(&[1], &[11]), |view| {
        let reset: Vec<_> = view
            .hosts_to_reset()
            .into_iter()
            .map(|it| (it.name, it.ssh.user))
            .collect();
        assert_eq!(reset, [("h12".to_owned(), None)]);
        assert!(view.former_hosts().all(|it| it.name != "h99"));
        let problems = preflight::members::problems(view);
        assert!(
            matches!(&problems[..], [it] if it.fatal && it.what.contains("h99")),
            "{problems:?}"
        );
        view.abandoned.insert("h99".to_owned());
        assert_eq!(preflight::members::problems(view), []);
    });
}

#[test]
fn an_answer_that_is_missing_or_unparsable_is_not_taken_for_empty() {
    for (question, text) in [
        ("nodes", None),
        ("nodes", Some("{}")),
        ("manifests", None),
        ("manifests", Some("{")),
    ] {
        let mut world = cluster();
        world.tamper = Rc::new(move |_, facts| match text {
            Some(text) => answer(facts, question, text),
            None => drop(facts.commands.remove(question)),
        });
        world.look(&spec(&[1], &[11, 12]), |view| {
            let plan = planner::plan(view);
            assert!(plan.is_empty(), "{}", told(&plan));
            assert!(preflight::obstacles(view, &plan).iter().any(|it| it.fatal));
        });
    }
}

#[test]
fn what_depends_on_a_silent_api_server_is_shown_and_not_executed() {
    let mut world = cluster();
    world.suffer(0, super::Damage::Stopped);
    world.tamper = Rc::new(|_, facts| {
        facts.commands.retain(|name, _| name == "hosts");
        facts
            .files
            .retain(|path, _| !path.starts_with(crate::model::render::etcd::DATA));
    });
    let plan = world.plan(&spec(&[1], &[11, 12]));
    let has_add_ons = |plan: &Plan| plan.steps.iter().any(|it| it.phase_id == Phase::AddOns);
    assert!(!has_add_ons(&plan), "{}", told(&plan));
    let shown = plan.with_deferred();
    assert!(
        has_add_ons(&shown) && !told(&shown).contains("is not installed"),
        "{}",
        told(&shown)
    );
}

#[test]
fn a_deleted_node_and_deleted_images_come_back() {
    let mut world = cluster();
    world.tamper = Rc::new(|host, facts| match host {
        "h1" => {
            let nodes = facts.answer("nodes").unwrap().replace("h12", "other");
            answer(facts, "nodes", &nodes);
        }
        "h11" => answer(facts, "images", "test/pause:1\ntest/ingress:1\n"),
        _ => answer(
            facts,
            "images",
            "test/pause:1\ntest/ingress:1\ntest/dns:1\n",
        ),
    });
    let steps = world.plan(&spec(&[1], &[11, 12])).steps;
    let steps: Vec<_> = steps
        .iter()
        .map(|it| format!("{} {}", it.host, it.what))
        .collect();
    assert_eq!(
        steps,
        [
            "h12 restart kubelet",
            "h12 wait until the node is ready",
            "h11 repair images"
        ]
    );
}

/// The plan for these workers while `sick` has a fatal problem.
fn assessed(world: &mut World, workers: &[u8], sick: &str) -> Assessment {
    let plan = |view: &View<'_>| {
        let sick = view.hosts.iter().filter(|it| it.host.name == sick);
        let problems =
            sick.map(|it| Code::HostRequirement.at(&it.host.name, true, "swap is enabled"));
        (planner::plan(view), problems.collect())
    };
    world.look(&spec(&[1], workers), |view| {
        assess(view, &BTreeMap::new(), plan)
    })
}

#[test]
fn a_sick_worker_blocks_only_itself_unless_it_is_new_or_an_upgrade_begins() {
    let mut world = cluster();
    world.now += 300 * DAY;
    let renewal = assessed(&mut world, &[11, 12], "h11");
    assert!(!renewal.is_blocked() && renewal.problems.len() == 1);
    let has_steps = |host| renewal.plan.steps.iter().any(|it| it.host == host);
    assert_eq!(["h1", "h11", "h12"].map(has_steps), [true, false, true]);
    assert!(renewal.plan.deferred.iter().any(|it| it.host == "h11"));

    assert!(assessed(&mut world, &[11, 12], "h1").is_blocked());
    assert!(assessed(&mut world, &[11, 12, 13], "h13").is_blocked());
    world.release += 1;
    assert!(assessed(&mut world, &[11, 12], "h11").is_blocked());
}

/// Whether h12 still gets its kubelet step after that of h11 has failed.
fn goes_on_after_a_failure(plan: &Plan) -> bool {
    let kubelet = |host: &str| {
        let mut own = plan.steps.iter().filter(|it| it.host == host);
        own.find(|step| matches!(&step.action, Action::Component(it, _) if it.name == "kubelet"))
            .unwrap()
    };
    let mut setbacks = Setbacks::new(["h11", "h12"].map(str::to_owned).into());
    setbacks.failed(plan, kubelet("h11"), "no space left on device");
    setbacks.allows(kubelet("h12"))
}

#[test]
fn a_failure_on_one_worker_stops_an_upgrade_of_the_others_but_not_their_renewal() {
    let mut world = cluster();
    world.now += 300 * DAY;
    assert!(goes_on_after_a_failure(&world.plan(&spec(&[1], &[11, 12]))));
    world.release += 1;
    assert!(!goes_on_after_a_failure(
        &world.plan(&spec(&[1], &[11, 12]))
    ));
}
