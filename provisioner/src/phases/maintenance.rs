//! Rolling maintenance: one host at a time is drained, patched, rebooted if necessary, and returned to service.

use std::collections::BTreeSet;

use agent::facts::{Machine, Query};
use agent::layout::MASTER_UNITS;
use anyhow::{Context as _, Result, bail, ensure};

use super::security_updates::UNIT;
use super::{Phase, etcd, nodes, sizes, transient_unit};
use crate::host::site::Site;
use crate::host::wait::unless;
use crate::model::plan::action::Maintenance;
use crate::model::plan::{Action, Plan, Seen, Step, View};
use crate::model::render::{self, registrar};
use crate::model::target::Remedy;
use crate::model::untrusted;
use crate::platform;

/// The steps for these hosts, or for all if none is named. Masters come first, and of them etcd's leader last.
///
/// # Errors
/// If a host would go down while another one is unhealthy.
pub(crate) fn plan(view: &View<'_>, only: &BTreeSet<String>, always_reboots: bool) -> Result<Plan> {
    if let Some(name) = only
        .iter()
        .find(|name| view.spec.hosts().all(|it| it.1.name != **name))
    {
        bail!("the {} file has no host {name}", view.target.noun());
    }
    let (apply, status) = (
        view.target.advise(Remedy::Apply),
        view.target.command("status"),
    );
    ensure!(
        view.leaving.is_empty(),
        "a host has yet to be removed: {apply} first"
    );
    if let Some(seen) = view.hosts.iter().find(|it| it.is_half_changed()) {
        bail!(
            "a change to {} is unfinished, and may not survive a reboot: {apply} first",
            seen.host.name
        );
    }
    let reason = |seen: &Seen<'_>| match () {
        () if !only.is_empty() && !only.contains(&seen.host.name) => None,
        () if !view.spec.maintenance.command.is_empty() => Some("`maintenance.command` is set"),
        () if always_reboots => Some("a reboot was requested"),
        () if seen.facts.machine.needs_reboot => Some("an update needs a reboot"),
        () => is_drained(view, seen).then_some("it is still drained"),
    };
    let unhealthy = Vec::from_iter(view.hosts.iter().filter(|it| !is_healthy(view, it)));
    // An interrupted run leaves one such host, which goes first.
    let can_resume = |seen: &&Seen<'_>| {
        reason(seen).is_some() && units(view, seen).iter().all(|it| seen.facts.has_own(it))
    };
    ensure!(
        unhealthy.len() < 2 && unhealthy.iter().all(can_resume),
        "not healthy: {}. See `{status}`, and {apply} first",
        Vec::from_iter(unhealthy.iter().map(|it| it.host.name.as_str())).join(", ")
    );
    let mut hosts = Vec::from_iter(view.hosts.iter().filter_map(|it| Some((it, reason(it)?))));
    hosts.sort_by_key(|(it, _)| {
        (
            is_healthy(view, it),
            it.role.is_worker(),
            view.etcd_on(it).leads(),
        )
    });
    let steps = hosts
        .into_iter()
        .flat_map(|(seen, reason)| steps(view, seen, reason, always_reboots));
    Ok(Plan {
        steps: steps.map(Step::alone).collect(),
        ..Plan::default()
    })
}

fn steps(view: &View<'_>, seen: &Seen<'_>, reason: &str, always_reboots: bool) -> Vec<Step> {
    let name = &seen.host.name;
    let takes_pods = |it: &Seen<'_>| {
        it.host.name != *name
            && view
                .cluster
                .node(&it.host.name)
                .is_some_and(|it| it.vacated || !it.cordoned)
    };
    let drains = view.runs_pods(seen.role) && view.workers().any(takes_pods);
    let what = match (view.spec.maintenance.command.is_empty(), always_reboots) {
        (true, true) => "reboot",
        (true, false) => "reboot if necessary",
        (false, true) => "patch and reboot",
        (false, false) => "patch, and reboot if necessary",
    };
    let mut units = units(view, seen);
    // A worker announces its routes again once its ingress pod is ready.
    units.retain(|it| !drains || *it != registrar::UNIT);
    let action = Action::Maintain(Maintenance {
        always_reboots,
        units,
    });
    let mut steps =
        Vec::from_iter(drains.then(|| nodes::leaving_step(Phase::Maintenance, view, name, reason)));
    steps.push(
        Step::new(Phase::Maintenance, name, what, reason, action)
            .interrupting("everything on the host while it reboots"),
    );
    if drains || is_drained(view, seen) {
        steps.push(nodes::return_step(Phase::Maintenance, name));
    } else if view.runs_pods(seen.role) {
        for (what, change) in [
            ("wait until its pods are ready", nodes::Change::Settle),
            ("wait for its ingress pod", nodes::Change::Serve),
        ] {
            steps.push(Step::new(
                Phase::Maintenance,
                name,
                what,
                "no other worker can take its pods",
                Action::Node(change),
            ));
        }
    }
    steps
}

