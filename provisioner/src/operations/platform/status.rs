//! The health of the platform.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use broker::fleet::{Fleet, Totals};
use serde::Serialize;

use super::{WantedPlatform, installed};
use crate::checks::health;
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::pki::LIFETIME;
use crate::model::plan::Seen;
use crate::model::render::platform::{Platform, words};
use crate::model::state::isolation::guard;
use crate::model::untrusted;
use crate::operations::status::{HostStatus, of_hosts};
use crate::phases::platform::{FLEET, fleet_query};

/// Covers the first certificate from an ACME CA.
const TIMEOUT: Duration = Duration::from_secs(300);

/// It serializes to the output of `provisioner platform status --json`.
#[derive(Debug, Serialize)]
pub struct PlatformStatus {
    /// Whether no edge host, etcd or the broker has a problem. Clusters do not count.
    pub healthy: bool,
    pub(crate) hosts: Vec<HostStatus>,
    pub(crate) etcd: Option<health::etcd::Report>,
    /// The broker's host.
    pub(crate) broker: String,
    /// `None` if the broker does not respond.
    pub(crate) fleet: Option<Totals>,
    pub(crate) broker_problems: Vec<String>,
}

impl PlatformStatus {
    /// What keeps the edge hosts from serving.
    fn problems(&self) -> Vec<String> {
        let hosts = self.hosts.iter().flat_map(|host| {
            host.problems
                .iter()
                .map(|it| format!("{}: {it}", host.name))
        });
        hosts
            .chain(self.etcd.iter().flat_map(|it| it.problems.clone()))
            .collect()
    }
}

/// Checks every edge host, and requests the broker through its router. Changes nothing.
///
/// # Errors
/// If no reachable host has the platform.
pub fn status(
    wanted: &WantedPlatform,
    environment: &Environment<'_>,
) -> Result<PlatformStatus, Error> {
    let (site, unreachable) = Site::reach(&wanted.spec().edge, None, environment)?;
    let reasons = String::from_iter(
        unreachable
            .iter()
            .map(|(host, reason)| format!("{host}: {reason}\n")),
    );
    inspect(wanted, &site, &unreachable).map_err(|it| Error::StepFailed(format!("{reasons}{it:#}")))
}

/// Waits until the edge hosts serve.
pub(super) fn wait(wanted: &WantedPlatform, site: &Site<'_>) -> Result<PlatformStatus> {
    let mut status = None;
    site.poll(&site.spec.name, "the routers to serve", TIMEOUT)
        .require(|| {
            Ok(status
                .insert(inspect(wanted, site, &BTreeMap::new())?)
                .problems())
        })?;
    Ok(status.expect("a wait that succeeds has made an attempt"))
}

fn inspect(
    wanted: &WantedPlatform,
    site: &Site<'_>,
    unreachable: &BTreeMap<String, String>,
) -> Result<PlatformStatus> {
    let probe = words(&format!(
        "/usr/local/bin/provisioner platform probe {}",
        site.spec.dns.zone
    ));
    let found = wanted.look(
        site,
        &[
            ("probe".to_owned(), probe),
            (FLEET.to_owned(), fleet_query()),
        ]
        .into(),
    )?;
    let (view, platform) = installed(wanted, site, &found)?;
    let mut hosts = of_hosts(&view, unreachable);
    for (status, seen) in hosts.iter_mut().zip(&view.hosts) {
        status.problems.extend(problems(&platform, seen));
    }
    hosts.iter_mut().for_each(|it| it.role = "edge");
    let broker = view
        .hosts
        .iter()
        .find(|it| it.host.name == platform.broker.name);
    let fleet = broker
        .and_then(|it| serde_json::from_str::<Fleet>(&it.facts.commands.get(FLEET)?.stdout).ok());
    let mut broker_problems = match &fleet {
        Some(fleet) if fleet.store_connected => {
            fleet.problems.iter().map(|it| it.message.clone()).collect()
        }
        _ => vec![
            "it does not respond or has no store, so no cluster is ordered or repaired".to_owned(),
        ],
    };
    broker_problems.extend(
        fleet
            .iter()
            .filter(|it| it.paused)
            .map(|_| "the fleet is paused: run `provisioner fleet resume` on its host".to_owned()),
    );
    let expiries = broker
        .into_iter()
        .flat_map(|it| it.facts.authorities.values().flatten());
    broker_problems.extend(
        expiries
            .min()
            .filter(|it| **it < view.known.now + LIFETIME)
            .map(|_| "the platform's CAs expire within a year".to_owned()),
    );
    let etcd = platform.has_etcd.then(|| health::etcd::Report::of(&view));
    let status = PlatformStatus {
        healthy: false,
        hosts,
        etcd,
        broker: platform.broker.name,
        fleet: fleet.map(|it| it.totals),
        broker_problems,
    };
    Ok(PlatformStatus {
        healthy: status.problems().is_empty() && status.broker_problems.is_empty(),
        ..status
    })
}

fn problems(platform: &Platform, seen: &Seen<'_>) -> Vec<String> {
    let mut problems = match seen.facts.answer("probe") {
        Some(lines) => lines.lines().map(untrusted::line).collect(),
        None => vec!["its router could not be checked".to_owned()],
    };
    problems.extend(seen.is_half_changed().then(|| "a change is unfinished, and may not survive a reboot: correct the file, and run `provisioner platform apply`".to_owned()));
    problems.extend(guard(seen.facts).and_then(|it| it.conntrack_warning()));
    if !platform.record.routers.contains(&seen.host.address) {
        problems.push(
            "not every cluster admits its router yet: run `provisioner platform apply`".to_owned(),
        );
    }
    problems
}
