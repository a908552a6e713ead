//! A source is denied, a router fails over, and the only master and a worker die. Those who are affected notice it promptly, and nobody else does.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::checks::Checks;
use harness::clients::session::Session;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::Site;
use harness::cluster::provisioned::platform::{CLUSTERED, Platform};
use harness::cluster::wait;
use harness::guard::knock;
use harness::hosts::namespace::Host;
use harness::tool::Tool;
use serde_json::json;

use super::browser::{self, Http3Page};
use super::shop::{self, Shop};
use super::visitor::Client;
use super::{ACME, Day, MOBILE, OFFICE, Operation, sessions, web, zone};

const OPERATIONS: &[(&str, Operation)] = &[
    ("the router uses BBR", check_congestion_control),
    zone::DELEGATION_CHECK,
    zone::ETCD_OUTAGE,
    ("a source is denied", deny_a_source),
    ("a router fails over", fail_over),
    ("its host is replaced", |day| {
        zone::replace_edge_host(day, FAILING_EDGE, "edge-4")
    }),
    ("the only master dies", lose_master),
];
const WORKER_LOSS: (&str, Operation) = ("a worker dies", lose_worker);

const CLIENTS: &[Client] = &[
    Client::new("chromium-http3", ACME, OFFICE, browser::use_http3),
    Client::new("mobile-post", ACME, MOBILE, web::post),
    Client::new("psql", ACME, OFFICE, sessions::psql),
];

const EDGE: [&str; 3] = ["edge-1", "edge-2", "edge-3"];
const POOL: [&str; 4] = ["host-1", "host-2", "host-3", "host-4"];
/// It holds the virtual address until it dies. Only the visitor of that address uses it.
const FAILING_EDGE: &str = "edge-3";
const VIRTUAL_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 240));

#[test]
fn a_failure_reaches_its_clients_promptly_and_spares_the_others() {
    let mut day = start().unwrap();
    let mut checks = Checks::default();
    day.run(&mut checks, CLIENTS, OPERATIONS);
    // Any client's request may be in flight on the worker.
    day.run(&mut checks, &[], &[WORKER_LOSS]);
}

fn start() -> Result<Day> {
    let bundle = Bundle::current()?;
    let site = Site::start("failures", &[&EDGE[..], &POOL].concat(), bundle.folder())?;
    let mut platform = Platform::describe(site, &EDGE, &POOL)?;
    let router = json!({"https": {"http3": true}, "tcp": {"pool": "20000-20009"}});
    platform.delegate_zone()?;
    platform.set("router", router)?;
    let office = platform.site.fleet.network.host("office")?;
    let (name, owner) = platform.order("acme", CLUSTERED, &office)?;
    let workers = owner.kubectl(&[
        "get",
        "nodes",
        "-o=jsonpath={..status.addresses[0].address}",
    ])?;
    let is_worker = |name: &&str| {
        let address = platform.site.host(name).host().v4.to_string();
        workers.split(' ').any(|it| it == address)
    };
    shop::load_images(
        &platform.site,
        &Vec::from_iter(POOL.into_iter().filter(is_worker)),
    )?;
    let shops = vec![Shop::open(&name, owner, 2)?];
    let mut day = Day::start(platform, bundle, office, shops, ACME)?;
    day.audited_hosts = None;
    day.dns
        .remove(day.platform.site.host(FAILING_EDGE).host().v4);
    sessions::expose_database(&day.database)?;
    Ok(day)
}

fn check_congestion_control(day: &mut Day) -> Result<()> {
    let visitor = day.connect("mobile-post", MOBILE)?.v4.to_string();
    let mut sockets = String::new();
    for host in day.platform.edge() {
        sockets += &host.succeed(&["ss", "-Htni", "sport", "443", "dst", &visitor])?;
    }
    ensure!(
        sockets.contains(" bbr "),
        "the visitor's sockets: {sockets}"
    );
    Ok(())
}

fn deny_a_source(day: &mut Day) -> Result<()> {
    let source = day.connect("denied", OFFICE)?;
    let mut session = open_psql(day, &source)?;
    session.echo("before")?;
    day.platform.set("deny.ranges", json!([source.v4]))?;
    for host in day.platform.edge() {
        let https = SocketAddr::new(host.host().v4, 443);
        ensure!(knock::is_shut(&source.namespace, https), "{https} is open");
    }
    day.platform.unset("deny");
    day.platform.apply(&[])?;
    ensure!(
        session.echo("after").is_err(),
        "the ban left a session open"
    );
    open_psql(day, &source)?.echo("again")
}

