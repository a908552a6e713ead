//! The router follows a single replica from worker to worker, and that costs no request. Needs root.
//!
//! Each request has a twin for a host name that never repeats, so the router cannot learn its placement.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::checks::Checks;
use harness::clients::http1::{Connection, TlsClient};
use harness::cluster::bundle::Bundle;
use harness::cluster::parts::Release;
use harness::cluster::provisioned::objects::{ingress, web};
use harness::cluster::provisioned::{ClusterPlan, Person, Site, ZONE};
use harness::cluster::wait;
use harness::hosts::namespace::Namespace;
use serde_json::{Value, json};

const WORKERS: [&str; 3] = ["w1", "w2", "w3"];
const INTERVAL: Duration = Duration::from_millis(100);
/// The ingresses notice a new pod at different moments, so twins can differ for about half a second at the end of an outage.
const TWINS_APART: usize = 5;

struct Visitors {
    namespace: Namespace,
    tls: TlsClient,
    router: SocketAddr,
    names: AtomicUsize,
}

fn host(name: &str) -> String {
    format!("{name}-apps-acme-7.{ZONE}")
}

/// Returns the name of the pod that has answered.
fn get(connection: &mut Connection, host: &str, path: &str) -> Result<String> {
    let response = connection.exchange(format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n"))?;
    assert_eq!(response.header("x-forwarded_pod"), None);
    ensure!(response.status == 200, "status {}", response.status);
    Ok(response.text())
}

impl Visitors {
    fn connect(&self) -> Result<Connection> {
        self.namespace
            .run(|| self.tls.connect(self.router, &host("shop")))
    }

    fn new_host(&self) -> String {
        host(&format!("n{}", self.names.fetch_add(1, SeqCst)))
    }

    /// How many requests fail during an action, with placement and without. A slow response delays no later request.
    fn failures_during(&self, action: impl FnOnce()) -> [usize; 2] {
        let (failures, is_over) = ([0; 2].map(AtomicUsize::new), AtomicBool::new(false));
        thread::scope(|scope| {
            scope.spawn(|| {
                // The bound ends the traffic if the action panics.
                for _ in (0..3000).take_while(|_| !is_over.load(SeqCst)) {
                    for (host, failed) in [host("shop"), self.new_host()].into_iter().zip(&failures)
                    {
                        scope.spawn(move || {
                            let result = self.connect().and_then(|mut it| get(&mut it, &host, "/"));
                            failed.fetch_add(usize::from(result.is_err()), SeqCst);
                        });
                    }
                    thread::sleep(INTERVAL);
                }
            });
            action();
            is_over.store(true, SeqCst);
        });
        failures.map(AtomicUsize::into_inner)
    }

    /// Waits until 30 requests in a row go to this worker, according to the router's log.
    fn wait_until_sent_to(&self, site: &Site, worker: &str) {
        let mut connection = self.connect().unwrap();
        wait::until_true(&format!("requests to go only to {worker}"), || {
            let path = format!("/?{}", self.names.fetch_add(1, SeqCst));
            if !(0..30).all(|_| get(&mut connection, &host("shop"), &path).is_ok()) {
                return false;
            }
            let logged = wait::until_ok("the access log", || {
                let log = site.fleet.routers[0].router.as_ref().unwrap().log();
                let lines = log.lines().rev().filter(|it| it.contains(&path));
                let lines = lines.filter_map(|it| serde_json::from_str::<Value>(it).ok());
                let endpoints = lines.filter(|it| it["path"] == path.as_str());
                let endpoints = endpoints
                    .map(|it| Ok(it["endpoint"].as_str().unwrap().parse::<SocketAddr>()?.ip()));
                let endpoints: Vec<IpAddr> = endpoints.collect::<Result<_>>()?;
                ensure!(
                    endpoints.len() == 30,
                    "it has {} of the requests",
                    endpoints.len()
                );
                Ok(BTreeSet::from_iter(endpoints))
            });
            logged.unwrap() == [site.host(worker).host().v4].into()
        })
        .unwrap();
    }

    /// The requests that each pod gets of 6,000, from six connections at once.
    fn requests_by_pod(&self, host: impl Fn() -> String + Sync) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        thread::scope(|scope| {
            let clients = [(); 6].map(|()| {
                scope.spawn(|| {
                    let mut connection = self.connect().unwrap();
                    Vec::from_iter((0..1000).map(|_| get(&mut connection, &host(), "/").unwrap()))
                })
            });
            for pod in clients.into_iter().flat_map(|it| it.join().unwrap()) {
                *counts.entry(pod).or_default() += 1;
            }
        });
        counts
    }
}

