//! Visitors add numbered rows to an ordered cluster's PostgreSQL through the routers while its hosts fail. Needs root.

mod defaults;
mod superseded;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::cluster::provisioned::Person;
use harness::cluster::provisioned::database::Database;
use harness::cluster::provisioned::platform::{CLUSTERED, Platform, Request};
use harness::cluster::wait;
use harness::servers::postgres;
use harness::tool::Tool;
use serde_json::{Value, json};

const SHOP: &str = "shop";
const CLAIM: &str = "default/data-db-0";

/// A cluster with a master and a worker, its database, and those who use them.
struct Shop {
    /// It stops before the hosts do.
    visitor: Visitor,
    database: Database,
    /// The tenant, with the client.
    user: Person,
    platform: Platform,
    began: Instant,
}

/// Inserts a row every half second, and remembers those that the database has acknowledged.
pub(crate) struct Visitor {
    acknowledged: Arc<Mutex<BTreeSet<u64>>>,
    is_done: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Shop {
    fn order(mut platform: Platform) -> Result<Self> {
        let began = Instant::now();
        *platform.field("router.tcp") = json!({"pool": "20000-20009"});
        platform.install()?;
        let tenant = platform.tenant("acme");
        platform.complete(&tenant, &Request::order(SHOP, CLUSTERED, None))?;
        let host = host_of(&platform.cluster_status(SHOP)?, "worker-2")?;
        platform.site.load_postgres(&[&host])?;
        let database = Database::install(platform.bind(&tenant, SHOP, "admin")?)?;
        database.listen()?;
        Ok(Self {
            visitor: Visitor::of(&database, &platform)?,
            user: platform.user("acme")?,
            database,
            platform,
            began,
        })
    }

    /// Runs the client with these arguments.
    fn gatehouse(&self, arguments: &str) -> Result<String> {
        self.user
            .shell(&format!("gatehouse {arguments} 2>&1"))
            .succeed()
    }

    /// Waits for a condition on the output of `fleet status`. The tenant looks at its cluster meanwhile, which keeps the checks recent.
    fn until(&mut self, what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        let (user, mut status) = (&self.user, Value::Null);
        let reached = self.platform.until(what, |platform| {
            thread::sleep(Duration::from_secs(4));
            // No broker responds during a change of the leader.
            let _ = user.shell("gatehouse show shop").run();
            status = platform.cluster_status(SHOP).unwrap_or_default();
            Ok(holds(&status).then_some(()))
        });
        reached.with_context(|| format!("{status:#}"))?;
        eprintln!("{:.0?}: {what}", self.began.elapsed());
        Ok(status)
    }

    /// Waits until the cluster is healthy and idle with exactly these nodes.
    fn settle_on(&mut self, nodes: &[&str]) -> Result<Value> {
        self.until(&format!("the cluster is healthy on {nodes:?}"), |status| {
            status["health"] == "healthy"
                && status["activity"].is_null()
                && members(status) == nodes
        })
    }

    /// The rows in a pod's database.
    fn rows_in(&self, pod: &str) -> Result<BTreeSet<u64>> {
        rows_in(&self.database, pod)
    }

    fn check_rows(&self, after: &str) -> Result<()> {
        self.visitor.check_rows(&self.database, after)
    }
}

fn rows_in(database: &Database, pod: &str) -> Result<BTreeSet<u64>> {
    let rows = database
        .person
        .in_pod(pod, "psql -Atc 'select number from rows'")?;
    Ok(rows.lines().map(str::parse).collect::<Result<_, _>>()?)
}

impl Visitor {
    /// Publishes a database through the routers, and waits for the first rows.
    pub(crate) fn of(database: &Database, platform: &Platform) -> Result<Self> {
        let owner = &database.person;
        owner.in_pod(
            "db-0",
            "psql -c 'create table rows (number bigint primary key)'",
        )?;
        let expose = "expose pod db-0 --name=db --selector=app=db --port=5432 --type=LoadBalancer";
        crate::kubectl(owner, expose)?;
        let visitor = Self::start(platform, owner.public_port("db")?)?;
        visitor.wait_for_rows()?;
        Ok(visitor)
    }

    /// Checks that visitors are served, and that the database has every row that was acknowledged.
    pub(crate) fn check_rows(&self, database: &Database, after: &str) -> Result<()> {
        self.wait_for_rows()?;
        let acknowledged = self.acknowledged();
        let lost = &acknowledged - &rows_in(database, "db-0")?;
        ensure!(
            lost.is_empty(),
            "{after} lost {} of {} rows",
            lost.len(),
            acknowledged.len()
        );
        eprintln!(
            "after {after}: all {} acknowledged rows",
            acknowledged.len()
        );
        Ok(())
    }

    fn start(platform: &Platform, port: u16) -> Result<Self> {
        let acknowledged = Arc::new(Mutex::new(BTreeSet::new()));
        let is_done = Arc::new(AtomicBool::new(false));
        let (psql, machine) = (postgres::program("psql")?, platform.site.stranger.clone());
        let router = platform.router_address();
        let target = format!("host={router} port={port} user=postgres password=secret");
        let (rows, stops) = (Arc::clone(&acknowledged), Arc::clone(&is_done));
        let thread = thread::spawn(move || {
            for number in (0..).take_while(|_| !stops.load(Ordering::Relaxed)) {
                let insert = format!("insert into rows values ({number})");
                let client =
                    Tool::new("timeout").args(["10", &psql, "-Xq", &target, "-c", &insert]);
                if client.namespace(Some(&machine.namespace)).succeed().is_ok() {
                    rows.lock().unwrap().insert(number);
                }
                thread::sleep(Duration::from_millis(500));
            }
        });
        Ok(Self {
            acknowledged,
            is_done,
            thread: Some(thread),
        })
    }

    pub(crate) fn acknowledged(&self) -> BTreeSet<u64> {
        self.acknowledged.lock().unwrap().clone()
    }

    fn wait_for_rows(&self) -> Result<()> {
        let before = self.acknowledged().len();
        wait::until_true("five more rows", || self.acknowledged().len() >= before + 5)
    }
}

impl Drop for Visitor {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The names of the nodes that have hosts, without those that have left.
pub(crate) fn members(status: &Value) -> Vec<&str> {
    let nodes = status["nodes"].as_array().into_iter().flatten();
    let members = nodes.filter(|node| node["state"] == "active" && node["id"].is_string());
    members.filter_map(|node| node["name"].as_str()).collect()
}

/// The pool's name for a node's host.
pub(crate) fn host_of(status: &Value, node: &str) -> Result<String> {
    let mut nodes = status["nodes"].as_array().into_iter().flatten();
    let host = nodes
        .find(|it| it["name"] == node)
        .and_then(|it| it["id"].as_str());
    Ok(host
        .with_context(|| format!("{node} has no host: {status:#}"))?
        .to_owned())
}

/// The first command in a text that starts with `program` and has `word`, without the program.
fn advised(text: &str, program: &str, word: &str) -> Result<String> {
    let mut commands = text.split('`').filter_map(|it| it.strip_prefix(program));
    let command = commands.find(|it| it.contains(word));
    Ok(command
        .with_context(|| format!("no command with {word} is advised: {text}"))?
        .trim()
        .to_owned())
}
