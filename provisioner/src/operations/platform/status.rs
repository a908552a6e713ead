//! The health of the platform.

use std::collections::BTreeMap;
use std::time::Duration;

use agent::call::Call;
use anyhow::Result;
use broker::fleet::{Fleet, Totals};
use serde::Serialize;

use super::{Wanted, installed};
use crate::checks::health;
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::pki::LIFETIME;
use crate::model::plan::Seen;
use crate::model::problem::{Code, Problem, messages};
use crate::model::render::platform::{Platform, words};
use crate::model::state::isolation::guard;
use crate::model::target::{Remedy, Target};
use crate::model::untrusted;
use crate::operations::status::{HostStatus, of_hosts};
use crate::phases::platform::{FLEET, fleet_query, is_bundle_damaged};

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
    #[serde(serialize_with = "messages")]
    pub(crate) broker_problems: Vec<Problem>,
    /// Every problem.
    pub problems: Vec<Problem>,
}

impl PlatformStatus {
    /// What keeps the edge hosts from serving.
    fn of_hosts(&self) -> Vec<Problem> {
        let hosts = self.hosts.iter().map(|it| (it.name.as_str(), &it.problems));
        let sections = hosts.chain(self.etcd.iter().map(|it| ("etcd", &it.problems)));
        sections
            .flat_map(|(name, problems)| problems.iter().map(|it| it.on(name)))
            .collect()
    }
}

/// Checks every edge host, and requests the broker through its router. Changes nothing.
///
/// # Errors
/// If no reachable host has the platform.
pub fn status(wanted: &Wanted, environment: &Environment<'_>) -> Result<PlatformStatus, Error> {
    let (site, unreachable) = Site::reach(&wanted.spec, None, environment)?;
    let reasons = String::from_iter(
        unreachable
            .iter()
            .map(|(host, reason)| format!("{host}: {reason}\n")),
    );
    inspect(wanted, &site, &unreachable).map_err(|it| Error::StepFailed(format!("{reasons}{it:#}")))
}

/// Waits until the edge hosts serve.
pub(crate) fn wait(wanted: &Wanted, site: &Site<'_>) -> Result<()> {
    site.poll(&site.spec.name, "the routers to serve", TIMEOUT)
        .require(|| {
            let status = inspect(wanted, site, &BTreeMap::new())?;
            Ok(status.of_hosts().iter().map(Problem::to_string).collect())
        })
}

fn inspect(
    wanted: &Wanted,
    site: &Site<'_>,
    unreachable: &BTreeMap<String, String>,
) -> Result<PlatformStatus> {
    let probe = words(&format!(
        "/usr/local/bin/provisioner platform probe {}",
        site.spec.dns.zone
    ));
    let found = wanted.look_at_platform(
        site,
        &[
            ("probe".to_owned(), Call::Command(probe)),
            (FLEET.to_owned(), Call::Command(fleet_query())),
        ]
        .into(),
    )?;
    let view = wanted.view(&found);
    let platform = installed(&view)?;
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
    let broker_problems = match &fleet {
        Some(fleet) if fleet.store_connected => {
            fleet.problems.iter().map(|it| it.message.clone()).collect()
        }
        _ => vec![
            "it does not respond or has no store, so no cluster is ordered or repaired".to_owned(),
        ],
    };

    let mut broker_problems = Vec::from_iter(
        broker_problems
            .into_iter()
            .map(|it| Code::Broker.at("broker", false, it)),
    );
    if fleet.as_ref().is_some_and(|fleet| fleet.paused) {
        let paused = Code::Broker.at("broker", false, "the fleet is paused");
        broker_problems.push(paused.with_remedy(&view.target, Remedy::Resume));
    }
    let expiries = broker
        .into_iter()
        .flat_map(|it| it.facts.authorities.values().flatten());
    broker_problems.extend(
        expiries
            .min()
            .filter(|it| **it < view.known.now + LIFETIME)
            .map(|_| {
                Code::CertificateExpiry.at(
                    "broker",
                    false,
                    "the platform's CAs expire within a year",
                )
            }),
    );
    let etcd = platform.has_etcd.then(|| health::etcd::Report::of(&view));
    let mut status = PlatformStatus {
        problems: Vec::new(),
        healthy: false,
        hosts,
        etcd,
        broker: platform.broker.name,
        fleet: fleet.map(|it| it.totals),
        broker_problems,
    };
    status.problems = [status.of_hosts(), status.broker_problems.clone()].concat();
    status.healthy = status.problems.is_empty();
    Ok(status)
}

fn problems(platform: &Platform, seen: &Seen<'_>) -> Vec<Problem> {
    let mut problems = match seen.facts.answer("probe") {
        Some(lines) => lines
            .lines()
            .map(|it| Code::Router.problem(untrusted::line(it)))
            .collect(),
        None => vec![Code::NotChecked.problem("its router could not be checked")],
    };
    let apply = |code: Code, what| {
        code.problem(what)
            .with_remedy(&Target::Platform, Remedy::Apply)
    };
    if seen.is_half_changed() {
        let what =
            "a change is unfinished, and may not survive a reboot; check the file for its cause";
        problems.push(apply(Code::Component, what));
    }
    if platform
        .source
        .bundles
        .iter()
        .any(|it| is_bundle_damaged(seen.facts, it))
    {
        problems.push(apply(Code::Bundle, "a bundle of the broker lacks files"));
    }
    let conntrack = guard(seen.facts).and_then(|it| it.conntrack_warning());
    problems.extend(conntrack.map(|it| Code::Firewall.problem(it)));
    if !platform.record.routers.contains(&seen.host.address) {
        problems.push(apply(
            Code::Router,
            "not every cluster admits its router yet",
        ));
    }
    problems
}
