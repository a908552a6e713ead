//! The health of the platform.

use std::collections::BTreeMap;
use std::time::Duration;

use agent::call::Call;
use anyhow::Result;
use broker::fleet::{Fleet, Totals};
use broker::model::infrastructure::{Infrastructure, OffsiteBackup};
use config::broker::parse_settings;
use daemon::timestamp::{from_unix_seconds, rfc3339_seconds};
use serde::Serialize;

use super::{Wanted, installed, patches, scheduled};
use crate::checks::health::{self, delegation};
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::pki::LIFETIME;
use crate::model::plan::Seen;
use crate::model::problem::{Code, Problem, messages};
use crate::model::state::isolation::guard;
use crate::model::target::{Remedy, Target};
use crate::model::untrusted;
use crate::operations::status::{HostStatus, of_hosts};
use crate::phases::etcd::{is_asleep, recovery};
use crate::platform::backup::BACKUPS;
use crate::platform::model::broker::OPENSTACK;
use crate::platform::model::{PROVISIONER, Platform, Record, words};
use crate::platform::phases::{FLEET, fleet_query, is_bundle_damaged, unrevoked};
use crate::platform::planning::pending::{PendingWork, RunMarker, Situation, pending_work};

/// Covers the first certificate from an ACME CA.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The name of the query for a host's version of Gatehouse.
const FREE_SPACE: &str = "free-space";
const PATCHES: &str = "patches";
const VERSION: &str = "gatehouse-version";

/// It serializes to the output of `provisioner platform status --json`.
#[derive(Debug, Serialize)]
pub struct PlatformStatus {
    /// Whether no host, etcd, the brokers, the zone's delegation or the scheduled backups have a problem. Clusters do not count.
    pub healthy: bool,
    pub(crate) hosts: Vec<HostStatus>,
    /// The version and commit of Gatehouse on each host that reports them.
    pub(crate) versions: BTreeMap<String, String>,
    pub(crate) etcd: Option<health::etcd::Report>,
    /// The host of the broker that runs the tasks.
    pub(crate) broker: String,
    /// As that broker reports it.
    #[serde(flatten)]
    pub(crate) infrastructure: Infrastructure,
    /// `None` unless the edge hosts serve the zone.
    pub(crate) dns: Option<delegation::Report>,
    /// What is unwise, but not broken.
    pub(crate) warnings: Vec<String>,
    /// `None` if the broker does not respond.
    pub(crate) fleet: Option<Totals>,
    #[serde(serialize_with = "messages")]
    pub(crate) broker_problems: Vec<Problem>,
    /// Every problem.
    pub problems: Vec<Problem>,
}

impl PlatformStatus {
    /// What keeps the edge hosts from serving, each with the name of its host or of etcd.
    fn host_problems(&self) -> impl Iterator<Item = (&str, &Problem)> {
        let hosts = self.hosts.iter().map(|it| (it.name.as_str(), &it.problems));
        let sections = hosts.chain(self.etcd.iter().map(|it| ("etcd", &it.problems)));
        sections.flat_map(|(name, problems)| problems.iter().map(move |it| (name, it)))
    }

    fn of_hosts(&self) -> Vec<Problem> {
        Vec::from_iter(self.host_problems().map(|(name, problem)| problem.on(name)))
    }

    /// One line for each problem, with all hosts that have it.
    fn obstacles(&self) -> Vec<String> {
        let problems = self
            .host_problems()
            .map(|(host, problem)| (host, problem.to_string()));
        let lines = group_hosts(problems).map(|(problem, hosts)| format!("{hosts}: {problem}"));
        lines.collect()
    }

    /// Each version of Gatehouse, with a list of the hosts that run it.
    pub(crate) fn hosts_by_version(&self) -> impl Iterator<Item = (&String, String)> {
        group_hosts(
            self.versions
                .iter()
                .map(|(host, version)| (host.as_str(), version)),
        )
    }
}

/// Each distinct value, with a comma-separated list of the hosts that have it.
fn group_hosts<'a, T: Ord>(
    values: impl Iterator<Item = (&'a str, T)>,
) -> impl Iterator<Item = (T, String)> {
    let mut groups = BTreeMap::<T, Vec<&str>>::new();
    for (host, value) in values {
        groups.entry(value).or_default().push(host);
    }
    groups
        .into_iter()
        .map(|(value, hosts)| (value, hosts.join(", ")))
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
    let mut status = inspect(wanted, &site, &unreachable)
        .map_err(|it| Error::StepFailed(format!("{reasons}{it:#}")))?;
    if wanted.source()?.spec.openstack.is_some() {
        status
            .warnings
            .extend(check_openstack(&site, &status.broker));
    }
    status.dns = check_delegation(wanted)?;
    if let Some(report) = &status.dns {
        status.problems.extend(
            report
                .problems
                .iter()
                .map(|it| Code::Domain.at("dns", false, it)),
        );
        status.warnings.extend_from_slice(&report.warnings);
        status.healthy = status.problems.is_empty();
    }
    Ok(status)
}