fn units(view: &View<'_>, seen: &Seen<'_>) -> Vec<&'static str> {
    render::components(&view.context(seen))
        .iter()
        .filter_map(|it| it.unit)
        .collect()
}

fn is_drained(view: &View<'_>, seen: &Seen<'_>) -> bool {
    view.cluster
        .node(&seen.host.name)
        .is_some_and(|it| it.vacated)
}

fn is_healthy(view: &View<'_>, seen: &Seen<'_>) -> bool {
    let units = units(view, seen);
    let is_member = view.runs_pods(seen.role) || units.contains(&render::etcd::UNIT);
    units.iter().all(|it| seen.facts.is_active(it))
        && !is_drained(view, seen)
        && (!is_member || view.cluster.is_up(seen.role, &seen.host.name) == Some(true))
}

/// Runs [`Action::Maintain`].
pub(crate) fn run(site: &Site<'_>, host: &str, what: &Maintenance) -> Result<()> {
    patch(site, host)?;
    let before = machine(site, host)?;
    if what.always_reboots || before.needs_reboot {
        // A member may have failed since the plan was made.
        resume(site, host, what)?;
        stop_serving(site, host, what)?;
        reboot(site, host, &before.boot)?;
    }
    resume(site, host, what)
}

fn machine(site: &Site<'_>, host: &str) -> Result<Machine> {
    Ok(site.facts(host, Query::default())?.machine)
}

fn patch(site: &Site<'_>, host: &str) -> Result<()> {
    let settings = &site.spec.maintenance;
    let seconds = settings.timeout.as_secs().max(1);
    if let Err(log) = transient_unit::run(site, host, UNIT, &settings.command, seconds)? {
        bail!("`maintenance.command` failed, or exceeded `maintenance.timeout` ({seconds} s){log}");
    }
    Ok(())
}

/// The units stay enabled, so they start with the host.
fn stop_serving(site: &Site<'_>, host: &str, what: &Maintenance) -> Result<()> {
    if what.units.contains(&render::etcd::UNIT) {
        etcd::step_down(site, host);
    }
    if site.is_worker(host) && !what.units.contains(&platform::model::ROUTER_UNIT) {
        nodes::remove_ingress_if_drained(site, host)?;
    }
    let serving = [
        registrar::UNIT,
        platform::model::BROKER_UNIT,
        platform::model::ROUTER_UNIT,
    ]
    .into_iter()
    .chain(MASTER_UNITS);
    serving
        .filter(|it| what.units.contains(it))
        .try_for_each(|it| etcd::data::halt(site, host, it))
}

fn reboot(site: &Site<'_>, host: &str, boot: &str) -> Result<()> {
    // The connection may end before the response arrives.
    if let Ok(end) = site.try_run(
        host,
        ["systemctl", "--no-block", "reboot"]
            .map(str::to_owned)
            .into(),
        "",
        30,
    ) {
        ensure!(
            end.status.is_none_or(|it| it == 0),
            "cannot reboot: {}",
            untrusted::line(&end.stderr)
        );
    }
    let wait = site.poll(host, "the host to reboot", site.spec.maintenance.timeout);
    wait.require(|| {
        let now = machine(site, host)
            .or_else(|_| site.reconnect(host).and_then(|()| machine(site, host)));
        Ok(now.map_or_else(|it| vec![format!("{it:#}")], |it| unless(it.boot != boot)))
    })
}

fn resume(site: &Site<'_>, host: &str, what: &Maintenance) -> Result<()> {
    what.units.iter().try_for_each(|it| site.start(host, it))?;
    if what.units.contains(&render::etcd::UNIT) {
        etcd::wait_for_voters(site, host).context("not every etcd member is healthy")?;
    }
    match MASTER_UNITS.iter().all(|it| what.units.contains(it)) {
        true => sizes::wait_for_api_server(site, host, site.spec.maintenance.timeout),
        false => Ok(()),
    }
}
