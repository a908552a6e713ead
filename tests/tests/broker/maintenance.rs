//! What the broker does by itself: repairs, backups, replacements, timeouts and a graceful stop.

use std::sync::Mutex;
use std::sync::mpsc::channel;
use std::time::{SystemTime, UNIX_EPOCH};

use harness::broker::{Action, Broker, Moment, Verb, until};
use harness::wait::PATIENCE;
use nix::sys::signal::Signal;
use serde_json::json;

pub(crate) fn watchful() -> Broker {
    Broker::start(json!({"maintenance": {"check_every": "50ms", "replace_after": "100ms"}}))
}

/// Waits until the broker has had the chance to act on the cluster's state.
pub(crate) fn several_checks(broker: &Broker, name: &str) {
    let before = broker.world.state().count(Verb::Check, name);
    broker
        .world
        .wait("checks", |it| it.count(Verb::Check, name) > before + 6);
}

#[test]
fn only_destructive_drift_waits_for_the_maintenance_window() {
    let broker = watchful();
    let api = broker.client();
    let name = api.create("a", "single");
    let set_window = |window: &str| {
        let body = json!({"parameters": {"maintenance_window": window}});
        api.update("a", body).expect(200);
    };
    let hour = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
        / 3600;
    set_window(&format!("{0}:00-{0}:30", (hour + 12) % 24));
    let drift = |to: &str| broker.world.state().cluster(&name).drift = to.to_owned();
    let repaired = || {
        broker
            .world
            .wait("a repair", |it| it.cluster(&name).drift == "none")
    };
    drift("harmless");
    repaired();
    several_checks(&broker, &name);
    drift("destructive");
    several_checks(&broker, &name);
    assert_eq!(broker.world.state().cluster(&name).drift, "destructive");
    set_window("00:00-24:00");
    repaired();
}

#[test]
fn each_cluster_is_patched_on_its_own_schedule_whatever_happens_to_the_others() {
    let broker = watchful();
    let order = |tenant: &str, window: Option<&str>| {
        let api = broker.client().as_tenant(tenant);
        let parameters = window.map_or(json!({}), |it| json!({"maintenance_window": it}));
        let name = api.provision(tenant, "single", parameters).cluster();
        api.succeeds(tenant);
        name
    };
    let [stuck, failing, patched] =
        ["stuck", "failing", "patched"].map(|it| order(it, Some("00:00-24:00")));
    let (declined, new) = (order("declined", Some("never")), order("new", None));
    let need_reboot = |name: &String| broker.world.state().need_reboot.insert(name.clone());
    let hanging = broker.world.block(Verb::Maintain, &stuck);
    let _fault = broker.world.fail(Verb::Maintain, &failing, "step");
    need_reboot(&stuck);
    hanging.wait_for_hit();
    need_reboot(&failing);
    let status = until("the failure", || {
        Some(broker.fleet(&format!("status {failing}"))).filter(|it| !it.0)
    });
    for expected in [
        "healthy, needs attention",
        "its security updates have failed",
    ] {
        assert!(status.1.contains(expected), "{}", status.1);
    }
    for name in [&declined, &new, &patched] {
        need_reboot(name);
    }
    broker
        .world
        .wait("the updates", |it| !it.need_reboot.contains(&patched));
    for name in [&declined, &new, &patched] {
        several_checks(&broker, name);
    }
    let counts = [&failing, &patched, &declined, &new]
        .map(|it| broker.world.state().count(Verb::Maintain, it));
    assert_eq!(counts, [1, 1, 0, 0]);

    let announced = |id: &str| {
        broker.client().fetch(id).body["metadata"]["attributes"]["security_updates"].take()
    };
    assert!(announced("new").as_str().unwrap().ends_with(":00 UTC"));
    assert!(announced("declined").is_null());
    let status = broker.fleet(&format!("status {new}")).1;
    assert!(status.contains("maintain in "), "{status}");
}

#[test]
fn old_backups_are_deleted_only_after_a_new_one_has_succeeded() {
    let broker = Broker::start(json!({"backups": {"every": "30ms", "keep": 2}}));
    let name = broker.client().create("a", "single");
    broker
        .world
        .wait("backups", |it| it.count(Verb::Backup, &name) > 4);
    let failing = broker.world.hook(|step| match (step.verb, step.moment) {
        (Verb::Backup, Moment::During) => Action::Fail("step"),
        _ => Action::Proceed,
    });
    until("failures", || (failing.hits() > 2).then_some(()));
    let blocked = broker.world.block(Verb::Backup, "");
    blocked.wait_for_hit();
    let files = broker.world.backups_of(&name);
    assert_eq!(files.len(), 2, "{files:?}");
    for file in files {
        assert!(std::fs::read_to_string(file).unwrap().contains("objects"));
    }
}

#[test]
fn a_stopped_machine_is_started_unless_its_cluster_is_paused() {
    let broker = watchful();
    broker.world.state().creates_machines = true;
    let name = broker.client().create("a", "single");
    let listings = broker.world.state().count(Verb::List, &name);
    several_checks(&broker, &name);
    assert_eq!(broker.world.state().count(Verb::List, &name), listings);

    assert!(broker.fleet(&format!("pause {name}")).0);
    {
        let mut state = broker.world.state();
        let (key, host) = state.hosts.iter_mut().next().unwrap();
        host.is_down = true;
        state.stopped = [key.clone()].into();
    }
    several_checks(&broker, &name);
    assert_eq!(broker.world.state().count(Verb::Start, &name), 0);
    assert!(broker.fleet(&format!("resume {name}")).0);
    broker.world.wait("the start", |it| it.stopped.is_empty());
    several_checks(&broker, &name);
    let calls = [Verb::Start, Verb::Acquire].map(|verb| broker.world.state().count(verb, &name));
    assert_eq!(calls, [1, 1]);
    broker.client().deprovision("a").expect(202);
    broker.client().wait("a");
    broker.world.wait("the release", |it| it.hosts.is_empty());
}