/// The broker asks the cloud only when it needs to, so nothing else shows that a credential has expired.
fn check_openstack(site: &Site<'_>, broker: &str) -> Option<String> {
    let check = [PROVISIONER, "openstack", "--file", OPENSTACK, "check"];
    let error = site.run(broker, &check, "").err()?;
    let reason = untrusted::line(&format!("{error:#}"));
    Some(format!(
        "the check of OpenStack on {broker} has failed, so orders and replacements may fail: {reason}"
    ))
}

fn check_delegation(wanted: &Wanted) -> Result<Option<delegation::Report>> {
    let spec = &wanted.source()?.spec;
    if spec.served_dns().is_none() {
        return Ok(None);
    }
    let resolvers = parse_settings(&spec.catalog.value.cluster)?
        .dns
        .public_resolvers;
    Ok(Some(delegation::check(spec, &resolvers)))
}

/// Waits until the edge hosts serve.
pub(crate) fn wait(wanted: &Wanted, site: &Site<'_>) -> Result<()> {
    site.poll(&site.spec.name, "the routers to serve", TIMEOUT)
        .require(|| {
            let mut status = inspect(wanted, site, &BTreeMap::new())?;
            // The member of a host that is left out is down.
            status
                .etcd
                .take_if(|_| site.masters().any(|it| site.host(it).is_err()));
            let mut problems = status.obstacles();
            // A missing delegation is the usual reason for a missing certificate.
            if !problems.is_empty() && let Some(report) = check_delegation(wanted)? {
                let condition = match report.parent {
                    None => Some("cannot be checked from here"),
                    Some(_) => (!report.problems.is_empty()).then_some("is missing or wrong"),
                };
                let hint = |it| format!("the zone's delegation {it}, and `provisioner platform check` prints its records");
                problems.splice(..0, condition.map(hint));
            }
            Ok(problems)
        })
}

