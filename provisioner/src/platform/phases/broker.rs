//! Steps on a broker's host.

use std::path::Path;
use std::time::Duration;

use agent::edge::{LEASES_FILE, SNAPSHOT, Task};
use anyhow::{Context as _, Result, bail, ensure};
use broker::fleet::{Fleet, FleetUpgrade, FleetUpgradeState};
use broker::model::obstacle::Obstacle;

use crate::host::site::Site;
use crate::host::wait::listed;
use crate::model::bundle::{Bundle, Item, MANIFEST};
use crate::model::untrusted;
use crate::platform::backup as archive;
use crate::platform::backup::discard_snapshot;
use crate::platform::model::broker::POOL;
use crate::platform::model::{BROKER_USER, BUNDLES, PROVISIONER};

/// The name of [`fleet_query`].
pub(crate) const FLEET: &str = "fleet";

const TIMEOUT: Duration = Duration::from_hours(12);
/// How long a rollout may finish no cluster.
const MAX_STALL: Duration = Duration::from_mins(15);
/// How long the broker may give no report during a step.
const MAX_RESTART: Duration = Duration::from_mins(1);
const STUCK: &str = "not every cluster was updated, so a new router stays closed to clients, and a new CA unused. Fix these clusters, or use `--skip CLUSTER`";

/// Its exit status is the fleet's health.
pub(crate) fn fleet_query() -> Vec<String> {
    [PROVISIONER, "fleet", "status", "--json"]
        .map(str::to_owned)
        .into()
}

pub(super) fn fleet(site: &Site<'_>, host: &str, arguments: &[&str]) -> Result<String> {
    site.run_for(
        host,
        &[&[PROVISIONER, "fleet"], arguments].concat(),
        "",
        TIMEOUT.as_secs(),
    )
}

pub(super) fn upload_bundle(
    site: &Site<'_>,
    host: &str,
    bundle: &Path,
    directory: &str,
) -> Result<()> {
    let bundle = Bundle::open(bundle)?;
    site.upload(
        host,
        &bundle,
        &Vec::from_iter(bundle.items().iter().map(|it| it.name.clone())),
    )?;
    let link = |item: &Item| (item.sha256.clone(), format!("{directory}/{}", item.name));
    let task = Task::LinkBundle {
        items: bundle.items().iter().map(link).collect(),
        manifest: (format!("{directory}/{MANIFEST}"), bundle.manifest()),
    };
    site.perform(host, task).map(drop)
}

pub(super) fn pool(site: &Site<'_>, host: &str, arguments: &[&str]) -> Result<String> {
    site.run(
        host,
        &[&[PROVISIONER, "pool", "--file", POOL], arguments].concat(),
        "",
    )
}

/// A bundle's manifest comes last, because it marks a complete bundle.
pub(super) fn copy(site: &Site<'_>, from: &str, to: &str, path: &str) -> Result<()> {
    let member = format!(".{path}");
    if !path.starts_with(BUNDLES) {
        return archive::transfer(site, from, to, &[member]);
    }
    let manifest = format!("{member}/{MANIFEST}");
    archive::transfer(site, from, to, &[format!("--exclude={manifest}"), member])?;
    archive::transfer(site, from, to, &[manifest])
}

pub(super) fn migrate(site: &Site<'_>, host: &str, has_pool: bool) -> Result<()> {
    fleet(site, host, &["store", "migrate"])?;
    if has_pool {
        pool(site, host, &["migrate"])?;
    }
    Ok(())
}

/// No broker has run on the new store, so what an interrupted attempt has written there is deleted.
pub(super) fn restore(site: &Site<'_>, host: &str, is_shared: bool, has_pool: bool) -> Result<()> {
    site.perform(host, Task::SetBrokerStoreAside)?;
    let install = format!(
        "[ ! -e {SNAPSHOT}/leases.json ] || install -m600 -o{BROKER_USER} -g{BROKER_USER} {SNAPSHOT}/leases.json {LEASES_FILE}"
    );
    site.run(host, &["sh", "-c", &install], "")?;
    if is_shared {
        for prefix in ["/gatehouse-broker/", "/gatehouse-pool/"] {
            site.etcd(host).run(&["del", "--prefix", prefix])?;
        }
    }
    if is_shared && has_pool {
        pool(site, host, &["migrate"])?;
    }
    fleet(
        site,
        host,
        &["store", "restore", &format!("{SNAPSHOT}/broker.json")],
    )
    .map(drop)
}

pub(super) fn accept_store(site: &Site<'_>, host: &str) -> Result<()> {
    let corrections = fleet(site, host, &["store", "accept", "--dry-run"])?;
    site.environment.notice(&untrusted::message(&corrections));
    fleet(site, host, &["store", "accept", "--yes"])?;
    discard_snapshot(site, host)
}

