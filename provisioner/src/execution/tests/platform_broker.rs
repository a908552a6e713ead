//! A step that waits for the broker outlasts a restart of the broker, but not its loss.

use broker::fleet::Totals;
use serde_json::json;

use super::replay::{Fault, Recording, ended};
use super::step;
use crate::model::plan::Action;
use crate::model::plan::action::PlatformChange;
use crate::platform::phases::fleet_query;

/// The report of a broker whose rollout is done, and whose follower m2 is in sync.
fn finished_report() -> String {
    let rollout = json!({
        "id": "1", "subject": "settings", "release": "1.34.3", "parallel": 4, "started": 0, "state": "done", "upgraded": 1,
        "upgrading": [], "waiting": [], "skipped": [], "blocked": [], "changes": {},
    });
    let report = json!({
        "now": 0, "store_connected": true, "latest_release": "1.34.3", "paused": false, "outage": false, "problems": [],
        "totals": Totals::default(), "reconfiguration": rollout, "clusters": [],
        "infrastructure": {"brokers": [{"name": "m2", "leader": false, "in_sync": true}]},
    });
    report.to_string()
}

fn waiting_changes() -> [PlatformChange; 3] {
    let rollout = |is_restored| PlatformChange::RollOut {
        skip: Vec::new(),
        is_restored,
    };
    let replica = PlatformChange::AwaitReplica(vec!["m2".to_owned()]);
    [rollout(false), rollout(true), replica]
}

#[test]
fn a_wait_outlasts_a_restart_of_the_broker() {
    let hosts = Recording::of(&[], 1).scripted(|_, _| Some(ended(0, &finished_report())));
    let query = format!("m1: {}", fleet_query().join(" "));
    for change in waiting_changes() {
        let fault = (query.clone(), 0, Fault::Fails);
        let run = hosts.replay(Some(fault), step("m1", Action::Platform(change)));
        assert!(run.result.is_ok() && run.did(&query), "{run:#?}");
    }
}

#[test]
fn a_wait_fails_with_the_reason_if_the_broker_stays_down() {
    let hosts = Recording::of(&[], 1).scripted(|call, _| match call.contains("fleet status") {
        true => Some(ended(1, "no broker is listening")),
        false => Some(ended(0, "")),
    });
    for change in waiting_changes() {
        let run = hosts.replay(None, step("m1", Action::Platform(change)));
        let error = run.result.unwrap_err();
        assert!(format!("{error:#}").contains("no broker is listening"));
    }
}
