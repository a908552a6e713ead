//! etcd is founded once, keeps the snapshot from before a change, and is reported as it is.

use std::rc::Rc;

use agent::facts::Facts;
use serde_json::{Value, json};

use super::world::{World, ended, file, spec};
use super::{settle, told};
use crate::backup::archive::Manifest;
use crate::backup::kept;
use crate::checks::health::etcd::{LIVE_DATA, Report};
use crate::execution::restore::checks;
use crate::model::plan::{Action, Phase};
use crate::model::problem::{Code, Owner};
use crate::model::render::etcd::{DATA, MEMBER, SEALED, WAL};
use crate::phases::etcd::Change;
use crate::phases::etcd::defragment::Defragmentation;
use crate::planning::preflight;

const MASTERS: [u8; 3] = [1, 2, 3];

fn cluster() -> World {
    let mut world = World::default();
    settle(&mut world, &MASTERS, &[11]).unwrap();
    world
}

/// The plan's changes to etcd, with their hosts.
fn changes(world: &mut World) -> Vec<(String, Change)> {
    let steps = world.plan(&spec(&MASTERS, &[11])).steps.into_iter();
    let change = |step: super::super::Step| match step.action {
        Action::Etcd(change) => Some((step.host, change)),
        _ => None,
    };
    steps.filter_map(change).collect()
}

/// Preflight's fatal problems about etcd. The simulated machines have others.
fn refusals(world: &mut World) -> String {
    world.look(&spec(&MASTERS, &[11]), |view| {
        let problems = preflight::problems(view, 0).into_iter();
        let problems = problems.filter(|it| it.fatal && it.what.contains("etcd"));
        problems.map(|it| it.what).collect()
    })
}

fn report(world: &mut World) -> Report {
    world.look(&spec(&MASTERS, &[11]), |view| Report::of(view))
}

/// Changes a JSON answer, if the host gives it.
fn edit(facts: &mut Facts, question: &str, change: impl FnOnce(&mut Value)) {
    if let Some(answer) = facts.commands.get_mut(question) {
        let mut value = serde_json::from_str(&answer.stdout).unwrap();
        change(&mut value);
        answer.stdout = value.to_string();
    }
}

fn answer(facts: &mut Facts, question: &str, text: &str) {
    let answer = ended(text.to_owned());
    facts.commands.insert(question.to_owned(), answer);
}

/// h1 runs an empty etcd of its own, under the same cluster ID.
fn found_again(host: &str, facts: &mut Facts) {
    if host == "h1" {
        edit(facts, "etcd-members", |it| {
            it["members"].as_array_mut().unwrap().truncate(1);
        });
        answer(facts, "etcd-accounts", "");
    }
}

fn raise(alarm: &'static str) -> impl Fn(&str, &mut Facts) {
    move |_, facts| {
        edit(facts, "etcd-status", |it| {
            it["errors"] = json!([alarm]);
        });
    }
}

#[test]
fn every_member_is_sealed_and_so_are_those_of_an_older_cluster() {
    let mut world = cluster();
    for host in ["h1", "h2", "h3"] {
        assert_eq!(world.files(host)[MEMBER], file(SEALED), "{host}");
    }
    let old = file("ETCD_INITIAL_CLUSTER_STATE=new\n");
    world.files("h1").insert(MEMBER.to_owned(), old);
    assert_eq!(changes(&mut world), [("h1".to_owned(), Change::Seal)]);
    // Before anything is started.
    for host in ["h1", "h2", "h3"] {
        world.stop_member(host);
    }
    assert_eq!(changes(&mut world)[0], ("h1".to_owned(), Change::Seal));
}

