//! A binary upgrade with a registry: the embedded store changes hands, and systemd follows the main process.

use std::path::Path;

use harness::address::Claim;
use harness::clients::http1::TlsClient;
use harness::clients::load::Load;
use harness::edge::upgradable::Upgradable;
use harness::edge::{Edge, HOST};
use harness::hosts::namespace::Network;
use harness::hosts::real_host::{RealHost, Root};
use harness::servers::backend::{Backend, OK};
use harness::servers::etcd::{Cluster, Place};
use harness::tool::Tool;
use harness::{folder, program, wait};
use serde_json::{Value, json};

use crate::single_router::{call, edge, put};

const UNIT: &str = "gatehouse-router.service";

fn add_route(edge: &Edge, host: &str) {
    let route = json!({"endpoints": [edge.port(9001)]});
    put(edge, &format!("/v1/routes/{host}?tenant=acme"), &route);
}

/// A router whose only route, to [`HOST`], is in its embedded store; and load on that route.
fn serving(edge: &Edge) -> (Upgradable, Backend, Load) {
    let backend = Backend::answering(edge.port(9001), OK).unwrap();
    let router = Upgradable::start(edge).unwrap();
    let zone = json!({"addresses": [format!("{}/32", backend.address().ip())]});
    put(edge, "/v1/zones/acme/*.acme.example.org", &zone);
    add_route(edge, HOST);
    router.first.wait_for_metric("router_routes ", 1).unwrap();
    let tls = TlsClient::new(&edge.ca, &["http/1.1"]);
    let load = Load::start(2, &tls, edge.https[0], &[HOST], None);
    (router, backend, load)
}