/// The test moves the address, as keepalived would. Without a stateless reset, Chromium would wait for its own timeouts.
fn fail_over(day: &mut Day) -> Result<()> {
    const MOST_DELAY: Duration = Duration::from_secs(3);
    let visitor = day.connect("virtual-address", OFFICE)?;
    let ip = |host: &Host, line: &str| {
        let tool = Tool::new("ip").args(line.split(' '));
        tool.namespace(Some(&host.namespace)).succeed()
    };
    let take_address = format!("address add {VIRTUAL_ADDRESS}/32 dev eth0");
    ip(day.platform.site.host(FAILING_EDGE).host(), &take_address)?;
    let name = &day.shops[ACME].host_name;
    let mut page = Http3Page::open(&visitor.namespace, name, VIRTUAL_ADDRESS)?;
    page.exchange()?;

    let failing = day.platform.site.host(FAILING_EDGE).host().clone();
    zone::check_all_listed(day)?;
    let death = Instant::now();
    day.platform.site.fleet.network.unplug(&failing)?;
    day.platform.destroy(FAILING_EDGE)?;
    ip(day.platform.front().host(), &take_address)?;
    ip(&visitor, "neighbour flush dev eth0")?;
    let delay = page.time_until_outcome()?;
    ensure!(delay < MOST_DELAY, "Chromium waited for {delay:?}");
    page.exchange()?;
    zone::check_failover(day, death)
}

/// The pods keep running, and the owner's binding works on the new master.
fn lose_master(day: &mut Day) -> Result<()> {
    day.back_up("acme")?;
    let host = crate::durability::host_of(&day.platform.cluster_status("acme")?, "master-1")?;
    day.platform.power_off(&host)?;
    let replace = ["replace", "acme", "master-1", "--disk-lost"];
    let user = day.platform.user("acme")?;
    wait::until_ok("the broker to accept the loss", || {
        // The broker needs a failed health check, and a tenant's look brings the next one forward.
        user.shell("gatehouse show acme").run()?;
        day.platform.fleet(&replace)
    })?;
    day.platform.until("a new master", |platform| {
        let status = platform.cluster_status("acme")?;
        let is_replaced = !crate::durability::members(&status).contains(&"master-1");
        Ok((is_replaced && status["health"] == "healthy").then_some(()))
    })?;
    day.shops[ACME].owner.kubectl(&["get", "nodes"]).map(drop)
}

/// Sessions reach the database through either worker's relay. The one without the database loses its power.
fn lose_worker(day: &mut Day) -> Result<()> {
    const SESSIONS: usize = 12;
    /// The manual promises 23 s.
    const MOST_DELAY: Duration = Duration::from_secs(35);
    let open = |day: &Day| {
        let mut session = open_psql(day, &day.office)?;
        session.echo("hello")?;
        anyhow::Ok(session)
    };
    let mut sessions = (0..SESSIONS)
        .map(|_| open(day))
        .collect::<Result<Vec<_>>>()?;
    let worker = worker_without_database(day)?;
    let machine = day.platform.site.host(worker).host().clone();
    // Otherwise the kernel, which all hosts share, would close its connections.
    day.platform.site.fleet.network.unplug(&machine)?;
    day.platform.site.host_mut(worker).kill()?;

    let started = Instant::now();
    let survivors = thread::scope(|scope| {
        let queries = sessions.iter_mut();
        let queries = Vec::from_iter(queries.map(|it| scope.spawn(|| it.echo("query").is_ok())));
        let outcomes = queries.into_iter().map(|it| it.join().unwrap());
        outcomes.filter(|has_succeeded| *has_succeeded).count()
    });
    let delay = started.elapsed();
    eprintln!(
        "{survivors} of {SESSIONS} sessions survived, and the others failed within {delay:.0?}"
    );
    ensure!(delay < MOST_DELAY, "a query waited for {delay:?}");
    ensure!(
        (1..SESSIONS).contains(&survivors),
        "the sessions did not use both workers"
    );
    (0..SESSIONS).try_for_each(|_| open(day).map(drop))
}

fn open_psql(day: &Day, client: &Host) -> Result<Session> {
    let port = day.shops[ACME].owner.public_port("db")?;
    let target = sessions::psql_target(day.platform.router_address(), port);
    client.namespace.run(|| Session::psql(&target))
}

fn worker_without_database(day: &Day) -> Result<&'static str> {
    let others = format!("--field-selector=metadata.name!={}", day.database.node()?);
    let address = "-o=jsonpath={.items[0].status.addresses[0].address}";
    let address = day.shops[ACME]
        .owner
        .kubectl(&["get", "nodes", &others, address])?;
    let has_address = |name: &&str| day.platform.site.host(name).host().v4.to_string() == address;
    POOL.into_iter()
        .find(has_address)
        .context("the cluster has no second worker")
}