#[test]
fn masters_that_disagree_about_etcd_are_left_alone() {
    type Tamper = fn(&str, &mut Facts);
    let cases: [(&str, Tamper); 3] = [
        ("member list", found_again),
        ("cluster ID", |host, facts| {
            edit(facts, "etcd-status", |it| {
                it["header"]["cluster_id"] = json!(u8::from(host == "h3"));
            });
        }),
        ("second cluster", |host, facts| match host {
            "h1" => found_again(host, facts),
            _ => facts.commands.retain(|name, _| !name.starts_with("etcd-")),
        }),
    ];
    for (expected, tamper) in cases {
        let mut world = cluster();
        world.tamper = Rc::new(tamper);
        let refusals = refusals(&mut world);
        assert!(refusals.contains(expected), "{expected}: {refusals}");
        assert_eq!(changes(&mut world), [], "{expected}");
        let report = report(&mut world);
        assert!(report.problems[0].what.contains(expected), "{report:?}");
        assert!(report.answering <= report.voters, "{report:?}");
    }
}

#[test]
fn a_member_without_a_write_ahead_log_rejoins() {
    for others_run in [true, false] {
        let mut world = cluster();
        world.files("h1").remove(WAL);
        for host in ["h1", "h2", "h3"].into_iter().filter(|_| !others_run) {
            world.stop_member(host);
        }
        assert_eq!(refusals(&mut world), "");
        settle(&mut world, &MASTERS, &[11]).unwrap();
        assert!(world.files("h1").contains_key(WAL));
        assert_eq!(world.voters(), ["h1", "h2", "h3"]);
    }
}

#[test]
fn keys_are_read_before_any_master_waits_for_a_quorum() {
    let mut world = cluster();
    for host in ["h1", "h2", "h3"] {
        world.stop_member(host);
    }
    world.tamper = Rc::new(|host, facts| facts.certificates.retain(|_, _| host != "h2"));
    let steps = world.plan(&spec(&MASTERS, &[11])).steps;
    let is_read = matches!(steps[0].action, Action::Etcd(Change::ReadKeys));
    assert!(is_read && steps[0].alone, "{steps:?}");
}

#[test]
fn a_log_directory_without_log_files_is_no_data() {
    let mut world = cluster();
    world.tamper = Rc::new(|host, facts| {
        let found = if host == "h2" { "" } else { "0-0.wal\n" };
        answer(facts, "etcd-log-file", found);
    });
    assert!(changes(&mut world).contains(&("h2".to_owned(), Change::Join)));
}

#[test]
fn a_cluster_that_has_lost_all_data_is_not_founded_again_but_can_be_restored() {
    let mut world = cluster();
    for host in ["h1", "h2", "h3"] {
        world.files(host).retain(|it, _| !it.starts_with(DATA));
    }
    assert!(refusals(&mut world).contains("provisioner restore"));
    assert!(!changes(&mut world).iter().any(|it| it.1 == Change::Begin));
    assert_eq!(restore_blockers(&mut world, "etcd"), [""; 0]);
}

/// What would stop a restore, as far as it mentions `subject`.
fn restore_blockers(world: &mut World, subject: &str) -> Vec<String> {
    let manifest = json!({
        "format": 1, "cluster": "acme", "taken": "", "kubernetes": "1.20.2", "revision": 9, "keys": 3, "bytes": 1 << 30,
        "sha256": "",
    });
    let manifest: Manifest = serde_json::from_value(manifest).unwrap();
    world.look(&spec(&MASTERS, &[11]), |view| {
        let foreseen = view
            .hosts
            .iter()
            .map(|it| checks::foresee(it.facts, &manifest));
        let foreseen: Vec<Facts> = foreseen.collect();
        let after = checks::after(view, &foreseen);
        let blockers = checks::blockers(preflight::problems(&after, 0));
        let texts = blockers.into_iter().map(|it| it.what);
        texts.filter(|it| it.contains(subject)).collect()
    })
}

#[test]
fn a_restore_may_roll_back_but_is_refused_for_what_would_stop_the_masters_from_starting() {
    let mut world = cluster();
    world.release = 21;
    settle(&mut world, &MASTERS, &[11]).unwrap();
    world.release = 20;
    assert_eq!(restore_blockers(&mut world, "`version`"), [""; 0]);
    world.tamper = Rc::new(|host, facts| {
        facts.machine.clock_ms = if host == "h2" { 60_000 } else { 0 };
    });
    assert_eq!(restore_blockers(&mut world, "clock").len(), 1);
}

