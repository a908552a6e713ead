//! An ordinary day: clients on slow, distant and lossy lines use two tenants' clusters while the platform changes. No request
//! may fail, and the access log must agree with the clients. Needs root.

mod losses;
mod owners;
mod score;
mod sessions;
mod shop;
mod short;
mod visitor;
mod web;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::database::Database;
use harness::cluster::provisioned::on_demand::platform::Platform;
use harness::hosts::line::{Line, Shape};
use harness::hosts::namespace::Host;
use serde_json::{Value, json};

use self::shop::Shop;
use self::visitor::{Client, Dns, Visitors};

type Operation = fn(&mut Day) -> Result<()>;

/// What happens, in this order. Each starts when every client has made progress since the one before.
#[rustfmt::skip]
const OPERATIONS: &[(&str, Operation)] = &[
    ("acme deploys", |day| day.shops[ACME].deploy()),
    ("globex deploys", |day| day.shops[GLOBEX].deploy()),
    ("a setting reloads", |day| day.set("router.limits.head_fields", 120, Router::Stays)),
    ("a setting needs a new process", |day| day.set("router.timeouts.client_keepalive", "40s", Router::IsReplaced)),
    ("globex backs up its database", |day| day.back_up("globex")),
    ("every secret is replaced", |day| day.platform.rotate()),
    ("acme uses gatehouse", Day::use_client),
    ("acme deploys again", |day| day.shops[ACME].deploy()),
    ("globex switches the gateway on", |day| day.platform.update("globex", &json!({"gateway": true}), &day.office)),
    ("the drain timeout passes", Day::outlast_drain),
];

/// Who uses which tenant, from where.
const CLIENTS: &[Client] = &[
    Client::new("chromium", ACME, DSL, web::browse),
    Client::new("crowd", ACME, CITY, web::crowd),
    Client::new("post", ACME, OFFICE, web::post).times(8),
    Client::new("mobile-post", GLOBEX, MOBILE, web::post),
    Client::new("http3", ACME, MOBILE, web::http3),
    Client::new("upload", ACME, MOBILE, web::upload),
    Client::new("download", ACME, OVERSEAS, web::download),
    Client::new("mobile-download", GLOBEX, MOBILE, web::download_h2),
    Client::new("events", GLOBEX, OVERSEAS, web::events).times(3),
    Client::new("login", GLOBEX, OFFICE, web::log_in),
    Client::new("websocket", ACME, MOBILE, web::websocket),
    Client::new("grpc-stream", ACME, OVERSEAS, web::grpc_stream),
    Client::new("grpc-call", ACME, OFFICE, web::grpc_call),
    Client::new("kubectl-watch", ACME, OFFICE, owners::watch),
    Client::new("kubectl-exec", GLOBEX, OFFICE, owners::exec),
    Client::new("postgres", GLOBEX, OFFICE, owners::write_rows),
    Client::new("psql", GLOBEX, OFFICE, sessions::psql),
    Client::new("ssh", ACME, MOBILE, sessions::ssh),
];

const ACME: usize = 0;
const GLOBEX: usize = 1;
const POOL: [&str; 2] = ["host-1", "host-2"];

const DSL: Shape = Shape::new(8_000, Duration::from_millis(30));
/// A DSL line's rate for each visitor in the crowd.
const CITY: Shape = Shape::new(web::CROWD as u64 * DSL.kbit_per_second, DSL.round_trip);
const OFFICE: Shape = Shape::new(50_000, Duration::from_millis(20)).lossy(0.001, 1);
const MOBILE: Shape = Shape::new(2_000, Duration::from_millis(80)).lossy(0.02, 2);
const OVERSEAS: Shape = Shape::new(10_000, Duration::from_millis(200));

#[test]
fn no_visitor_loses_a_request() {
    let bundle = Bundle::with_gateway().unwrap();
    Day::start(&bundle).unwrap().run(CLIENTS, OPERATIONS);
}

/// What operations act on.
struct Day {
    shops: Vec<Shop>,
    database: Database,
    /// Where the tenants use the broker from.
    office: Host,
    lines: Vec<Line>,
    /// The prefix of the host names whose access log must have no failure. A destroyed host takes its log along.
    audited_hosts: Option<&'static str>,
    dns: Dns,
    platform: Platform,
    started: Instant,
    setting_changed: Instant,
}

/// What a changed setting does to the router's process.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Router {
    Stays,
    IsReplaced,
}