#[test]
fn dead_workers_are_replaced_unless_most_are_down() {
    let broker = watchful();
    let api = broker.client();
    let name = api
        .provision("a", "clustered", json!({"workers": 4}))
        .cluster();
    api.succeeds("a");
    let mut state = broker.world.state();
    for worker in ["worker-2", "worker-3", "worker-4"] {
        state.host(&name, worker).is_down = true;
    }
    drop(state);
    several_checks(&broker, &name);
    assert_eq!(broker.world.state().count(Verb::Acquire, &name), 5);
    broker.world.state().host(&name, "worker-4").is_down = false;
    broker.world.wait("two replacements", |it| {
        it.has_exactly(&name, 5) && it.hosts.values().all(|it| !it.is_down)
    });
    assert_eq!(broker.world.state().count(Verb::Acquire, &name), 7);
}

#[test]
fn a_worker_that_recovers_before_a_host_is_free_stays() {
    let broker = watchful();
    let name = broker.client().create("a", "clustered");
    broker.world.state().capacity = Some(3);
    broker.world.state().host(&name, "worker-2").is_down = true;
    broker
        .world
        .wait("an attempt", |it| it.count(Verb::Acquire, &name) > 3);
    broker.world.state().host(&name, "worker-2").is_down = false;
    several_checks(&broker, &name);
    broker.world.state().capacity = None;
    several_checks(&broker, &name);
    let nodes = ["master-1", "worker-2", "worker-3"];
    assert_eq!(broker.world.state().hosts_of(&name), nodes);
}

#[test]
fn scaling_in_abandons_a_worker_that_is_down() {
    let broker = Broker::start(json!({"maintenance": {"check_every": "50ms"}}));
    let api = broker.client();
    let name = api.create("a", "clustered");
    broker.world.state().host(&name, "worker-2").is_down = true;
    several_checks(&broker, &name);
    api.update("a", json!({"parameters": {"workers": 1}}))
        .expect(202);
    api.succeeds("a");
    assert!(broker.world.state().abandoned.contains("worker-2"));
    assert_eq!(
        broker.world.state().hosts_of(&name),
        ["master-1", "worker-3"]
    );
}

#[test]
fn a_retry_after_a_held_lock_still_drains_the_leaving_worker() {
    let broker = Broker::start(json!({"operations": {"attempts": 100}}));
    let api = broker.client();
    api.create("a", "clustered");
    let locked = broker.world.fail(Verb::Apply, "", "locked");
    api.update("a", json!({"parameters": {"workers": 1}}))
        .expect(202);
    locked.wait_for_hit();
    drop(locked);
    api.succeeds("a");
    assert!(broker.world.state().abandoned.is_empty());
}

#[test]
fn a_tenant_with_stuck_clusters_delays_no_other() {
    let broker = Broker::start(json!({"operations": {"orders": 2, "checks": 2}}));
    let stuck = broker.client().as_tenant("stuck");
    let checks = broker.world.block(Verb::Check, "");
    let names = ["a", "b", "c", "d"].map(|id| stuck.create(id, "single"));
    let hook = broker
        .world
        .hook(move |step| match names.contains(&step.cluster) {
            true => Action::Wait,
            false => Action::Proceed,
        });
    drop(checks);
    for id in ["a", "b"] {
        stuck.deprovision(id).expect(202);
    }
    broker
        .world
        .wait("a delete", |it| it.count(Verb::Backup, "") > 0);
    let name = broker.client().create("e", "single");
    broker
        .world
        .wait("a check", |it| it.count(Verb::Check, &name) > 0);
    assert_eq!(broker.world.state().count(Verb::Backup, ""), 1);
    drop(hook);
    for id in ["a", "b"] {
        stuck.succeeds(id);
    }
}

#[test]
fn an_attempt_that_exceeds_the_timeout_is_cancelled() {
    let broker = Broker::start(json!({"operations": {"timeout": "300ms", "attempts": 2}}));
    let (api, _blocked) = (broker.client(), broker.world.block(Verb::Apply, ""));
    api.provision("a", "single", json!({})).expect(202);
    let description = "Creating the cluster failed: the operation timed out; the cause is on the platform's side: try again later, or contact the operator";
    assert_eq!(api.wait("a")["description"], description);
    broker.world.wait("the release", |it| it.hosts.is_empty());
}

#[test]
fn a_stop_waits_for_the_running_step_and_costs_no_attempt() {
    let broker = Broker::start(json!({"operations": {"attempts": 1}}));
    let ((entered, has_entered), (finish, may_finish)) = (channel(), channel::<()>());
    let may_finish = Mutex::new(may_finish);
    let hook = broker.world.hook(move |step| {
        if step.moment == Moment::During && entered.send(()).is_ok() {
            let _ = may_finish.lock().unwrap().recv();
        }
        Action::Proceed
    });
    let api = broker.client();
    api.provision("a", "clustered", json!({})).expect(202);
    has_entered.recv().unwrap();
    broker.process(|it| it.signal(Signal::SIGTERM));
    until("the signal", || broker.log().find("stopping"));
    assert_eq!(api.fetch("a/last_operation").body["state"], "in progress");
    drop((finish, hook));
    assert!(broker.process(|it| it.wait(PATIENCE)).unwrap().success());
    assert_eq!(broker.world.state().count(Verb::Apply, ""), 1);
    broker.run();
    api.succeeds("a");
}
