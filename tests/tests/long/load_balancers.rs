//! LoadBalancer Services of two ordered clusters, on a platform's TCP ports. Needs root.

use std::thread;

use harness::ca::{Ca, KeyKind};
use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::database::Database;
use harness::cluster::provisioned::platform::{CLUSTERED, Platform, SINGLE};
use harness::cluster::provisioned::{Person, ZONE};
use harness::cluster::wait;
use harness::hosts::namespace::Host;
use harness::servers::postgres;
use harness::tool::Tool;
use serde_json::json;

const PAGE: &str = include_str!("../../../docs/tenant/load-balancers.md");
const POOL: [&str; 4] = ["host-1", "host-2", "host-3", "host-4"];

struct Scene {
    platform: Platform,
    office: Host,
    cluster: String,
    acme: Person,
    globex: Person,
    port: u16,
}

#[test]
fn kubectl_expose_publishes_a_database_on_a_port_that_only_its_tenant_has() {
    let bundle = Bundle::current().unwrap();
    let router = json!({"tcp": {"pool": "20000-20009", "ports_per_tenant": 2}, "postgres": {"addresses": ["0.0.0.0:5432"]}});
    let mut platform =
        Platform::start("balancers", &["edge-1"], &POOL, bundle.folder(), router).unwrap();
    let office = platform.site.fleet.network.host("office").unwrap();
    let [(cluster, acme), (_, globex)] = thread::scope(|scope| {
        let (platform, office) = (&platform, &office);
        let orders = [("acme", CLUSTERED), ("globex", SINGLE)]
            .map(|(account, plan)| scope.spawn(move || platform.order(account, plan, office)));
        orders.map(|it| it.join().unwrap().unwrap())
    });
    let has_kubelet = |host: &&str| {
        platform
            .site
            .host(host)
            .succeed(&["systemctl", "is-active", "kubelet"])
            .is_ok()
    };
    platform
        .site
        .load_postgres(&Vec::from_iter(POOL.into_iter().filter(has_kubelet)))
        .unwrap();
    Database::install(acme.clone()).unwrap().listen().unwrap();
    for command in PAGE.lines().filter_map(|it| it.strip_prefix("kubectl ")) {
        kubectl(&acme, command);
    }
    let port = acme.public_port("db").unwrap();
    let scene = Scene {
        platform,
        office,
        cluster,
        acme,
        globex,
        port,
    };
    scene.wait_for_database("", port);
    wait_for_event(
        &scene.acme,
        "db",
        &format!("tcp-apps-{}.{ZONE}:{port}", scene.cluster),
    );

    let mut checks = Checks::default();
    checks.run(|| another_tenant_gets_another_port(&scene));
    checks.run(|| source_ranges_apply(&scene));
    checks.run(|| a_network_policy_applies(&scene));
    checks.run(|| a_worker_may_stop_relaying(&scene));
    checks.run(|| the_database_is_published_by_name(&scene));
    checks.run(|| the_port_follows_the_workers(&scene));
    let scene = the_service_follows_the_pool(scene);
    let port = scene.port;
    kubectl(&scene.acme, "delete service db");
    wait::until_true("a closed port", || !scene.reaches_database("", port)).unwrap();
    scene.platform.run_on_cluster("acme", &["verify"]).unwrap();
}

impl Scene {
    fn reaches_database(&self, host: &str, port: u16) -> bool {
        let router = self.platform.router_address();
        let target = format!(
            "host='{host}' hostaddr={router} port={port} user=postgres password=secret connect_timeout=10"
        );
        let psql = Tool::new(&postgres::program("psql").unwrap()).args([
            &target,
            "-XAtc",
            "select count(*) from orders",
        ]);
        psql.namespace(Some(&self.office.namespace))
            .run()
            .unwrap()
            .stdout
            == "0\n"
    }

    fn wait_for_database(&self, host: &str, port: u16) {
        wait::until_true("psql to connect", || self.reaches_database(host, port)).unwrap();
    }

    fn workers(&self) -> Vec<&'static str> {
        let addresses = kubectl(&self.acme, "get nodes -o=jsonpath={..addresses[0].address}");
        let is_worker = |host: &&str| {
            addresses
                .split(' ')
                .any(|it| it == self.platform.site.host(host).host().v4.to_string())
        };
        POOL.into_iter().filter(is_worker).collect()
    }
}

fn kubectl(person: &Person, line: &str) -> String {
    crate::kubectl(person, line).unwrap()
}

fn wait_for_event(person: &Person, service: &str, text: &str) {
    wait::until_ok(text, || {
        let events = kubectl(person, &format!("events --for=service/{service}"));
        anyhow::ensure!(events.contains(text), "{events}");
        Ok(())
    })
    .unwrap();
}

