//! Brokers that share a real etcd, and the format of their records.

use std::sync::Arc;

use harness::address::Claim;
use harness::broker::{Action, Broker, Moment, Verb, World, until};
use harness::folder::Folder;
use harness::servers::etcd::{Cluster, Place};
use serde_json::{Map, Value, json};

use crate::store::{fails, succeeds};

const PREFIX: &str = "/gatehouse-broker/";

pub(crate) struct Site {
    pub(crate) etcd: Cluster,
    pub(crate) world: Arc<World>,
    _place: (Claim, Folder),
}

impl Site {
    pub(crate) fn new() -> Self {
        let (claim, folder) = (Claim::new().unwrap(), Folder::new("etcd").unwrap());
        Self {
            etcd: Cluster::start(folder.path(), &[Place::at(&claim)]).unwrap(),
            world: World::new(),
            _place: (claim, folder),
        }
    }

    pub(crate) fn broker(&self) -> Broker {
        Broker::start_in(Arc::clone(&self.world), self.settings())
    }

    pub(crate) fn settings(&self) -> Value {
        let etcd = json!({
            "endpoints": self.etcd.endpoints(),
            "ca": self.etcd.ca(),
            "certificate": self.etcd.certificate(),
            "key": self.etcd.key(),
        });
        json!({"store": {"etcd": etcd}})
    }

    fn get(&self, key: &str) -> Value {
        let arguments = ["get", "--print-value-only", &format!("{PREFIX}{key}")];
        serde_json::from_str(&self.etcd.etcdctl(&arguments).unwrap()).unwrap_or_default()
    }

    fn put(&self, key: &str, value: &Value) {
        let arguments = ["put", &format!("{PREFIX}{key}"), &value.to_string()];
        self.etcd.etcdctl(&arguments).unwrap();
    }
}

#[test]
fn a_broker_that_missed_a_rotation_stops_and_starts_only_with_the_new_secrets() {
    let site = Site::new();
    let broker = site.broker();
    let name = broker.client().create("a", "single");
    until("the last known clusters", || {
        ::broker::state::last_known::target(&broker.directory().join("state"), "a").ok()
    });
    site.put(config::platform::secrets_serial::KEY, &json!(7));
    let order = json!({"service_id": "gatehouse-kubernetes", "plan_id": "single"});
    let path = "/v2/service_instances/a/service_bindings/late?accepts_incomplete=true";
    let response = broker.client().exchange("PUT", path, &order.to_string());
    assert!(response.is_err() || site.get(&format!("binding/{name}/late")).is_null());
    until("the broker to stop", || broker.process(|it| it.ended()));
    broker.refuses_to_start("secrets were rotated without this broker");

    broker.configure(json!({"secrets_serial": 7}));
    broker.run();
    broker.client().create_binding("a", "late");
}

#[test]
fn two_brokers_share_the_work_and_one_takes_over_from_the_other() {
    let site = Site::new();
    let first = site.broker();
    let held = site.world.hook(|step| match (&*step.node, step.moment) {
        ("worker-3", Moment::During) => Action::Wait,
        _ => Action::Proceed,
    });
    let name = first
        .client()
        .provision("a", "clustered", json!({}))
        .cluster();
    held.wait_for_hit();

    // The world reports a violation if both ever work on one cluster.
    let second = site.broker();
    let apis = [first.client(), second.client()];
    let ids = ["b", "c", "d", "e"];
    for id in ids {
        let [one, other] = [0, 1].map(|it| apis[it].provision(id, "single", json!({})).cluster());
        assert_eq!(one, other);
    }
    ids.iter().for_each(|id| apis[1].succeeds(id));
    apis[0].provision("f", "single", json!({})).expect(422);
    apis[0].create_binding("b", "x");
    apis[1].succeeds("b/service_bindings/x");
    let [one, other] = [0, 1].map(|it| apis[it].fetch("b/service_bindings/x").expect(200));
    assert_eq!(one, other);
    assert_eq!(site.world.state().count(Verb::Apply, ""), 5);

    first.kill();
    drop(held);
    apis[1].succeeds("a");
    let state = site.world.state();
    assert!(state.has_exactly(&name, 3));
    assert_eq!(state.count(Verb::Acquire, &name), 3);
}