impl Day {
    fn start(bundle: &Bundle) -> Result<Self> {
        let started = Instant::now();
        // The default of a 4 GiB host. Test hosts share this machine's kernel, and see all its memory.
        let router = json!({"limits": {"buffer_memory": "512MiB"}, "https": {"http3": true}, "tcp": {"pool": "20000-20999"}});
        let mut platform = Platform::start("day", &["edge-1"], &POOL, bundle.folder(), router)?;
        eprintln!("{:.0?}: the tenants order", started.elapsed());
        let office = platform.site.fleet.network.host("office")?;
        let lines = vec![Line::to(&office, OFFICE)?];
        let shops = Shop::open_all(&platform, &["acme", "globex"], &office)?;
        let database = Database::install(shops[GLOBEX].owner.clone())?;
        sessions::expose_database(&database)?;
        sessions::expose_ssh(&shops[ACME])?;
        Ok(Self {
            database,
            shops,
            office,
            lines,
            audited_hosts: Some(""),
            dns: Dns::of(&platform),
            platform,
            started,
            setting_changed: started,
        })
    }

    fn run(mut self, clients: &[Client], operations: &[(&'static str, Operation)]) {
        let mut checks = Checks::default();
        let since = self.on_edge("date --utc +%FT%T.%6NZ").unwrap();
        let visitors = Visitors::start(&mut self, clients).unwrap();
        visitors.wait_for_progress().unwrap();
        for (name, operation) in operations {
            eprintln!("{:.0?}: {name}", self.started.elapsed());
            visitors.announce(name);
            checks.run(|| operation(&mut self).expect(name));
            visitors.wait_for_progress().unwrap();
        }
        let scores = visitors.finish();
        let warnings =
            "journalctl --unit gatehouse-router --output cat | grep -iw warn | head -n 40";
        eprintln!(
            "The router's warnings:\n{}",
            self.on_edge(warnings).unwrap()
        );
        checks.run(|| score::nothing_failed(&scores));
        if let Some(hosts) = self.audited_hosts {
            checks.run(|| {
                score::log_agrees(&scores, || self.access_log(hosts, since.trim()).unwrap())
            });
        }
        self.database
            .committed
            .extend(scores.into_iter().flat_map(|it| it.rows));
        self.database.check("the day").unwrap();
    }

    /// A new host behind its own line.
    fn connect(&mut self, name: &str, shape: Shape) -> Result<Host> {
        let host = self.platform.site.fleet.network.host(name)?;
        self.lines.push(Line::to(&host, shape)?);
        Ok(host)
    }

    fn set(&mut self, field: &str, value: impl Into<Value>, expected: Router) -> Result<()> {
        const PID: &str = "systemctl show -P MainPID gatehouse-router";
        let before = self.on_edge(PID)?;
        self.platform.set(field, value)?;
        self.setting_changed = Instant::now();
        let found = if self.on_edge(PID)? == before {
            Router::Stays
        } else {
            Router::IsReplaced
        };
        ensure!(
            found == expected,
            "router: {found:?}, expected {expected:?}"
        );
        Ok(())
    }

    /// A login through the router, kubectl with a token of its own, and an update.
    fn use_client(&mut self) -> Result<()> {
        let user = self.shops[ACME].owner.at_new_home("acme-home")?;
        let account = self.platform.tenant("acme", &self.office);
        account.log_in(&user, self.platform.front().host().v4)?;
        let script = "gatehouse use acme; kubectl get nodes; gatehouse update acme --set max_data_loss=2h; gatehouse logout";
        user.shell(script).succeed().map(drop)
    }

    /// A full backup, and then an increment.
    fn back_up(&self, account: &'static str) -> Result<()> {
        let request = json!({"back_up_volumes": true});
        (0..2).try_for_each(|_| self.platform.update(account, &request, &self.office))
    }

    /// A replaced router must keep its streams for longer than a stopping one, whose `timeouts.drain` is 30 s.
    fn outlast_drain(&mut self) -> Result<()> {
        thread::sleep(Duration::from_secs(35).saturating_sub(self.setting_changed.elapsed()));
        Ok(())
    }

    /// The requests that began after a time in the log's format. An earlier one may still be on its way to the journal.
    fn access_log(&self, hosts: &str, since: &str) -> Result<Vec<Value>> {
        let journal = self.on_edge("journalctl --unit gatehouse-router --output cat")?;
        let lines = journal.lines().flat_map(serde_json::from_str::<Value>);
        let is_audited =
            |line: &Value| line["host"].as_str().unwrap_or_default().starts_with(hosts);
        Ok(lines
            .filter(|it| it["target"] == "access")
            .filter(|it| it["time"].as_str() > Some(since))
            .filter(is_audited)
            .collect())
    }

    fn on_edge(&self, script: &str) -> Result<String> {
        self.platform.front().succeed(&["sh", "-ec", script])
    }
}