fn another_tenant_gets_another_port(scene: &Scene) {
    let Scene { globex, port, .. } = scene;
    let ports = json!([{"name": "a", "port": 1}, {"name": "b", "port": 2}, {"name": "c", "port": 3}, {"name": "d", "port": 4, "protocol": "UDP"}]);
    let metadata =
        json!({"name": "greedy", "annotations": {"gatehouse/public-ports": format!("1={port}")}});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"type": "LoadBalancer", "ports": ports}});
    globex
        .kubectl_with(&["apply", "-f", "-"], &service.to_string())
        .unwrap();
    assert_ne!(globex.public_port("greedy").unwrap(), *port);
    for text in [
        "belongs to another tenant",
        "already has its 2 public ports",
        "4/UDP is not published",
    ] {
        wait_for_event(globex, "greedy", text);
    }
    assert!(scene.reaches_database("", *port));
}

fn source_ranges_apply(scene: &Scene) {
    for (range, is_open) in [
        ("192.0.2.0/24".to_owned(), false),
        (format!("{}/32", scene.office.v4), true),
    ] {
        let patch = json!({"spec": {"loadBalancerSourceRanges": [range]}});
        kubectl(&scene.acme, &format!("patch service db -p={patch}"));
        wait::until_true(&range, || scene.reaches_database("", scene.port) == is_open).unwrap();
    }
}

fn a_network_policy_applies(scene: &Scene) {
    for (rules, is_open) in [
        (json!([]), false),
        (json!([{"ports": [{"port": 5432}]}]), true),
    ] {
        let spec = json!({"podSelector": {}, "policyTypes": ["Ingress"], "ingress": rules});
        let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "db"}, "spec": spec});
        scene
            .acme
            .kubectl_with(&["apply", "-f", "-"], &policy.to_string())
            .unwrap();
        // Either worker may relay a connection.
        let holds = || (0..4).all(|_| scene.reaches_database("", scene.port) == is_open);
        wait::until_true("the policy", holds).unwrap();
    }
}

fn a_worker_may_stop_relaying(scene: &Scene) {
    let workers = scene.workers();
    assert_eq!(workers.len(), 2);
    for worker in workers {
        let relay = |verb| {
            scene
                .platform
                .site
                .host(worker)
                .succeed(&["systemctl", verb, "gatehouse-tcp-relay"])
                .unwrap()
        };
        relay("stop");
        let is_served = (0..6).all(|_| scene.reaches_database("", scene.port));
        relay("start");
        assert!(is_served, "without {worker}");
    }
}

fn the_database_is_published_by_name(scene: &Scene) {
    let name = format!("db-apps-{}.{ZONE}", scene.cluster);
    let leaf = Ca::new("the tenant's CA")
        .unwrap()
        .issue(&[&name], KeyKind::Ecdsa)
        .unwrap();
    let install = "umask 077; tee /data/pg/server.crt >/data/pg/server.key; psql -c 'alter system set ssl = on' -c 'select pg_reload_conf()'";
    scene
        .acme
        .kubectl_with(
            &["exec", "-i", "db-0", "--", "sh", "-c", install],
            &format!("{}{}", leaf.chain, leaf.key),
        )
        .unwrap();
    kubectl(
        &scene.acme,
        "expose service db --name=named --type=ClusterIP",
    );
    kubectl(
        &scene.acme,
        &format!("annotate service named gatehouse/postgres-host={name}"),
    );
    kubectl(
        &scene.acme,
        r#"patch service named -p={"spec":{"type":"LoadBalancer"}}"#,
    );
    assert_eq!(scene.acme.public_port("named").unwrap(), 5432);
    scene.wait_for_database(&name, 5432);
}

fn the_service_follows_the_pool(mut scene: Scene) -> Scene {
    scene
        .platform
        .set("router.tcp.pool", "21000-21009")
        .unwrap();
    wait_for_event(&scene.acme, "db", "outside the pool");
    wait::until_true("a new port", || {
        scene.acme.public_port("db").unwrap() >= 21000
    })
    .unwrap();
    scene.port = scene.acme.public_port("db").unwrap();
    scene.wait_for_database("", scene.port);
    scene
}

fn the_port_follows_the_workers(scene: &Scene) {
    let before = scene.workers();
    scene
        .platform
        .update("acme", &json!({"workers": 1}), &scene.office)
        .unwrap();
    scene.wait_for_database("", scene.port);
    let gone = before
        .into_iter()
        .find(|it| !scene.workers().contains(it))
        .unwrap();
    let address = scene.platform.site.host(gone).host().v4;
    let routes = scene
        .platform
        .front()
        .succeed(&["curl", "-s", "http://127.0.0.1:9180/routes"])
        .unwrap();
    assert!(
        routes.contains(":10272") && !routes.contains(&format!("{address}:")),
        "{routes}"
    );
}