fn kubectl(person: &Person, line: &str) -> String {
    person.kubectl(&Vec::from_iter(line.split(' '))).unwrap()
}

/// Rolls the shop out to these workers.
fn run_on(person: &Person, workers: &[&str]) {
    let nodes = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": workers});
    let required = json!({"nodeSelectorTerms": [{"matchExpressions": [nodes]}]});
    let affinity =
        json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}});
    let patch = json!({"spec": {"template": {"spec": {"affinity": affinity}}}});
    kubectl(person, &format!("patch deploy/shop -p {patch}"));
    person.wait_for_rollout(&["deploy/shop"]).unwrap();
}

fn wait_for_pods(person: &Person, count: usize) {
    wait::until_true("the old pods to end", || {
        kubectl(person, "get pods -l app=shop -o name")
            .lines()
            .count()
            == count
    })
    .unwrap();
}

#[test]
fn requests_follow_a_single_replica_and_three_replicas_keep_even_shares() {
    let bundle = Bundle::current().unwrap();
    let mut site = Site::start("placement", &["m1", "w1", "w2", "w3"], bundle.folder()).unwrap();
    let plan = ClusterPlan {
        // The real controller's default. It prefers the pods that respond sooner.
        more: "ingress_config: {f5: {lb-method: random two least_conn}}\n".to_owned(),
        ..ClusterPlan::new(1, WORKERS.len())
    };
    site.write_cluster(&plan).unwrap();
    site.apply().unwrap();
    site.load_shop(&WORKERS).unwrap();
    let person = site.person("acme-7", Release::Newer).unwrap();
    let mut rules: Value = serde_json::from_str(&ingress(&host("shop"), "shop")).unwrap();
    let any_host = json!({"http": rules["spec"]["rules"][0]["http"]});
    rules["spec"]["rules"]
        .as_array_mut()
        .unwrap()
        .push(any_host);
    for object in [web("shop", 1), rules.to_string()] {
        person.kubectl_with(&["apply", "-f", "-"], &object).unwrap();
    }
    run_on(&person, &["w1"]);
    let visitors = Visitors {
        namespace: site.fleet.client.namespace.clone(),
        tls: TlsClient::new(&site.fleet.ca, &["http/1.1"]),
        router: site.fleet.routers[0].https(),
        names: AtomicUsize::new(0),
    };
    let wait_for_service = || {
        let serves = |_| {
            visitors
                .connect()
                .and_then(|mut it| get(&mut it, &visitors.new_host(), "/"))
                .is_ok()
        };
        wait::until_true("every ingress to serve the shop", || (0..20).all(serves)).unwrap();
    };
    wait_for_pods(&person, 1);
    wait_for_service();
    visitors.wait_until_sent_to(&site, "w1");
    let mut checks = Checks::default();

    checks.run(|| {
        let [placed, balanced] = visitors.failures_during(|| {
            run_on(&person, &["w2"]);
            wait_for_pods(&person, 1);
            kubectl(&person, "rollout restart deploy/shop");
            person.wait_for_rollout(&["deploy/shop"]).unwrap();
            wait_for_pods(&person, 1);
        });
        eprintln!(
            "a move and a rollout: {placed} requests failed with placement, {balanced} without"
        );
        assert!(placed <= balanced);
        visitors.wait_until_sent_to(&site, "w2");
    });
    checks.run(|| {
        kubectl(&person, "scale deploy/shop --replicas=3");
        for workers in [&WORKERS[..], &WORKERS[..2]] {
            run_on(&person, workers);
            wait_for_pods(&person, 3);
            wait_for_service();
            let counts = visitors.requests_by_pod(|| host("shop"));
            let balanced = visitors.requests_by_pod(|| visitors.new_host());
            eprintln!(
                "three replicas on {workers:?}: {counts:?} with placement, {balanced:?} without"
            );
            assert_eq!(counts.len(), 3);
            assert!(counts.values().all(|it| (1800..=2220).contains(it)));
        }
    });

    kubectl(&person, "scale deploy/shop --replicas=1");
    run_on(&person, &["w3"]);
    wait_for_pods(&person, 1);
    visitors.wait_until_sent_to(&site, "w3");
    let [placed, balanced] = visitors.failures_during(|| {
        site.host_mut("w3").kill().unwrap();
        run_on(&person, &["w1"]);
        // Kubernetes takes longer to find that the node is gone.
        kubectl(
            &person,
            "delete pods --field-selector spec.nodeName=w3 -l app=shop --force",
        );
        wait_for_service();
    });
    eprintln!(
        "the loss of its worker: {placed} requests failed with placement, {balanced} without"
    );
    assert!(placed <= balanced + TWINS_APART);
    visitors.wait_until_sent_to(&site, "w1");
}
