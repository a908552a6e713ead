//! Whether the node guards and tunnels do what the masters have recorded. Pure.

use std::cmp::Reverse;

use agent::isolation::Stage;
use config::guard::InboundMode;
use serde::Serialize;

use crate::model::plan::{Seen, View, difference, isolation};
use crate::model::problem::{Code, Problem};
use crate::model::render::{nodeguard, wireguard};
use crate::model::state::isolation::{guard, keys, tunnel};
use crate::model::target::Remedy;
use crate::phases;

/// How many audited flows are shown; `nodeguard status` has the rest.
const MAX_FLOWS: usize = 10;

/// The protection that a cluster has.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    /// The weakest mode among the guards. `None`: one has no default deny.
    firewall: Option<InboundMode>,
    wireguard: bool,
    /// What `enforce` would drop, busiest first.
    pub audited: Vec<String>,
}

impl Report {
    pub(crate) fn of(view: &View<'_>) -> Self {
        let (mut modes, mut flows) = (Vec::new(), Vec::new());
        for seen in &view.hosts {
            let inbound = guard(seen.facts).and_then(|it| it.inbound);
            modes.push(inbound.as_ref().map(|it| it.mode));
            let audit = inbound.filter(|it| it.mode == InboundMode::Audit);
            flows.extend(
                audit
                    .into_iter()
                    .flat_map(|it| it.audited)
                    .map(|it| (&seen.host.name, it)),
            );
        }
        flows.sort_by_key(|(_, it)| Reverse(it.packets));
        let mut audited = Vec::from_iter(flows.iter().take(MAX_FLOWS).map(|(host, flow)| {
            let port = flow.port.map(|it| format!(" {it}")).unwrap_or_default();
            format!(
                "{host} would drop {}{port} from {} (packets: {})",
                flow.protocol, flow.source, flow.packets
            )
        }));
        if flows.len() > MAX_FLOWS {
            audited.push(format!(
                "and {} more: see `nodeguard status` on the hosts",
                flows.len() - MAX_FLOWS
            ));
        }
        Self {
            firewall: modes
                .into_iter()
                .min_by_key(|it| it.map(|it| it == InboundMode::Enforce))
                .flatten(),
            wireguard: isolation::current(view).is_some_and(|it| it.stage == Stage::Require),
            audited,
        }
    }

    pub(crate) fn summary(&self) -> String {
        let firewall = match self.firewall {
            Some(InboundMode::Enforce) => "default deny is enforced",
            Some(InboundMode::Audit) => "default deny is in audit mode",
            None => "no default deny",
        };
        format!(
            "{firewall}, WireGuard is {}",
            if self.wireguard { "on" } else { "off" }
        )
    }

    /// What is off, and how to switch it on; and which hosts are running out of tracked connections.
    pub(crate) fn notices(&self, view: &View<'_>) -> Vec<String> {
        let firewall = match (self.firewall, view.isolation.firewall) {
            _ if !view.spec.components.nodeguard => Some("`components.nodeguard` is off, so the hosts are open".to_owned()),
            (Some(InboundMode::Enforce), _) => None,
            (Some(_), InboundMode::Audit) => Some(
                "the firewall only audits, so NodePorts and the hosts' other ports are open: list what is needed in \
                 `firewall.expose`, then set `firewall.mode: enforce`"
                    .to_owned(),
            ),
            _ => Some(format!("not every node guard enforces default deny: {}", view.target.advise(Remedy::Apply))),
        };
        let tables = view.hosts.iter().filter_map(|seen| {
            let warning = guard(seen.facts)?.conntrack_warning()?;
            Some(format!("{}: {warning}", seen.host.name))
        });
        firewall
            .into_iter()
            .chain(tables)
            .chain(isolation::wireguard_notice(view))
            .collect()
    }
}

/// What is wrong with one host's guard and tunnel.
pub(crate) fn problems(view: &View<'_>, seen: &Seen<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    if view.spec.components.nodeguard && seen.facts.has_own(nodeguard::UNIT) {
        problems.extend(guard_problem(view, seen));
        let change = difference::of(
            &nodeguard::peer_list(&view.context(seen)),
            seen.facts,
            &view.known,
        );
        if change.is_some_and(|it| !it.write.is_empty()) {
            problems.push(
                Code::Firewall
                    .problem("the node guard's list of nodes and routers is stale")
                    .with_remedy(&view.target, Remedy::Apply),
            );
        }
    }
    problems.extend(tunnel_problem(view, seen));
    problems
}

fn guard_problem(view: &View<'_>, seen: &Seen<'_>) -> Option<Problem> {
    let Some(guard) = guard(seen.facts) else {
        return Some(Code::Firewall.problem(
            "the node guard does not report whether it enforces: see `nodeguard status` there",
        ));
    };
    let fault = guard.fault().or_else(|| {
        let enforces = guard
            .inbound
            .is_some_and(|it| it.mode == InboundMode::Enforce);
        let is_weaker = isolation::current(view)?.firewall == InboundMode::Enforce && !enforces;
        is_weaker.then(|| "the node guard does not enforce default deny".to_owned())
    });
    Some(
        Code::Firewall
            .problem(fault?)
            .with_remedy(&view.target, Remedy::Apply),
    )
}

fn tunnel_problem(view: &View<'_>, seen: &Seen<'_>) -> Option<Problem> {
    let current = isolation::current(view).filter(|it| it.stage != Stage::Off)?;
    let Some(report) = tunnel(seen.facts) else {
        return Some(Code::Wireguard.problem(format!(
            "WireGuard reports no tunnel: see the journal of {}",
            wireguard::UNIT
        )));
    };
    if !phases::wireguard::known_keys(view).contains_key(&seen.host.name) {
        let (state, unit) = (wireguard::STATE, wireguard::UNIT);
        return Some(Code::Wireguard.problem(format!(
            "it has another host's WireGuard key: delete {state}/private.key, restart {unit}, and apply"
        )));
    }
    let mut stored = view
        .masters()
        .filter_map(|it| keys(it.facts)?.remove(&seen.host.name));
    if stored.any(|it| it != report.public_key) {
        return Some(
            Code::Wireguard
                .problem("its WireGuard key has changed, which cuts it off")
                .with_remedy(&view.target, Remedy::Apply),
        );
    }
    if report.is_bypassed {
        let table = wireguard::TABLE;
        return Some(Code::Wireguard.problem(format!(
            "a routing rule sends traffic for other nodes past WireGuard: in `ip rule`, move it after that of table {table}"
        )));
    }
    if view.isolation == current && phases::wireguard::is_stale(view, seen) {
        return Some(
            Code::Wireguard
                .problem("WireGuard's list of peers and keys is stale")
                .with_remedy(&view.target, Remedy::Apply),
        );
    }
    let peers = view.hosts.iter().map(|it| it.host.name.as_str());
    let missing =
        Vec::from_iter(peers.filter(|it| *it != seen.host.name && !report.connected.contains(*it)));
    let (names, port) = (missing.join(", "), wireguard::PORT);
    (!missing.is_empty()).then(|| {
        Code::Wireguard.problem(format!(
            "no WireGuard handshake with {names}: check that UDP {port} is open between them"
        ))
    })
}
