//! A host reboots only once it is patched and drained, and while etcd can spare it.

use agent::facts::Facts;
use agent::protocol::Answer;

use super::replay::{Recording, ended};
use super::step;
use crate::model::plan::Action;
use crate::model::plan::action::Maintenance;
use crate::model::render::etcd;
use crate::platform;

const REBOOT: &str = "--no-block reboot";

#[test]
fn no_fault_reboots_an_unpatched_or_serving_host_or_costs_the_quorum() {
    let mut hosts = Recording::of(&["etcd-leave"], 2).scripted(|call, count| {
        if call.ends_with("Facts") {
            let mut facts = Facts::default();
            facts.machine.needs_reboot = count("systemd-run") > 0;
            facts.machine.boot = count(REBOOT).to_string();
            return Some(Answer::Facts(facts.into()));
        }
        let is_recorded = call.starts_with("m1") && call.contains("Etcd(Members)");
        (!is_recorded).then(|| ended(0, ""))
    });
    hosts.spec.maintenance.command = vec!["patch".to_owned()];
    let action = Action::Maintain(Maintenance {
        always_reboots: false,
        units: vec![etcd::UNIT, platform::model::ROUTER_UNIT],
    });
    let other_member = "https://192.0.2.2:2379";
    for run in hosts.with_each_fault(step("m1", action)) {
        run.assert_order(&[
            "is-active",
            "systemd-run",
            other_member,
            "systemctl stop",
            REBOOT,
        ]);
        assert!(
            run.result.is_err()
                || run.count(other_member) == 2 && run.count("Start gatehouse-router") == 2,
            "{run:#?}"
        );
    }
}