#[test]
fn a_record_of_a_newer_format_is_left_alone() {
    let site = Site::new();
    let broker = site.broker();
    let api = broker.client();
    let name = api.create("a", "single");
    let key = format!("cluster/{name}");
    let mut record = until("its first check", || {
        Some(site.get(&key)).filter(|it| it["record"]["health"].is_object())
    });
    record["format"] = json!(99);
    record["record"]["check_at"] = json!(0);
    site.put(&key, &record);
    until("the error", || broker.log().find("has format 99"));
    api.deprovision("a").expect(503);
    api.provision("a", "single", json!({})).expect(503);
    broker.restart();
    api.create("b", "single");
    assert_eq!(site.get(&key), record);
    assert_eq!(site.world.state().count(Verb::Check, &name), 1);
}

/// Never regenerate the file: it stands for the stores of brokers in production.
#[test]
fn records_of_format_1_are_read() {
    let site = Site::new();
    let records: Map<String, Value> = serde_json::from_str(include_str!("format-1.json")).unwrap();
    records.iter().for_each(|(key, value)| site.put(key, value));
    std::fs::create_dir_all(site.world.backups().join("ketxrdg1qf")).unwrap();
    let _no_hosts = site.world.hook(|_| Action::Wait);
    let broker = site.broker();
    let api = broker.client();
    assert_eq!(api.fetch("running").expect(200)["plan_id"], "clustered");
    api.succeeds("running/service_bindings/x");
    assert_eq!(api.wait("failed")["state"], "failed");
    api.deprovision("deleted").expect(410);
    let is_updating = |it: &&Value| it["record"]["operation"]["state"] == "in progress";
    let updating = records.values().find(is_updating).unwrap();
    let name = updating["record"]["name"].as_str().unwrap();
    site.world
        .wait("the update resumes", |it| it.count(Verb::Check, name) > 0);
    assert_eq!(
        site.get(&format!("claim/cluster/{name}"))["record"],
        "order"
    );
    assert!(!broker.log().contains("ignoring a record"));
}

#[test]
fn the_embedded_store_moves_to_etcd() {
    let site = Site::new();
    let broker = Broker::start_in(Arc::clone(&site.world), json!({}));
    let api = broker.client();
    api.create("a", "single");
    api.create_binding("a", "x");
    let binding = api.fetch("a/service_bindings/x").expect(200);
    broker.stop();
    succeeds(&broker, "store backup copy", "Clusters: 1");
    broker.configure(site.settings());
    broker.refuses_to_start("the store is empty");

    // What an interrupted restore of another backup leaves.
    site.put("restoring", &json!(""));
    site.put("cluster/other", &json!({}));
    broker.refuses_to_start("was interrupted");
    fails(&broker, "store accept --yes", "was interrupted");
    succeeds(&broker, "store restore copy", "Clusters: 1");
    assert_eq!(site.get("cluster/other"), Value::Null);
    broker.run();
    assert_eq!(api.fetch("a/service_bindings/x").expect(200), binding);

    broker.stop();
    broker.configure(json!({"store": "embedded"}));
    broker.refuses_to_start("the store is older");
}

#[test]
fn brokers_stop_when_etcd_is_restored_under_them() {
    let mut site = Site::new();
    let brokers = [site.broker(), site.broker()];
    let (api, snapshot) = (brokers[0].client(), brokers[0].directory().join("snapshot"));
    api.create("a", "single");
    site.etcd.save(&snapshot).unwrap();
    api.create("b", "single");
    site.etcd.replace(Some(&snapshot)).unwrap();
    let delete = "/v2/service_instances/b?accepts_incomplete=true&service_id=a&plan_id=a";
    for broker in &brokers {
        let status = until("the broker's exit", || {
            if let Ok(response) = broker.client().exchange("DELETE", delete, "") {
                assert_eq!(response.status, 503);
            }
            broker.process(|it| it.ended())
        });
        assert!(!status.success() && broker.log().contains("the store is older"));
    }
    assert_eq!(site.world.state().hosts.len(), 2);
}

#[test]
fn a_token_that_looks_expired_is_still_revoked() {
    let site = Site::new();
    let broker = site.broker();
    let api = broker.client();
    let name = api.create("a", "single");
    api.create_binding("a", "x");
    let key = format!("binding/{name}/x");
    let mut record = site.get(&key);
    record["record"]["expires"] = json!(1);
    site.put(&key, &record);
    api.deprovision("a/service_bindings/x");
    site.world.wait("the token is revoked", |it| {
        it.cluster(&name).credentials.is_empty()
    });
}