#[test]
fn the_kept_snapshot_survives_a_resumed_upgrade_and_a_rollback() {
    let mut before = cluster();
    before.release = 21;
    let plan = before.plan(&spec(&MASTERS, &[11]));
    for (cut, rolls_back) in (0..).flat_map(|cut| [(cut, false), (cut, true)]) {
        let mut world = before.clone();
        let mut steps = plan.steps.iter().filter(|it| it.phase_id != Phase::Workers);
        let Some(last) = steps.nth(cut).filter(|it| it.phase_id != Phase::AddOns) else {
            break;
        };
        for step in plan.steps.iter().take(cut + 1) {
            world.simulate(step).unwrap();
        }
        let was_kept = world.kept.is_some();
        world.release -= u16::from(rolls_back);
        settle(&mut world, &MASTERS, &[11]).unwrap();
        if was_kept || !rolls_back {
            assert_eq!(world.kept, Some((20, 20)), "cut after {}", last.what);
        }
        assert!(!world.files("h1").contains_key(kept::IN_PROGRESS));
    }
}

#[test]
fn the_next_change_keeps_a_new_snapshot_and_a_resumed_upgrade_keeps_its_own() {
    let mut world = cluster();
    world.release = 21;
    settle(&mut world, &MASTERS, &[11]).unwrap();
    world.release = 22;
    let plan = world.plan(&spec(&MASTERS, &[11]));
    let is_second =
        |it: &&super::super::Step| it.host == "h2" && it.phase_id == Phase::ControlPlane;
    for step in plan.steps.iter().take_while(|it| !is_second(it)) {
        world.simulate(step).unwrap();
    }
    assert_eq!(world.kept, Some((21, 21)), "{}", told(&plan));
    settle(&mut world, &MASTERS, &[11]).unwrap();
    assert_eq!(world.kept, Some((21, 21)));
}

#[test]
fn an_older_clusters_permissions_are_replaced() {
    let mut world = cluster();
    world.tamper = Rc::new(|_, facts| answer(facts, "etcd-accounts", "1\n"));
    assert_eq!(changes(&mut world), [("h1".to_owned(), Change::Accounts)]);
}

#[test]
fn all_but_the_newest_two_old_data_directories_are_pruned() {
    let old = |day: u8| format!("{DATA}.before-2026-01-0{day}T00:00:00.000000Z");
    let foreign = [format!("{DATA}.before-the-move"), DATA.to_owned()];
    let listed = [&[3, 1, 4, 2].map(old)[..], &foreign].concat().join("\n");
    let mut world = cluster();
    world.tamper = Rc::new(move |host, facts| {
        if host == "h2" {
            answer(facts, "etcd-old-data", &listed);
        }
    });
    let prune = Change::Prune(vec![old(1), old(2)]);
    assert_eq!(changes(&mut world), [("h2".to_owned(), prune)]);
    world.stop_member("h2");
    assert_eq!(changes(&mut world), []);
}

#[test]
fn status_names_alarms_and_a_nearly_full_database() {
    let mut world = cluster();
    let healthy = report(&mut world);
    assert_eq!(healthy.problems, []);
    assert_eq!(healthy.alarms, Some(Vec::new()));
    assert_eq!(healthy.details()[0], "h1: 1 of 2048 MiB, 0 MiB in use");

    world.tamper = Rc::new(raise("memberID:2 alarm:NOSPACE "));
    let full = report(&mut world);
    assert_eq!(full.alarms.unwrap(), ["NOSPACE"]);
    assert!(
        full.problems[0]
            .what
            .contains("provisioner etcd defragment")
    );

    let small = "Environment=A=b ETCD_QUOTA_BACKEND_BYTES=1200000\n";
    world.tamper = Rc::new(|_, facts| answer(facts, "etcd-environment", small));
    assert!(
        report(&mut world).problems[0]
            .what
            .contains("close to its quota")
    );
}

#[test]
fn a_missing_or_garbled_answer_of_etcd_is_unknown_and_not_empty() {
    for text in [
        "",
        "{}",
        "[]",
        r#"{"members": []}"#,
        "{\"members\": [{\"ID\"",
    ] {
        let mut world = cluster();
        world.tamper = Rc::new(move |_, facts| {
            answer(facts, "etcd-members", text);
            answer(facts, "etcd-status", text);
        });
        let report = report(&mut world);
        assert_eq!(report.summary(), "members unknown", "{text}");
        assert!(report.alarms.is_none() && !report.problems.is_empty());
        assert_eq!(changes(&mut world), [("h1".to_owned(), Change::Wake)]);
    }
}

