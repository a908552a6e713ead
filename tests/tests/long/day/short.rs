//! The operations that can lose data or let a neighbour in, on one ordered cluster with two workers. `.ci/run` runs this.

use std::net::{SocketAddr, TcpListener};

use anyhow::{Context as _, Result, bail, ensure};
use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::parts::{Kubernetes, Release};
use harness::cluster::provisioned::objects::stateful;
use harness::cluster::provisioned::platform::{CLUSTERED, Platform};
use harness::guard::knock;
use harness::tool::Tool;
use serde_json::{Value, json};

use super::isolation::{self, ClusterHosts};
use super::shop::{self, Shop};
use super::visitor::Client;
use super::{ACME, Day, MOBILE, OFFICE, Operation, release, web};

const OPERATIONS: &[(&str, Operation)] = &[
    ("the last release backs up a volume", back_up),
    release::PLATFORM_UPGRADE,
    release::FLEET_UPGRADE,
    ("new pods are verified", verify),
    ("the old client restores the old backup", restore_beside),
    release::CLIENT_UPGRADE,
    ("the isolation is checked", check_isolation),
    ("Kubernetes is upgraded", upgrade),
    ("a restore by mistake is undone", undo_a_restore),
    ("a volume moves", move_volume),
    ("the replaced host scans", scan),
];

/// None holds a connection to a pod or to the only API server, which all restart.
const CLIENTS: &[Client] = &[
    Client::new("mobile-post", ACME, MOBILE, web::post),
    Client::new("login", ACME, OFFICE, web::log_in),
];

const CLAIM: &str = "default/data-db-0";

/// One is spare.
const POOL: [&str; 4] = ["host-1", "host-2", "host-3", "host-4"];

#[test]
fn an_upgrade_and_a_move_lose_nothing_and_let_nobody_in() {
    let mut day = start().unwrap();
    let mut checks = Checks::default();
    day.run(&mut checks, CLIENTS, OPERATIONS);
    let hosts = cluster_hosts(&day.platform).unwrap();
    isolation::the_next_holder_of_an_address_gets_nothing(&mut day, hosts);
}

fn start() -> Result<Day> {
    let bundle = Bundle::of(Kubernetes::Previous, Release::Newer)?;
    let mut platform = release::describe_platform("short-day", &["edge-1"], &POOL, &bundle)?;
    isolation::configure(&mut platform, &POOL)?;
    platform.apply(&[])?;
    let office = platform.site.fleet.network.host("office")?;
    let (name, owner) = platform.order("acme", CLUSTERED, &office)?;
    shop::load_images(&platform.site, &running(&platform, "kubelet"))?;
    let shops = vec![Shop::open(&name, owner, 2)?];
    let mut day = Day::start(platform, bundle, office, shops, ACME)?;
    day.audited_hosts = Some("shop-");
    Ok(day)
}

fn verify(day: &mut Day) -> Result<()> {
    let report = day.platform.run_on_cluster("acme", &["verify", "--json"])?;
    let report: Value = serde_json::from_str(&report)?;
    let checks = report["checks"]
        .as_array()
        .context("verify reported no checks")?;
    // The command also succeeds if it skips a check.
    for name in [
        "pod-network",
        "dns",
        "ingress",
        "network-policy",
        "volume",
        "neighbour",
    ] {
        let has_passed = |check: &Value| check["name"] == name && check["result"] == "passed";
        ensure!(
            checks.iter().any(has_passed),
            "{name} did not pass: {report:#}"
        );
    }
    Ok(())
}

fn check_isolation(day: &mut Day) -> Result<()> {
    isolation::check(day, cluster_hosts(&day.platform)?)
}

/// The spare host reaches no port, and no pod through its worker.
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
        ensure!(ports.is_empty(), "{} ports of {name} respond", ports.len());
    }
    Ok(())
}

fn upgrade(day: &mut Day) -> Result<()> {
    let bundle = Bundle::current()?;
    day.platform.add_release(bundle.folder())?;
    day.database.writing(|| day.platform.upgrade_fleet())?;
    let owner = &day.shops[ACME].owner;
    let versions = owner.kubectl(&["get", "nodes", "-o=jsonpath={..kubeletVersion}"])?
        + &owner.kubectl(&["get", "--raw=/version"])?;
    let version = day.platform.site.version("kubelet")?;
    ensure!(
        versions.matches(&format!("v{version}")).count() == 3,
        "not all are {version}: {versions}"
    );
    super::pods::a_new_pod_has_a_seccomp_profile(owner)?;
    day.database.check("the upgrade")
}

