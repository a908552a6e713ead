//! The order of doors: a new host enters every guard before it joins, and leaves them after it has gone.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context as _, Result};
use config::guard::InboundMode;

use super::{Phase, record, registry, wireguard};
use crate::host::edge::throttled;
use crate::host::site::Site;
use crate::model::plan::{Action, Change, Plan, Seen, Step, View, difference, isolation};
use crate::model::render::nodeguard::{self, CONFIRM_SECONDS};
use crate::model::state::isolation::guard;

/// Lets everybody in who is there or comes: first where a guard is running already.
pub(crate) fn plan_arrivals(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    let guarded = |seen: &Seen<'_>| seen.facts.is_active(nodeguard::UNIT);
    for first in [true, false] {
        for seen in view.hosts.iter().filter(|seen| guarded(seen) == first) {
            update(phase, view, seen, plan);
        }
    }
    plan.despite_skip(|plan| {
        for seen in view
            .sick
            .iter()
            .filter(|it| it.facts.has_own(nodeguard::UNIT))
        {
            let context = view.context(seen);
            for component in phase.components(&context) {
                let change = difference::of(&component, seen.facts, &view.known);
                // It gets no new binary, and the old one may not know the new settings.
                let is_old = change.is_some_and(|it| it.write.iter().any(|file| !file.live));
                match is_old || isolation::unlisted_ssh_client(view, seen).is_some() {
                    true => plan.component(phase, view, seen, nodeguard::peer_list(&context)),
                    false => update(phase, view, seen, plan),
                }
            }
        }
    });
}

/// Activates a host's policy, also if its files are right and the guard does not follow them.
fn update(phase: Phase, view: &View<'_>, seen: &Seen<'_>, plan: &mut Plan) {
    let (host, first) = (&seen.host.name, plan.steps.len());
    let Some(component) = phase.components(&view.context(seen)).pop() else {
        return;
    };
    let fault = guard(seen.facts).and_then(|it| it.fault());
    plan.component(phase, view, seen, component.clone());
    let may_cut_ssh = match (plan.steps.get(first).map(|it| &it.action), &fault) {
        (Some(Action::Component(_, change)), None) => {
            change.restart || change.write.iter().any(|it| it.path == nodeguard::CONFIG)
        }
        (None, Some(fault)) => {
            let action = Action::Component(Box::new(component), Change::default());
            plan.steps
                .push(Step::new(phase, host, "reload nodeguard", fault, action));
            true
        }
        (_, fault) => fault.is_some(),
    };
    if may_cut_ssh && view.isolation.firewall == InboundMode::Enforce {
        let reason = "the node guard rolls back a change that blocks it";
        plan.steps.push(Step::new(
            phase,
            host,
            "confirm SSH access",
            reason,
            Action::ConfirmGuard,
        ));
    }
}

/// Runs [`Action::ConfirmGuard`].
pub(crate) fn confirm(site: &Site<'_>, host: &str) -> Result<()> {
    site.environment.transport.probe(site.host(host)?).with_context(|| {
        format!(
            "a new SSH connection fails. If the firewall blocks it, the node guard rolls back within {CONFIRM_SECONDS} s; \
             then correct `firewall.ssh_from`"
        )
    })?;
    let line = nodeguard::command(&["confirm"]);
    site.run(host, &Vec::from_iter(line.iter().map(String::as_str)), "")
        .map(drop)
}

/// Asks the routers for the addresses from which they connect to the hosts. One that is down reports none.
pub(crate) fn router_sources(site: &Site<'_>) -> BTreeMap<IpAddr, String> {
    let Some(edge) = &site.edge else {
        return BTreeMap::new();
    };
    let reports = edge.ask_each(async |client| {
        let mut sources = Vec::new();
        for (_, host) in site.spec.hosts() {
            match throttled(async || client.routes_to(host.address).await).await {
                Ok(report) => sources.extend(report.source),
                Err(_) => break,
            }
        }
        sources
    });
    reports
        .into_iter()
        .flat_map(|(url, sources)| sources.into_iter().map(move |it| (it, url.clone())))
        .collect()
}

/// Shuts out who has gone. Sick workers follow in the next round.
pub(crate) fn plan_departures(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    let Some(after) = view.after_departures() else {
        return;
    };
    for seen in &after.hosts {
        plan.components(phase, &after, seen);
    }
    wireguard::plan_settings(phase, &after, plan);
    registry::plan_departures(phase, view, &after, plan);
    record::plan_departures(phase, &after, plan);
}
