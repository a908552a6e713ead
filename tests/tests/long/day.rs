//! An ordinary day: clients on slow, distant and lossy lines use tenants' clusters while the platform changes. Each day but
//! `failures` starts from the last release, and upgrades it to this build. No request may fail, and the access log must agree with
//! the clients. Hosts send with CUBIC, as Debian does. Needs root.

mod browser;
mod failures;
mod full;
mod isolation;
mod losses;
mod owners;
pub(crate) mod pods;
mod release;
mod score;
mod sessions;
mod shop;
mod short;
mod visitor;
mod web;
mod zone;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::Person;
use harness::cluster::provisioned::database::Database;
use harness::cluster::provisioned::platform::Platform;
use harness::hosts::congestion::{force_cubic, force_cubic_towards};
use harness::hosts::line::{Line, Shape};
use harness::hosts::namespace::Host;
use serde_json::{Value, json};

pub(crate) use self::isolation::{no_host_accepts_a_password, offers_passwords};
pub(crate) use self::release::released_binaries;
use self::shop::Shop;
use self::visitor::{Client, Dns, Visitors};

type Operation = fn(&mut Day) -> Result<()>;

const ACME: usize = 0;

const OFFICE: Shape = Shape::new(50_000, Duration::from_millis(20)).lossy(0.001, 1);
const MOBILE: Shape = Shape::new(2_000, Duration::from_millis(80)).lossy(0.02, 2);

/// What operations act on.
struct Day {
    shops: Vec<Shop>,
    database: Database,
    /// Where the tenants use the broker from.
    office: Host,
    /// The machine of each kind of client, behind its line.
    lines: BTreeMap<&'static str, (Line, Host)>,
    /// A user of the account `acme`, who logged in with the last release's client.
    user: Person,
    /// The bundle of this build that the day upgrades to.
    bundle: Bundle,
    /// The prefix of the host names whose access log must have no failure. A destroyed host takes its log along.
    audited_hosts: Option<&'static str>,
    dns: Dns,
    platform: Platform,
    started: Instant,
    setting_changed: Instant,
}

impl Day {
    /// `database_shop` is the shop whose cluster gets the database.
    fn start(
        platform: Platform,
        bundle: Bundle,
        office: Host,
        shops: Vec<Shop>,
        database_shop: usize,
    ) -> Result<Self> {
        use_cubic(&platform)?;
        force_cubic(&office.namespace)?;
        Ok(Self {
            database: Database::install(shops[database_shop].owner.clone())?,
            user: release::log_in(&platform, &shops[ACME], &office)?,
            shops,
            office,
            lines: BTreeMap::new(),
            bundle,
            audited_hosts: Some(""),
            dns: Dns::of(&platform),
            platform,
            started: Instant::now(),
            setting_changed: Instant::now(),
        })
    }

    /// Runs the operations in order. Each starts when every client has made progress since the one before.
    fn run(
        &mut self,
        checks: &mut Checks,
        clients: &[Client],
        operations: &[(&'static str, Operation)],
    ) {
        let since = self.platform.on_edge("date --utc +%FT%T.%6NZ").unwrap();
        let visitors = Visitors::start(self, clients).unwrap();
        visitors.wait_for_progress().unwrap();
        for (name, operation) in operations {
            eprintln!("{:.0?}: {name}", self.started.elapsed());
            visitors.announce(name);
            checks.run(|| operation(self).expect(name));
            visitors.wait_for_progress().unwrap();
        }
        let scores = visitors.finish();
        let warnings =
            "journalctl --unit gatehouse-router --output cat | grep -iw warn | head -n 40";
        eprintln!(
            "The router's warnings:\n{}",
            self.platform.on_edge(warnings).unwrap()
        );
        for shop in &self.shops {
            let events = crate::kubectl(&shop.owner, "get events -A --field-selector=type=Warning");
            let events = events.unwrap_or_else(|error| error.to_string());
            eprintln!(
                "The warnings of the cluster of {}:\n{events}",
                shop.host_name
            );
        }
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

    /// Returns the host of this name, which is behind its own line.
    fn connect(&mut self, name: &'static str, shape: Shape) -> Result<Host> {
        if let Some((_, host)) = self.lines.get(name) {
            return Ok(host.clone());
        }
        let host = self.platform.site.fleet.network.host(name)?;
        force_cubic(&host.namespace)?;
        self.lines
            .insert(name, (Line::to(&host, shape)?, host.clone()));
        Ok(host)
    }

    /// A full backup, and then an increment.
    fn back_up(&self, account: &'static str) -> Result<()> {
        let request = json!({"back_up_volumes": true});
        (0..2).try_for_each(|_| self.platform.update(account, &request, &self.office))
    }

    /// The requests that began after a time in the log's format. An earlier one may still be on its way to the journal.
    fn access_log(&self, hosts: &str, since: &str) -> Result<Vec<Value>> {
        let journal = self
            .platform
            .on_edge("journalctl --unit gatehouse-router --output cat")?;
        let lines = journal.lines().flat_map(serde_json::from_str::<Value>);
        let is_audited =
            |line: &Value| line["host"].as_str().unwrap_or_default().starts_with(hosts);
        Ok(lines
            .filter(|it| it["target"] == "access")
            .filter(|it| it["time"].as_str() > Some(since))
            .filter(is_audited)
            .collect())
    }
}

fn use_cubic(platform: &Platform) -> Result<()> {
    for host in platform.site.hosts.iter().map(|it| it.host()) {
        if !platform.edge().any(|it| it.host().name == host.name) {
            force_cubic(&host.namespace)?;
        }
    }
    use_cubic_on_edge(platform)
}

/// CUBIC on a route would override the router's own choice, so edge hosts get it only towards the platform's hosts.
fn use_cubic_on_edge(platform: &Platform) -> Result<()> {
    for host in platform.edge().map(|it| it.host()) {
        let addresses = platform.site.hosts.iter().map(|it| it.host().v4);
        let others = Vec::from_iter(addresses.filter(|it| *it != host.v4));
        force_cubic_towards(&host.namespace, &others)?;
    }
    Ok(())
}