fn inspect(
    wanted: &Wanted,
    site: &Site<'_>,
    unreachable: &BTreeMap<String, String>,
) -> Result<PlatformStatus> {
    let probe = words(&format!(
        "{PROVISIONER} platform probe {}",
        site.spec.dns.zone
    ));
    let version = words(&format!("{PROVISIONER} --version"));
    let free_space = words(&format!("df --block-size=1 --output=avail {BACKUPS}/"));
    let found = wanted.look_at_platform(
        site,
        &[
            (FREE_SPACE.to_owned(), Call::Command(free_space)),
            ("probe".to_owned(), Call::Command(probe)),
            (VERSION.to_owned(), Call::Command(version)),
            (PATCHES.to_owned(), Call::File(patches::State::path())),
            (FLEET.to_owned(), Call::Command(fleet_query())),
        ]
        .into(),
    )?;
    let mut view = wanted.view(&found);
    let platform = installed(&view)?;
    view.peers
        .retain(|it| !platform.record.absent.contains(&it.name));
    let mut hosts = of_hosts(&view, unreachable);
    let versions = BTreeMap::from_iter(view.hosts.iter().filter_map(|seen| {
        let version = seen
            .facts
            .answer(VERSION)?
            .trim()
            .strip_prefix("provisioner ")?;
        Some((seen.host.name.clone(), untrusted::line(version)))
    }));
    for (status, seen) in hosts.iter_mut().zip(&view.hosts) {
        status.problems.extend(problems(&platform, seen));
        // The backups may have a file system of their own. A host without a broker has no such directory.
        let free = seen.facts.answer(FREE_SPACE);
        let free = free.and_then(|output| output.lines().last()?.trim().parse().ok());
        status.free_bytes = free.unwrap_or(status.free_bytes);
    }
    for host in &mut hosts {
        let has_router = platform
            .source
            .spec
            .routers
            .iter()
            .any(|it| it.name == host.name);
        host.role = if has_router { "edge" } else { "internal" };
    }
    let broker = view
        .hosts
        .iter()
        .find(|it| it.host.name == platform.broker.name);
    let reports = view
        .masters()
        .filter(|it| platform.brokers().any(|host| host.name == it.host.name));
    let reports = reports.filter_map(|it| {
        Some((
            &it.host.name,
            serde_json::from_str::<Fleet>(&it.facts.commands.get(FLEET)?.stdout).ok()?,
        ))
    });
    let mut reports = Vec::from_iter(reports);
    // The leader's comes last.
    reports
        .sort_by_key(|(name, it)| (it.store_connected, it.infrastructure.leader() == Some(name)));
    let fleet = reports.pop().map(|it| it.1);
    let mut infrastructure = fleet
        .as_ref()
        .map(|it| it.infrastructure.clone())
        .unwrap_or_default();
    // The store lists a dead broker until its lease expires, and for as long as it has no quorum.
    let is_connected = fleet.as_ref().is_some_and(|it| it.store_connected);
    let is_reached = |name: &String| view.hosts.iter().any(|it| it.host.name == *name);
    infrastructure
        .brokers
        .retain(|it| is_connected && is_reached(&it.name));
    let mut broker_problems: Vec<String> = match &fleet {
        Some(fleet) if fleet.store_connected => {
            fleet.problems.iter().map(|it| it.message.clone()).collect()
        }
        _ => vec![
            "it does not respond or has no store, so no cluster is ordered or repaired".to_owned(),
        ],
    };
    for (name, report) in &reports {
        let own = report
            .problems
            .iter()
            .filter(|it| it.source == "replication");
        broker_problems.extend(own.map(|it| format!("on {name}: {}", it.message)));
    }
    let mut warnings = Vec::new();
    if let Some(fleet) = fleet.as_ref().filter(|it| it.store_connected) {
        broker_problems.extend(replication_problems(&platform, &infrastructure));
        let is_scheduled = platform.source.spec.backups.is_some();
        let finding = backup_problem(
            infrastructure.offsite_backup.as_ref(),
            is_scheduled,
            fleet.now,
        );
        let finding = finding.or_else(|| {
            outdated_backup(
                infrastructure.offsite_backup.as_ref()?,
                &platform.record,
                is_scheduled,
            )
        });
        if is_scheduled {
            &mut broker_problems
        } else {
            &mut warnings
        }
        .extend(finding);
        let is_full = infrastructure.pool.is_some_and(|it| it.free == 0);
        warnings.extend(
            is_full
                .then(|| "the pool has no free host, so orders and replacements fail".to_owned()),
        );
    }
    // These are not among the hosts' problems, which `apply` waits for.
    for seen in &view.hosts {
        let state = seen.facts.answer(PATCHES);
        let Some(state) = state.and_then(|it| serde_json::from_str::<patches::State>(it).ok())
        else {
            continue;
        };
        let name = &seen.host.name;
        broker_problems.extend(state.patches.failure.map(|it| {
            format!(
                "the security updates of {name} have failed ({}): see `journalctl -u gatehouse-patch` there",
                untrusted::line(&it.message)
            )
        }));
        warnings.extend(state.postponed.map(|it| {
            format!(
                "the security updates of {name} were postponed: {}",
                untrusted::line(&it)
            )
        }));
    }
    let pending = pending_work(&view, &platform.record);
    let remedy = pending.as_ref().map_or_else(
        || RunMarker::default().advise_apply(unreachable.keys()),
        PendingWork::remedy,
    );
    // A tenant can keep its own worker unreachable, so this does not make the platform unhealthy.
    let unrevoked = unrevoked::listed(&view, &platform.source.spec);
    if !unrevoked.is_empty() {
        warnings.push(format!(
            "the broker's old SSH key may still be valid on {}, which a rotation could not reach: when that is fixed, {remedy}",
            unrevoked.join(", ")
        ));
    }
    let names_quorum = pending
        .as_ref()
        .is_some_and(|work| matches!(work.situation, Situation::LostQuorum { .. }));
    if platform.has_etcd && is_asleep(&view) && !names_quorum {
        broker_problems.push(format!(
            "etcd has no quorum, so routers serve their last known routes and no broker works: {remedy}"
        ));
    }
    let mut cas = view.masters().flat_map(|it| it.facts.authorities.values());
    if pending.is_none() && cas.any(|it| it.len() > 1) {
        broker_problems.push(format!("a rotation of the CAs is unfinished: {remedy}"));
    }
    broker_problems.extend(pending.map(|work| work.to_string()));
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
                    "the platform's CAs expire within a year: run `provisioner platform rotate cas`",
                )
            }),
    );
    let mut etcd = platform.has_etcd.then(|| health::etcd::Report::of(&view));
    let plain_apply = Target::Platform.advise(Remedy::Apply);
    let sections = hosts.iter_mut().map(|host| &mut host.problems);
    for problem in sections
        .chain(etcd.iter_mut().map(|report| &mut report.problems))
        .flatten()
    {
        problem.replace_remedy(&plain_apply, &remedy);
    }
    let mut status = PlatformStatus {
        problems: Vec::new(),
        healthy: false,
        hosts,
        versions,
        etcd,
        broker: infrastructure
            .leader()
            .map_or(platform.broker.name, str::to_owned),
        infrastructure,
        dns: None,
        warnings,
        fleet: fleet.map(|it| it.totals),
        broker_problems,
    };
    status.problems = [status.of_hosts(), status.broker_problems.clone()].concat();
    status.healthy = status.problems.is_empty();
    Ok(status)
}

