//! Decides which [`Isolation`] the hosts get in this round.
//!
//! Masters record a stage of WireGuard before any host gets it, and the next one only after all hosts have it. Two hosts are
//! therefore never more than one stage apart, wherever a run stops.

use std::collections::BTreeSet;
use std::net::IpAddr;

use agent::isolation::{Isolation, Stage};
use config::cluster::NetworkBackend;
use config::guard::InboundMode;
use config::net::IpRange;

use super::{Seen, View};
use crate::model::render::{flannel, nodeguard, wireguard};
use crate::model::state::isolation::{guard, peers, tunnel};

/// How long the guards of a cluster that audits must have found nothing before they enforce.
const AUDIT_SECONDS: i64 = 24 * 60 * 60;

pub(super) fn decide(view: &View<'_>) -> Isolation {
    let (spec, current) = (view.spec, current(view));
    // What a cluster lacks is switched on only when every host has reported.
    let catches_up = view.stack.release.is_current() && view.hosts.len() == spec.hosts().count();
    let is_quiet = |seen: &Seen<'_>| {
        guard(seen.facts).is_some_and(|it| it.is_quiet_since(view.known.now - AUDIT_SECONDS))
    };
    let passes_audit = catches_up && view.hosts.iter().all(is_quiet);
    let firewall = spec
        .firewall
        .mode
        .or(current.map(|it| it.firewall).filter(|_| !passes_audit));
    let firewall = firewall.unwrap_or(InboundMode::Enforce);
    let kept = current
        .map(|it| it.wireguard)
        .filter(|it| *it || !catches_up);
    let wireguard = spec.networks.wireguard.or(kept);
    let wireguard =
        !spec.workers.is_empty() && wireguard.unwrap_or_else(|| obstacles(view).is_empty());
    // Before there is a pod network, no traffic can be lost.
    let Some(current) =
        current.filter(|_| view.inspected().any(|it| it.facts.has_own(flannel::UNIT)))
    else {
        return Isolation::settled(firewall, wireguard);
    };
    let held = Isolation {
        firewall,
        wireguard,
        ..current
    };
    if laggards(view, held).is_empty() {
        held.advanced()
    } else {
        held
    }
}

/// What the cluster has; `None` if it is new.
pub(crate) fn current(view: &View<'_>) -> Option<Isolation> {
    let recorded = view.cluster.records.iter().find_map(|it| it.isolation);
    // All its masters may be new, as in a restore.
    recorded.or_else(|| {
        let has = |unit| view.inspected().any(|it| it.facts.has_own(unit));
        let mode = view
            .inspected()
            .find_map(|it| Some(guard(it.facts)?.inbound?.mode));
        let exists = !view.cluster.records.is_empty() || has(nodeguard::UNIT);
        exists.then(|| Isolation::settled(mode.unwrap_or(InboundMode::Audit), has(wireguard::UNIT)))
    })
}

/// Whether this round takes WireGuard to a stage that is not its last.
pub(crate) fn is_between_stages(view: &View<'_>) -> bool {
    let next = view.isolation;
    current(view).is_some_and(|current| next.is_switching() && next.stage != current.stage)
}

/// The hosts that keep WireGuard from leaving this stage.
pub(crate) fn laggards<'a>(view: &'a View<'_>, at: Isolation) -> Vec<&'a str> {
    let names = || view.spec.hosts().map(|(_, it)| it.name.as_str());
    let is_ready = |seen: &Seen<'_>| match (at.stage, tunnel(seen.facts)) {
        (Stage::Off, _) => true,
        (Stage::Accept, Some(report)) if at.wireguard => {
            report.stage == at.stage
                && names().all(|it| it == seen.host.name || report.connected.contains(it))
        }
        (_, Some(report)) => report.stage == at.stage,
        // A unit that cannot start must not prevent switching it off.
        (_, None) => !at.wireguard,
    };
    let mut laggards = Vec::from_iter(names());
    laggards.retain(|name| {
        !view
            .hosts
            .iter()
            .any(|it| it.host.name == *name && is_ready(it))
    });
    laggards.extend(view.leaving.iter().map(|it| it.name.as_str()));
    laggards
}

