//! What a tenant learns about its operations, and how it stops one.

use harness::broker::{Broker, Machine, Verb, until};
use serde_json::{Value, json};

fn start(attempts: u32) -> (Broker, Machine) {
    let broker = Broker::start(
        json!({"maintenance": {"check_every": "100ms"}, "operations": {"attempts": attempts}}),
    );
    let machine = Machine::logged_in(&broker);
    machine.ok("gatehouse create shop --plan clustered --workers 1");
    (broker, machine)
}

#[test]
fn the_history_says_who_asked_for_what() {
    let (broker, machine) = start(1);
    machine.ok("gatehouse scale shop --workers 2 --size medium; gatehouse domain add shop www.shop.example");
    machine.ok("gatehouse update shop --set apps_allow=203.0.113.0/24,198.51.100.7 --set apps_rate_limit=50");
    // The first changes no host, and the second nothing at all.
    machine.ok("gatehouse update shop --set max_data_loss=2h; gatehouse update shop --set max_data_loss=2h");
    machine.fails("gatehouse volume backup shop --name before", "no volumes");
    broker.offer(&["1.32.0", "1.33.0"]);
    machine.fails(
        "echo no | script -qec 'gatehouse upgrade shop' /dev/null",
        "nothing was changed",
    );
    machine.ok("gatehouse upgrade shop");
    let history = machine.json("gatehouse history shop");
    let entries = history.as_array().unwrap();
    assert_eq!(
        Vec::from_iter(entries.iter().map(|it| it["request"].as_str().unwrap())),
        [
            "Upgrade to Kubernetes 1.33.0",
            "Back up the volumes as before",
            "Set max_data_loss to 2h",
            "Add 198.51.100.7, 203.0.113.0/24 to apps_allow; set apps_rate_limit to 50",
            "Add www.shop.example to domains",
            "Scale from 1 to 2 workers; resize from small to medium",
            "Create the cluster",
        ]
    );
    assert!(entries.iter().all(|it| it["requested_by"] == "acme"));
    assert_eq!(entries[1]["failure"]["tenant_can_fix"], true);
}

#[test]
fn a_failing_update_says_so_throughout_and_can_be_cancelled() {
    let (broker, machine) = start(20);
    let failing = broker.world.fail(Verb::Apply, "", "step");
    machine.ok("gatehouse update shop --set pod_security=baseline --no-wait");
    failing.wait_for_hit();
    let checks = broker.world.state().count(Verb::Check, "");
    broker.world.wait("a check between the attempts", |it| {
        it.count(Verb::Check, "") > checks
    });
    let hanging = broker.world.block(Verb::Apply, "");
    drop(failing);
    hanging.wait_for_hit();
    let operation = machine.json("gatehouse show shop")["operation"].take();
    assert!(
        operation["description"]
            .as_str()
            .unwrap()
            .contains("failed: a step failed"),
        "{operation}"
    );
    assert_eq!(
        [
            &operation["failure"]["tenant_can_fix"],
            &operation["cancellable"]
        ],
        [false, true]
    );

    let cancelled = machine.json("gatehouse cancel shop");
    assert_eq!(
        cancelled["operation"]["description"],
        "Updating the cluster was cancelled by acme"
    );
    assert_eq!(cancelled["parameters"]["pod_security"], Value::Null);
    drop(hanging);
    assert_eq!(
        machine.json("gatehouse scale shop --workers 2")["workers"],
        2
    );
    machine.fails("gatehouse cancel shop", "no operation in progress");
}

#[test]
fn a_cancelled_scale_up_returns_its_host_also_across_a_restart() {
    let (broker, machine) = start(3);
    let id = machine.json("gatehouse show shop")["id"].take();
    let hanging = broker.world.block(Verb::Apply, "");
    machine.ok("gatehouse scale shop --workers 3 --no-wait");
    hanging.wait_for_hit();
    machine.ok("gatehouse cancel shop --no-wait");
    broker.restart();
    until("the cancellation", || {
        (machine.json("gatehouse show shop")["operation"]["state"] == "failed").then_some(())
    });
    drop(hanging);
    broker.world.wait("the earlier shape", |it| {
        it.has_exactly(id.as_str().unwrap(), 2)
    });
}

#[test]
fn a_parameter_that_the_release_cannot_fulfil_is_refused_at_once() {
    let broker = Broker::start(json!({}));
    let old = ("1.32.0", "without-gateway");
    broker.offer_releases(&[old]);
    let machine = Machine::logged_in(&broker);
    machine.fails(
        "gatehouse create shop --set gateway=true",
        "ask the operator for a release with Traefik",
    );
    let schema = machine.json("gatehouse plans single");
    assert_eq!(
        schema["create_schema"]["properties"]["gateway"]["not"],
        json!({"enum": [true]})
    );
    machine.ok("gatehouse create shop --set gateway=false");
    broker.offer_releases(&[old, ("1.33.0", "")]);
    machine.fails(
        "gatehouse update shop --set gateway=true",
        "upgrade the cluster first",
    );
    machine.ok("gatehouse upgrade shop; gatehouse update shop --set gateway=true");
}
