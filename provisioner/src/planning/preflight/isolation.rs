//! What stands in the way of the firewall and WireGuard settings.

use config::guard::InboundMode;

use super::Problem;
use crate::model::plan::{View, isolation};
use crate::model::problem::Code;
use crate::model::render::wireguard::ARP_FILTER;
use crate::model::stack::mutual_tls::announces_ingress;

pub(super) fn problems(view: &View<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let spec = view.spec;
    let mut removed = isolation::removed_routers(view);
    for (source, url) in isolation::blocked_routers(view) {
        removed.retain(|it| !it.contains(*source));
        let what = format!(
            "the router at {url} connects from {source}, which `routers` no longer lists: correct the address or, to retire that \
             router, remove it from `registry.addresses` too"
        );
        problems.push(Code::Firewall.at("cluster.yaml", true, what));
    }
    for address in removed {
        let what = format!(
            "`routers` no longer lists {address}, so the node guards will block it: make sure that no router still uses it"
        );
        problems.push(Code::Firewall.at("cluster.yaml", false, what));
    }
    // A restore brings keys, and is never refused for what the cluster lacked before.
    let is_new = view.known.shared.is_empty() && isolation::current(view).is_none();
    if is_new {
        problems.extend(missing_mutual_tls(view));
    }
    let wanted = view.isolation;
    let is_planned = |place| view.sick.iter().all(|it| it.host.name != place);
    for (place, fix) in isolation::obstacles(view) {
        if wanted.wireguard && is_planned(place) {
            problems.push(Code::Wireguard.at(
                place,
                true,
                format!("for WireGuard it {fix}; otherwise set `networks.wireguard: false`"),
            ));
        }
    }
    if let Some(notice) = isolation::wireguard_notice(view)
        && (spec.networks.wireguard != Some(false) || wanted.is_switching())
    {
        problems.push(Code::Wireguard.at("the cluster", false, notice));
    }
    for seen in &view.hosts {
        if wanted.wireguard
            && seen
                .facts
                .sysctls
                .get(ARP_FILTER)
                .is_some_and(|it| it != "0")
        {
            let what = format!(
                "{ARP_FILTER} is on, which breaks ARP between hosts with WireGuard: it will be replaced with arp_ignore=1 on the host's uplink"
            );
            problems.push(Code::Wireguard.at(&seen.host.name, false, what));
        }
        if let Some(client) = isolation::unlisted_ssh_client(view, seen) {
            let what = format!(
                "this SSH connection comes from {client}, which the firewall would block: add it to `firewall.ssh_from`"
            );
            problems.push(Code::Firewall.at(
                &seen.host.name,
                wanted.firewall == InboundMode::Enforce,
                what,
            ));
        }
    }
    problems
}

fn missing_mutual_tls(view: &View<'_>) -> Option<Problem> {
    let edge = &view.spec.edge;
    if !announces_ingress(view.spec) || edge.apps.passthrough || edge.mutual_tls == Some(false) {
        return None;
    }
    let decision = &view.part.cluster()?.mutual_tls;
    let obstacle = decision.obstacle.as_ref()?;
    // The broker retries an order after a failed check that may pass by itself.
    let code = if decision.routers.has_unknown() {
        Code::NotChecked
    } else {
        Code::MutualTls
    };
    let what = format!(
        "it would lack mutual TLS, because {obstacle}. To accept plain HTTP, set `edge.mutual_tls: false`"
    );
    Some(code.at("the new cluster", true, what))
}