/// Why the cluster cannot have WireGuard: the host or file, and what to do about it.
pub(crate) fn obstacles<'a>(view: &'a View<'_>) -> Vec<(&'a str, &'static str)> {
    let spec = view.spec;
    let in_file = [
        (
            spec.networks.backend != NetworkBackend::Vxlan,
            "needs `networks.backend: vxlan`",
        ),
        (
            spec.networks.vxlan_port == wireguard::PORT,
            "needs another `networks.vxlan_port`",
        ),
        (!spec.components.nodeguard, "needs `components.nodeguard`"),
    ];
    let in_file = in_file
        .into_iter()
        .filter_map(|(applies, fix)| applies.then_some(("cluster.yaml", fix)));
    let unfit = view.inspected().filter(|it| !it.facts.setup.has_wireguard);
    let unfit = unfit.map(|it| {
        (
            it.host.name.as_str(),
            "needs a kernel with the wireguard module, or the package wireguard-go",
        )
    });
    in_file.chain(unfit).collect()
}

/// That WireGuard is not fully on, and why. A single host has no use for it.
pub(crate) fn wireguard_notice(view: &View<'_>) -> Option<String> {
    let next = (!view.spec.workers.is_empty()).then_some(view.isolation)?;
    let stage = current(view).unwrap_or(next).stage;
    let at = Isolation { stage, ..next };
    if at.is_switching() {
        let goal = if at.wireguard { "on" } else { "off" };
        return Some(match &laggards(view, at)[..] {
            [] => format!(
                "WireGuard is not {goal} yet: the next apply switches it in up to three rounds"
            ),
            hosts => format!(
                "WireGuard is not {goal} yet: the switch waits for {}",
                hosts.join(", ")
            ),
        });
    }
    let reason = match (view.spec.networks.wireguard, obstacles(view).first()) {
        (Some(false), _) => "`networks.wireguard` is false".to_owned(),
        (_, Some((place, fix))) => format!("{place} {fix}"),
        (_, None) => "set `networks.wireguard: true` to switch it on".to_owned(),
    };
    (!at.wireguard)
        .then(|| format!("WireGuard is off, so traffic between nodes is not encrypted: {reason}"))
}

/// The routers' addresses that a master's guard admits, and the cluster file no longer does.
pub(crate) fn removed_routers(view: &View<'_>) -> BTreeSet<IpRange> {
    let is_listed = |old: &IpRange| {
        let mut listed = view.spec.routers.iter().flat_map(|it| &it.addresses);
        listed.any(|it| it.prefix() <= old.prefix() && it.overlaps(old))
    };
    let lists = view.masters().filter_map(|it| peers(it.facts));
    let admitted = lists.flat_map(|it| it.routers).flat_map(|it| it.addresses);
    // Without guards nothing updates the lists.
    admitted
        .filter(|it| view.spec.components.nodeguard && !is_listed(it))
        .collect()
}

/// The routers that the guards admit now, and would block: each one's source address and URL.
pub(crate) fn blocked_routers<'a>(view: &'a View<'_>) -> Vec<(&'a IpAddr, &'a String)> {
    let removed = removed_routers(view);
    let is_blocked = |source: IpAddr| {
        let mut listed = view.spec.routers.iter().flat_map(|it| &it.addresses);
        removed.iter().any(|it| it.contains(source)) && !listed.any(|it| it.contains(source))
    };
    view.part
        .cluster()
        .into_iter()
        .flat_map(|cluster| &cluster.router_sources)
        .filter(|(source, _)| is_blocked(**source))
        .collect()
}

/// The source of this SSH connection to a host, if an enforcing guard would block it.
pub(crate) fn unlisted_ssh_client(view: &View<'_>, seen: &Seen<'_>) -> Option<IpAddr> {
    let (client, listed) = (
        seen.facts.setup.ssh_client?,
        view.spec.firewall.ssh_from.as_ref()?,
    );
    let is_admitted = client.is_loopback()
        || listed.iter().any(|it| it.contains(client))
        || view.spec.hosts().any(|(_, it)| it.address == client);
    (!is_admitted).then_some(client)
}