#[test]
fn no_write_to_the_embedded_store_is_lost_or_rejected() {
    let edge = edge("upgrade-store");
    let (mut router, _backend, load) = serving(&edge);
    let mut routes = 1;
    std::thread::scope(|scope| {
        let upgrades = scope.spawn(|| (0..5).for_each(|_| router.upgrade().unwrap()));
        while !upgrades.is_finished() {
            add_route(&edge, &format!("r{routes}.acme.example.org"));
            routes += 1;
            // Below the API's rate limit.
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    });
    (router.first.wait_for_metric("router_routes ", routes)).unwrap();
    let expiry = router
        .first
        .metric("router_registry_certificate_expiry_timestamp_seconds ");
    let row = format!("\"expires\":{},\"key\":\"\"", expiry.unwrap());
    let page = router
        .first
        .admin("/status/certificates?q=registry")
        .unwrap();
    assert!(
        page.contains(&row) && page.contains("registry API"),
        "{page}"
    );
    assert_eq!(load.finish().failures, [""; 0]);
}

#[test]
fn a_tenant_that_follows_its_log_misses_no_request() {
    let edge = edge("upgrade-log");
    let (mut router, _backend, load) = serving(&edge);
    assert_eq!(load.finish().failures, [""; 0]);
    let visit = |path: &str| {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
        edge.connect(HOST).unwrap().exchange(request).unwrap();
    };
    let read_until = |path: &str, query: &str| {
        let mut log = Value::Null;
        wait::until_true("the request to be logged", || {
            let page = format!("/v1/access-log/acme{query}");
            log = serde_json::from_str(&call(&edge, "GET", &page, "", 200)).unwrap();
            log.to_string().contains(path)
        })
        .unwrap();
        log
    };
    visit("/seen");
    let position = read_until("/seen", "")["position"].clone();
    for path in ["/first", "/second"] {
        visit(path);
        read_until(path, "");
        router.upgrade().unwrap();
    }
    visit("/third");
    let log = read_until("/third", &format!("?after={position}"));
    let requests = log["requests"].as_array().unwrap();
    let paths = Vec::from_iter(requests.iter().map(|it| &it["path"]));
    assert_eq!(paths, ["/first", "/second", "/third"]);
    assert_eq!(log["skipped"], false);
}

#[test]
fn the_old_process_takes_the_store_back_if_the_new_one_fails_late() {
    let edge = edge("upgrade-rollback");
    let (mut router, _backend, load) = serving(&edge);
    // The new process finds this only after the old one has closed its store.
    std::fs::create_dir(edge.folder().join("damaged")).unwrap();
    folder::write(&edge.folder().join("damaged/registry.redb"), "damaged").unwrap();
    let settings = edge
        .settings()
        .replace("  state: state", "  state: damaged");
    folder::write(&edge.configuration(), settings).unwrap();
    let error = router.upgrade().unwrap_err().to_string();
    assert!(error.contains("damaged/registry.redb"), "{error}");
    add_route(&edge, "after.acme.example.org");
    router.first.wait_for_metric("router_routes ", 2).unwrap();

    edge.write_settings().unwrap();
    router.upgrade().unwrap();
    add_route(&edge, "later.acme.example.org");
    router.first.wait_for_metric("router_routes ", 3).unwrap();
    assert_eq!(load.finish().failures, [""; 0]);
}

#[test]
fn with_etcd_an_upgrade_keeps_the_routes_even_during_an_outage() {
    let mut edge = edge("upgrade-etcd");
    let claim = Claim::new().unwrap();
    let mut etcd = Cluster::start(edge.folder(), &[Place::at(&claim)]).unwrap();
    let [ca, certificate, key] = [etcd.ca(), etcd.certificate(), etcd.key()];
    let endpoints = etcd.endpoints();
    edge.more += &format!(
        "  store: {{etcd: {{endpoints: {endpoints:?}, ca: {ca:?}, certificate: {certificate:?}, key: {key:?}}}}}\n"
    );
    let (mut router, _backend, load) = serving(&edge);
    router.upgrade().unwrap();
    add_route(&edge, "after.acme.example.org");
    let cache = edge.folder().join("state/last-known-routes.jsonl");
    wait::until_true("both routes to be cached", || {
        let text = std::fs::read_to_string(&cache).unwrap_or_default();
        text.lines().filter(|it| it.contains(":9001")).count() == 2
    })
    .unwrap();
    etcd.kill(0);
    router.upgrade().unwrap();
    load.wait_for(50).unwrap();
    assert_eq!(router.first.metric("router_routes ").unwrap(), 2);
    assert_eq!(load.finish().failures, [""; 0]);
}

#[test]
fn systemd_supervises_the_new_process() {
    let root = Root::get().unwrap();
    let mut network = Network::new().unwrap();
    let mut host = RealHost::new(&root, network.host("edge").unwrap()).unwrap();
    let systemd = Path::new(env!("CARGO_MANIFEST_DIR")).join("../router/systemd");
    for (source, path) in [
        (systemd.join(UNIT), &*format!("/etc/systemd/system/{UNIT}")),
        (
            systemd.join("gatehouse.sysusers.conf"),
            "/usr/lib/sysusers.d/gatehouse.conf",
        ),
    ] {
        host.copy_in(&source, path, 0o644).unwrap();
    }
    let router = program::binary("router").unwrap();
    host.copy_in(&router, "/usr/local/bin/router", 0o755)
        .unwrap();
    let watchdog = format!("/etc/systemd/system/{UNIT}.d/watchdog.conf");
    host.write(&watchdog, b"[Service]\nWatchdogSec=20\n", 0o644)
        .unwrap();
    host.boot().unwrap();
    let shell = |line: &str| host.succeed(&["sh", "-ec", line]).unwrap();
    shell(
        "systemd-sysusers; install -d -o gatehouse -g gatehouse /etc/gatehouse; cd /etc/gatehouse
         router init shop.example.org 127.0.0.1:8000
         echo 'timeouts: {drain: 5m}' >>router.yaml; systemctl start gatehouse-router",
    );
    let show = |property: &str| {
        let value = shell(&format!("systemctl show --value -p {property} {UNIT}"));
        value.trim().to_owned()
    };
    let redirects = || {
        let url = format!("http://{}/", host.host().v4);
        let curl = Tool::new("curl").args(["--silent", "--include", "--max-time", "20", &url]);
        let output = curl.namespace(Some(&host.host().namespace)).run().unwrap();
        output.stdout.starts_with("HTTP/1.1 308")
    };
    let first = show("MainPID");

    shell(
        "cd /usr/local/bin; mv router good; printf '#!/bin/sh\\nexit 7\\n' >router; chmod 755 router",
    );
    let failed = host.run(&["good", "upgrade"]).unwrap();
    assert!(failed.stderr.contains("exit status: 7"), "{failed:?}");
    wait::until_true("the status", || {
        show("StatusText").contains("exit status: 7")
    })
    .unwrap();
    assert!(show("MainPID") == first && redirects());

    // An idle connection keeps the first process draining.
    let address = (host.host().v4, 80);
    let namespace = &host.host().namespace;
    let _idle = namespace
        .run(|| std::net::TcpStream::connect(address))
        .unwrap();
    shell("mv /usr/local/bin/good /usr/local/bin/router");
    let mut main = first.clone();
    for _ in 0..2 {
        let output = shell(&format!("router upgrade --pid {main}"));
        main = output.split(' ').nth(2).unwrap().to_owned();
        wait::until_true("the main process to change", || show("MainPID") == main).unwrap();
        assert!(redirects());
    }
    let status = shell(&format!("cat /proc/{main}/status"));
    for line in ["PPid:\t1\n", "NoNewPrivs:\t1\n", "Seccomp:\t2\n"] {
        assert!(status.contains(line), "{line}: {status}");
    }
    let last_report = show("WatchdogTimestampMonotonic");
    wait::until_true("a watchdog report of the new process", || {
        show("WatchdogTimestampMonotonic") != last_report
    })
    .unwrap();
    let state = ["SubState", "NRestarts", "StatusText"].map(show);
    assert_eq!(state, ["running", "0", ""]);

    // systemd notices a crash of the new process while the first one still drains.
    shell(&format!("kill -0 {first}; kill -KILL {main}"));
    wait::until_true("the restart", || show("NRestarts") == "1" && redirects()).unwrap();
    wait::until_true("the start to finish", || show("SubState") == "running").unwrap();
    assert!(shell("router upgrade --if-needed").starts_with("reloaded"));
    shell("router upgrade; systemctl stop gatehouse-router");
    assert_eq!(show("Result"), "success");
    host.shutdown().unwrap();
}