#[test]
fn only_an_alarm_that_came_with_a_snapshot_is_cleared_by_apply() {
    let mut world = cluster();
    world.tamper = Rc::new(raise("memberID:99 alarm:NOSPACE "));
    assert_eq!(changes(&mut world), [("h1".to_owned(), Change::Disarm)]);
    for alarm in ["memberID:2 alarm:NOSPACE ", "memberID:99 alarm:CORRUPT "] {
        world.tamper = Rc::new(raise(alarm));
        assert_eq!(changes(&mut world), []);
    }
}

#[test]
fn defragmentation_takes_the_leader_last_and_spares_a_degraded_cluster() {
    let plan = |world: &mut World| {
        let plan = world.look(&spec(&MASTERS, &[11]), |view| Defragmentation::plan(view));
        let plan = plan.map_err(|it| it.to_string())?;
        let hosts: Vec<String> = plan.members.into_iter().map(|it| it.0).collect();
        Ok::<_, String>((hosts.join(" "), plan.compact))
    };
    let mut world = cluster();
    assert_eq!(plan(&mut world), Ok(("h2 h3 h1".to_owned(), None)));
    world.stop_member("h3");
    assert!(
        plan(&mut world)
            .unwrap_err()
            .contains("h3 does not respond")
    );
    world.tamper = Rc::new(raise("memberID:2 alarm:NOSPACE "));
    assert_eq!(plan(&mut world), Ok(("h2 h1".to_owned(), Some(900))));
    world.tamper = Rc::new(raise("memberID:2 alarm:CORRUPT "));
    assert!(plan(&mut world).unwrap_err().contains("CORRUPT"));
}

#[test]
fn an_automatic_defragmentation_that_freed_too_little_is_not_repeated_at_once() {
    let mut world = cluster();
    // The file and the data in use, in percent of the quota; minutes since such a defragmentation.
    for (has_alarm, size, used, minutes, is_due, is_tenants) in [
        (false, 50, 50, None, false, false),
        (false, 90, 10, None, true, false),
        (true, 100, 100, None, true, false),
        (true, 100, 100, Some(1), false, true),
        (true, 100, 100, Some(20), true, true),
        (true, 100, 100, Some(-9999), true, true),
        (false, 90, 90, Some(20), false, true),
        (false, 90, 10, Some(20), true, false),
    ] {
        let now = world.now;
        world.tamper = Rc::new(move |host, facts| {
            edit(facts, "etcd-status", |it| {
                it["dbSizeQuota"] = json!(100);
                it["dbSize"] = json!(size);
                it["dbSizeInUse"] = json!(used);
            });
            if has_alarm {
                raise("memberID:2 alarm:NOSPACE ")(host, facts);
            }
            if let Some(minutes) = minutes {
                answer(facts, "etcd-full", &format!("{}", now - 60_i64 * minutes));
            }
        });
        let due = world.look(&spec(&MASTERS, &[11]), |view| Defragmentation::due(view));
        let found = (
            due.is_some(),
            report(&mut world).problems
                == [Code::EtcdSize.problem(LIVE_DATA).owned_by(Owner::Tenant)],
        );
        assert_eq!(
            found,
            (is_due, is_tenants),
            "{has_alarm} {size} {used} {minutes:?}"
        );
    }
}

#[test]
fn a_master_is_down_only_if_a_quorum_says_so() {
    let mut world = cluster();
    let health = |world: &mut World| {
        world.look(&spec(&MASTERS, &[11]), |view| {
            ["h1", "h3", "h4"].map(|it| view.cluster.etcd.is_healthy(it))
        })
    };
    world.stop_member("h3");
    assert_eq!(health(&mut world), [Some(true), Some(false), Some(false)]);
    world.stop_member("h2");
    assert_eq!(health(&mut world), [None; 3]);
}