fn replication_problems(platform: &Platform, found: &Infrastructure) -> Vec<String> {
    if !platform.record.has_shared_broker {
        return Vec::new();
    }
    let problem = |name: &String| match found.brokers.iter().find(|it| it.name == *name) {
        None => Some(format!(
            "the broker on {name} is not running, or has no store"
        )),
        Some(it) if !it.in_sync => Some(format!(
            "the broker on {name} does not have all backups yet, and cannot take over"
        )),
        Some(_) => None,
    };
    let leaderless = found
        .leader()
        .is_none()
        .then(|| "no broker leads, so no task runs".to_owned());
    platform
        .brokers()
        .filter_map(|it| problem(&it.name))
        .chain(leaderless)
        .collect()
}

fn backup_problem(state: Option<&OffsiteBackup>, is_scheduled: bool, now: u64) -> Option<String> {
    if let Some(error) = state
        .and_then(|it| it.error.as_ref())
        .filter(|_| is_scheduled)
    {
        return Some(format!("the last off-site backup failed: {error}"));
    }
    if state
        .and_then(|it| it.damaged)
        .is_some_and(|since| since.abs_diff(now) < 86_400)
    {
        return Some("the off-site repository was damaged, so a new one has taken its place, and older backups may be unreadable: check its storage".to_owned());
    }
    let advice = if is_scheduled {
        "see the journal of gatehouse-offsite-backup on the leader"
    } else {
        "give `backups` a repository"
    };
    match state.and_then(|it| it.taken) {
        _ if state.is_some_and(|it| it.is_recent(now)) => None,
        Some(taken) => Some(format!(
            "the newest off-site backup is from {}: {advice}",
            rfc3339_seconds(from_unix_seconds(taken))
        )),
        None if is_scheduled => Some(
            "there is no off-site backup yet; the first starts within a minute of `apply`"
                .to_owned(),
        ),
        None => Some(format!(
            "there is no off-site backup, so the loss of these hosts loses all records and backups: {advice}"
        )),
    }
}

/// A restore from a backup that precedes a rotation has to replace all secrets again.
fn outdated_backup(state: &OffsiteBackup, record: &Record, is_scheduled: bool) -> Option<String> {
    let (is_outdated, advice) = match is_scheduled {
        true => (
            record.secrets_serial > 0 && scheduled::is_behind(state, record),
            "the next one starts within a minute",
        ),
        false => (
            state.taken? < record.secrets_serial,
            "run `provisioner platform backup create`",
        ),
    };
    is_outdated.then(|| {
        format!("the newest off-site backup precedes the last rotation or recovery: {advice}")
    })
}

fn problems(platform: &Platform, seen: &Seen<'_>) -> Vec<Problem> {
    let has_router = platform.has_router(seen.host);
    let mut problems = match seen.facts.answer("probe") {
        _ if !has_router => Vec::new(),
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
    if platform.has_etcd && seen.role.is_master() && recovery::keeps_failing(seen.facts) {
        let what = "its etcd member fails at every start; while the others have a quorum, it can rejoin without its data";
        problems.push(apply(Code::EtcdData, what));
    }
    if seen.is_half_changed() {
        let what =
            "a change is unfinished, and may not survive a reboot; check the file for its cause";
        problems.push(apply(Code::Component, what));
    }
    if platform
        .source
        .bundle_files
        .keys()
        .any(|it| is_bundle_damaged(seen.facts, it))
    {
        problems.push(apply(Code::Bundle, "a bundle of the broker lacks files"));
    }
    let conntrack = guard(seen.facts).and_then(|it| it.conntrack_warning());
    problems.extend(conntrack.map(|it| Code::Firewall.problem(it)));
    if platform.record.absent.contains(&seen.host.name) {
        problems.push(apply(
            Code::Component,
            "it was left out of a change, and is cut off from the other hosts",
        ));
    }
    if has_router && !platform.record.routers.contains(&seen.host.address) {
        problems.push(apply(
            Code::Router,
            "not every cluster admits its router yet",
        ));
    }
    problems
}