pub(super) fn await_replica(site: &Site<'_>, host: &str, names: &[String]) -> Result<()> {
    site.poll(host, "a copy of the backups", TIMEOUT)
        .require(|| {
            let brokers = wait_for_report(site, host)?.infrastructure.brokers;
            let has_copy = brokers
                .iter()
                .any(|it| it.in_sync && names.contains(&it.name));
            Ok(if has_copy { Vec::new() } else { names.to_vec() })
        })
}

/// Starts the broker's rollout of its settings, and waits for it. A restored broker stays paused for everything else.
pub(super) fn roll_out(
    site: &Site<'_>,
    host: &str,
    skip: &[String],
    is_restored: bool,
) -> Result<()> {
    // A new rollout retries blocked clusters at once. There may be none to cancel.
    let _ = fleet(site, host, &["reconfigure", "--cancel"]);
    let skip = skip.iter().flat_map(|it| ["--skip", it]);
    fleet(
        site,
        host,
        &Vec::from_iter(["reconfigure", "--parallel", "4"].into_iter().chain(skip)),
    )?;
    // After an interruption, the operator may have resumed the fleet.
    if !is_restored || !wait_for_report(site, host)?.paused {
        return wait_for_settings(site, host);
    }
    fleet(site, host, &["pause", "--allow-reconfigure"])?;
    wait_for_settings(site, host).and(fleet(site, host, &["pause"]).map(drop))
}

fn wait_for_settings(site: &Site<'_>, host: &str) -> Result<()> {
    let clock = &site.environment.clock;
    let (mut done, mut since) = (0, clock.now());
    site.poll(host, "the clusters", TIMEOUT).require(|| {
        let rollout = wait_for_report(site, host)?
            .reconfiguration
            .context("the broker has no rollout of settings")?;
        if rollout.upgraded > done {
            (done, since) = (rollout.upgraded, clock.now());
        }
        let left = remaining(&rollout)?;
        ensure!(clock.now() < since + MAX_STALL, "{STUCK}{}", listed(&left));
        Ok(left)
    })
}

/// A router that is down would fail a rollout's checks, and stop it.
pub(crate) fn wait_for_rollouts(site: &Site<'_>, host: &str) -> Result<()> {
    site.poll(host, "the broker's rollouts", MAX_STALL)
        .require(|| {
            // A broker that is down changes nothing.
            let rollouts = report(site, host)
                .into_iter()
                .flat_map(Fleet::into_rollouts);
            let running = rollouts.filter(|it| it.state == FleetUpgradeState::Running);
            Ok(running
                .flat_map(|it| {
                    it.waiting
                        .into_iter()
                        .filter(|it| it.reason == Obstacle::Queue)
                        .map(|it| it.cluster)
                        .chain(it.upgrading)
                })
                .collect())
        })
}

pub(crate) fn report(site: &Site<'_>, host: &str) -> Result<Fleet> {
    let end = site.try_run(host, fleet_query(), "", 60)?;
    serde_json::from_str(&end.stdout)
        .ok()
        .with_context(|| untrusted::line(&end.stderr))
}

/// As [`report`], but it outlasts a restart of the broker, which then continues its work from the store.
fn wait_for_report(site: &Site<'_>, host: &str) -> Result<Fleet> {
    site.poll(host, "the broker", MAX_RESTART)
        .retry(|| report(site, host))?
}

/// The clusters to wait for. It fails if the others cannot follow without the operator.
fn remaining(rollout: &FleetUpgrade) -> Result<Vec<String>> {
    let (soon, stuck): (Vec<_>, Vec<_>) = rollout
        .waiting
        .iter()
        .partition(|it| it.until.is_none() && it.reason != Obstacle::Paused);
    let active = Vec::from_iter(
        rollout
            .upgrading
            .iter()
            .chain(soon.iter().map(|it| &it.cluster))
            .cloned(),
    );
    let failures = rollout
        .failure
        .iter()
        .chain(&rollout.blocked)
        .map(|it| (&it.cluster, it.error.clone()));
    let stuck = failures.chain(stuck.iter().map(|it| (&it.cluster, it.reason.to_string())));
    let stuck = Vec::from_iter(
        stuck.map(|(cluster, reason)| untrusted::line(&format!("{cluster}: {reason}"))),
    );
    match rollout.state {
        FleetUpgradeState::Done => Ok(Vec::new()),
        FleetUpgradeState::Running if !active.is_empty() || stuck.is_empty() => Ok(active),
        _ => bail!("{STUCK}{}", listed(&stuck)),
    }
}
