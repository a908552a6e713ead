//! The operations that can lose data or let a neighbour in, on one ordered cluster with two workers. `.ci/run` runs this.

use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::cluster::bundle::{self, Bundle};
use harness::cluster::parts::{Kubernetes, Release};
use harness::cluster::provisioned::database::Database;
use harness::cluster::provisioned::on_demand::platform::{CLUSTERED, Platform};
use harness::guard::knock;
use harness::tool::Tool;
use serde_json::{Value, json};

use super::shop::{self, Shop};
use super::visitor::{Client, Dns};
use super::{ACME, Day, MOBILE, OFFICE, Operation, web};

const OPERATIONS: &[(&str, Operation)] = &[
    ("a neighbour scans", scan),
    ("Kubernetes is upgraded", upgrade),
    ("a volume is backed up", back_up),
    ("a volume moves", move_volume),
    ("the replaced host scans", scan),
];

/// None holds a connection to a pod or to the only API server, which all restart.
const CLIENTS: &[Client] = &[
    Client::new("mobile-post", ACME, MOBILE, web::post),
    Client::new("login", ACME, OFFICE, web::log_in),
];

/// One is spare.
const POOL: [&str; 4] = ["host-1", "host-2", "host-3", "host-4"];

#[test]
fn an_upgrade_and_a_move_lose_nothing_and_let_nobody_in() {
    let started = Instant::now();
    let bundle = Bundle::of(Kubernetes::Previous, Release::Newer).unwrap();
    let mut platform =
        Platform::start("short-day", &["edge-1"], &POOL, bundle.folder(), json!({})).unwrap();
    let office = platform.site.fleet.network.host("office").unwrap();
    let (name, owner) = platform.order("acme", CLUSTERED, &office).unwrap();
    shop::load_images(&platform.site, &running(&platform, "kubelet")).unwrap();
    let day = Day {
        database: Database::install(owner.clone()).unwrap(),
        shops: vec![Shop::open(&name, owner, 2).unwrap()],
        office,
        lines: Vec::new(),
        audited_hosts: Some("shop-"),
        dns: Dns::of(&platform),
        platform,
        started,
        setting_changed: started,
    };
    day.run(CLIENTS, OPERATIONS);
}

/// The spare host reaches only SSH: no other port, and no pod through its worker.
fn scan(day: &mut Day) -> Result<()> {
    let site = &day.platform.site;
    let neighbour = &site.host(spare(&day.platform)?).host().namespace;
    let addresses = "-o=jsonpath={.items[0].status.podIP} {.items[0].status.hostIP}";
    let addresses = day.shops[ACME]
        .owner
        .kubectl(&["get", "pods", "-l=app=shop", addresses])?;
    let (pod, worker) = addresses.split_once(' ').context("the shop has no pod")?;
    let route = |verb| {
        Tool::new("ip")
            .args(["route", verb, pod, "via", worker])
            .namespace(Some(neighbour))
            .succeed()
    };
    let pod = SocketAddr::new(pod.parse()?, 80);
    route("add")?;
    ensure!(
        knock::is_shut(neighbour, pod),
        "the neighbour reaches {pod}"
    );
    route("delete")?;
    for name in running(&day.platform, "flanneld") {
        let node = site.host(name).host();
        let _unlisted = node.namespace.run(|| TcpListener::bind("0.0.0.0:7777"))?;
        let ports = knock::scan(neighbour, node.v4)?;
        ensure!(
            ports == [22],
            "{} ports of {name} respond, not only SSH",
            ports.len()
        );
    }
    Ok(())
}

fn upgrade(day: &mut Day) -> Result<()> {
    let (platform, new) = (&mut day.platform, Bundle::current()?);
    let version = bundle::describe(new.folder(), "kubelet")?["version"].take();
    let old =
        json!({"kubernetes": platform.site.version("kubelet")?, "bundle": platform.site.bundle});
    platform.set(
        "catalog.releases",
        json!([old, {"kubernetes": version, "bundle": new.folder()}]),
    )?;
    day.database.writing(|| {
        platform.fleet(&["upgrade"])?;
        wait_for_fleet(platform, |fleet| fleet["upgrade"]["state"] == "done")
    })?;
    let owner = &day.shops[ACME].owner;
    let versions = owner.kubectl(&["get", "nodes", "-o=jsonpath={..kubeletVersion}"])?
        + &owner.kubectl(&["get", "--raw=/version"])?;
    let version = version.as_str().context("the bundle has no version")?;
    ensure!(
        versions.matches(&format!("v{version}")).count() == 3,
        "not all are {version}: {versions}"
    );
    day.database.check("the upgrade")
}

fn back_up(day: &mut Day) -> Result<()> {
    let (platform, office) = (&day.platform, &day.office);
    let request = json!({"back_up_volumes": true});
    day.database
        .writing(|| (0..2).try_for_each(|_| platform.update("acme", &request, office)))?;
    let points = platform.fleet(&["run", "acme", "volume", "restore-points"])?;
    ensure!(points.matches("default/data-db-0").count() >= 2, "{points}");
    day.database.check("the backups")
}

fn move_volume(day: &mut Day) -> Result<()> {
    let (platform, old) = (&day.platform, day.database.node()?);
    let new = spare(platform)?;
    day.database.writing(|| {
        platform.fleet(&["replace", "acme", &old])?;
        wait_for_fleet(platform, |_| running(platform, "containerd").contains(&new))?;
        shop::load_images(&platform.site, &[new])?;
        wait_for_fleet(platform, |fleet| fleet["totals"]["hosts"] == 3)
    })?;
    ensure!(
        day.database.node()? != old,
        "the database is still on {old}"
    );
    day.database.check("the move")
}

/// Polls `fleet status`, and fails as soon as an upgrade has stopped or is blocked.
fn wait_for_fleet(platform: &Platform, is_done: impl Fn(&Value) -> bool) -> Result<()> {
    let deadline = Instant::now() + Duration::from_mins(10);
    loop {
        let fleet: Value = serde_json::from_str(&platform.fleet(&["status", "--json"])?)?;
        ensure!(fleet["upgrade"]["blocked"][0].is_null(), "{fleet:#}");
        if is_done(&fleet) {
            return Ok(());
        }
        ensure!(
            fleet["upgrade"]["state"] != "stopped" && Instant::now() < deadline,
            "{fleet:#}"
        );
        std::thread::sleep(Duration::from_secs(2));
    }
}

fn running(platform: &Platform, unit: &str) -> Vec<&'static str> {
    let is_active = |name: &&str| {
        platform
            .site
            .host(name)
            .succeed(&["systemctl", "is-active", unit])
            .is_ok()
    };
    POOL.into_iter().filter(is_active).collect()
}

fn spare(platform: &Platform) -> Result<&'static str> {
    let nodes = running(platform, "flanneld");
    ensure!(nodes.len() == 3, "the cluster's hosts are {nodes:?}");
    POOL.into_iter()
        .find(|name| !nodes.contains(name))
        .context("no host is spare")
}