fn back_up(day: &mut Day) -> Result<()> {
    let request = json!({"back_up_volumes": true});
    day.database
        .writing(|| day.platform.update("acme", &request, &day.office))?;
    day.database.check("the backup")
}

/// This build adds to the repository that the last release has created. Its restore point lacks the table of orders, so every row
/// that the client sees committed is in the data that the restore replaces.
fn undo_a_restore(day: &mut Day) -> Result<()> {
    let owner = &day.shops[ACME].owner;
    let sql = |statement: &str| owner.in_pod("db-0", &format!("psql -Atc \"{statement}\""));
    let before = restore_points(&day.platform)?;
    sql("alter table orders rename to drafts")?;
    day.user
        .shell("gatehouse volume backup acme --name before-launch")
        .succeed()?;
    sql("alter table drafts rename to orders")?;
    let after = restore_points(&day.platform)?;
    ensure!(
        after.len() > before.len() && after.starts_with(&before),
        "the restore points were {before:?}, and are {after:?}"
    );

    let unconfirmed = format!("echo yes | gatehouse volume restore acme {CLAIM} 2>&1 || true");
    let refusal = day.user.shell(&unconfirmed).succeed()?;
    ensure!(refusal.contains("use --yes"), "nobody confirmed: {refusal}");

    let mistake = format!("gatehouse volume restore acme {CLAIM} --point before-launch --yes 2>&1");
    let output = day
        .database
        .writing(|| day.user.shell(&mistake).succeed())?;
    ensure!(
        sql("select to_regclass('orders') is null")? == "t",
        "nothing was restored: {output}"
    );
    let undo = output
        .lines()
        .find_map(|line| line.strip_prefix("To undo this within a day: "));
    let undo =
        undo.with_context(|| format!("the restore does not say how to undo it: {output}"))?;
    day.user
        .shell(&format!(
            "{undo} --yes && gatehouse volume delete-point acme before-launch --yes"
        ))
        .succeed()?;
    day.database.check("the undo")
}

/// Restores the oldest point into a new claim, and starts a second database on it.
fn restore_beside(day: &mut Day) -> Result<()> {
    let points = restore_points(&day.platform)?;
    let oldest = points
        .first()
        .context("the upgrade has lost every restore point")?;
    let restore = format!("gatehouse volume restore acme {CLAIM} --at {oldest} --as data-copy-0");
    day.user.shell(&restore).succeed()?;
    let owner = &day.shops[ACME].owner;
    owner.kubectl_with(
        &["apply", "-f", "-"],
        &stateful("copy", "postgres", "400Mi"),
    )?;
    let count = "psql -Atc 'select count(*) from pgbench_accounts'";
    ensure!(
        owner.in_pod("copy-0", count)? == owner.in_pod("db-0", count)?,
        "the restored database lacks rows"
    );
    owner
        .kubectl(&["delete", "statefulset/copy", "pvc/data-copy-0"])
        .map(drop)
}

/// Returns the times of the database's restore points, oldest first.
fn restore_points(platform: &Platform) -> Result<Vec<String>> {
    let listing = platform.run_on_cluster("acme", &["volume", "restore-points", "--json"])?;
    let listing: Value = serde_json::from_str(&listing)?;
    let points = listing["restore_points"].as_array().into_iter().flatten();
    Ok(points
        .filter(|point| point["claim"] == CLAIM)
        .filter_map(|point| point["time"].as_str().map(str::to_owned))
        .collect())
}

fn move_volume(day: &mut Day) -> Result<()> {
    let (platform, old) = (&day.platform, day.database.node()?);
    let new = spare(platform)?;
    day.database.writing(|| {
        platform.fleet(&["replace", "acme", &old])?;
        platform.wait_for_fleet(|_| running(platform, "containerd").contains(&new))?;
        shop::load_images(&platform.site, &[new])?;
        platform.wait_for_fleet(|fleet| fleet["totals"]["hosts"] == 3)
    })?;
    ensure!(
        day.database.node()? != old,
        "the database is still on {old}"
    );
    day.database.check("the move")
}

fn cluster_hosts(platform: &Platform) -> Result<ClusterHosts> {
    let masters = running(platform, "kube-apiserver");
    let workers = running(platform, "kubelet");
    match (&masters[..], &workers[..]) {
        (&[master], &[worker, other_worker]) => Ok(ClusterHosts {
            master,
            worker,
            other_worker,
        }),
        _ => bail!("the masters are {masters:?}, and the workers are {workers:?}"),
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
