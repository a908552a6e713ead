//! The host's own network, beside the cluster's.

use agent::facts::{Condition, Route};
use config::cluster::NetworkBackend;
use config::net::IpRange;

use super::Host;
use crate::model::render::flannel;

/// Shorter prefixes are default routes, which VPNs split in halves.
const MIN_PREFIX: u8 = 8;
/// How many overlapping routes are named.
const MAX_NAMED: usize = 5;

pub(super) fn check(host: &Host<'_>, wrong: &mut impl FnMut(bool, String)) {
    firewalls(host, wrong);
    proxy(host, wrong);
    if !host.has("flannel") {
        return;
    }
    let (spec, setup) = (host.view.spec, &host.seen.facts.setup);
    let (address, is_new) = (host.seen.host.address, host.installs("flannel"));
    if address.is_ipv6() {
        let fix =
            "give the host an IPv4 address and set `address` to it; `ssh.address` may stay IPv6";
        wrong(
            is_new,
            format!(
                "its address {address} is IPv6, and flannel and the API server need IPv4 here: {fix}"
            ),
        );
    }
    if let Some(routes) = &setup.routes {
        overlaps(host, routes, wrong);
        let services = spec.networks.services;
        if is_new
            && host.view.runs_pods(host.seen.role)
            && !routes.iter().any(|it| covers(&it.to, &services))
        {
            wrong(
                false,
                format!(
                    "it has no default route, so pods with hostNetwork cannot reach Services: add one, or a route to {services} \
                     on the device that has {address}"
                ),
            );
        }
    }
    if let Some(resolver) = setup.loopback_resolver
        && host.view.runs_pods(host.seen.role)
        && spec.dns.name_servers.is_empty()
    {
        wrong(
            false,
            format!(
                "its /etc/resolv.conf lists only a loopback resolver ({resolver}), which pods \
                 cannot reach, so they query {address}: make the resolver listen there, or set \
                 `dns.name_servers`"
            ),
        );
    }
}

/// Their open ports are not checked: the rules can take too many forms.
pub(super) fn firewalls(host: &Host<'_>, wrong: &mut impl FnMut(bool, String)) {
    const PORTS: &str = "allow the ports in docs/reference/requirements.md";
    let (system, pods) = (&host.seen.facts.setup.system, host.view.spec.networks.pods);
    match &system.firewalld {
        Some(trusted) if host.has("flannel") && !trusted.iter().any(|it| covers(it, &pods)) => {
            wrong(
                host.installs("flannel"),
                format!(
                    "firewalld does not trust the pod network, and rejects its traffic: run `firewall-cmd --permanent \
                 --zone=trusted --add-source={pods} && firewall-cmd --reload` and {PORTS}, or disable it"
                ),
            )
        }
        Some(_) if host.is_new() => wrong(
            false,
            format!("firewalld is enabled: {PORTS}, or disable it"),
        ),
        _ => {}
    }
    if system.conditions.contains(&Condition::Ufw) && host.is_new() {
        let of_pods = host
            .has("flannel")
            .then(|| format!(" and run `ufw allow from {pods}`"));
        wrong(
            false,
            format!(
                "ufw is enabled: {PORTS}{}, or disable it",
                of_pods.unwrap_or_default()
            ),
        );
    }
}

fn covers(outer: &IpRange, inner: &IpRange) -> bool {
    outer.prefix() <= inner.prefix() && outer.contains(inner.base())
}

/// Fatal only while the networks can still be changed: before any host has flannel.
fn overlaps(host: &Host<'_>, routes: &[Route], wrong: &mut impl FnMut(bool, String)) {
    let networks = &host.view.spec.networks;
    let mut hosts = host.view.hosts.iter();
    let is_new = !hosts.any(|it| it.facts.has_own(flannel::UNIT));
    let has_host_gw = networks.backend == NetworkBackend::HostGw && !host.installs("flannel");
    let is_own = |route: &Route| {
        matches!(route.device.as_deref(), Some("cni0" | flannel::DEVICE))
            || (has_host_gw && route.looks_like_host_gw(&networks.pods))
    };
    for (field, network) in [("pods", networks.pods), ("services", networks.services)] {
        let found = routes.iter().filter(|it| !is_own(it)).map(|it| it.to);
        let found = found.filter(|it| it.prefix() >= MIN_PREFIX && it.overlaps(&network));
        // A route to exactly the Services' network is what a host without a default route needs.
        let found: Vec<IpRange> = found.filter(|it| *it != networks.services).collect();
        if found.is_empty() {
            continue;
        }
        let named: Vec<String> = found
            .iter()
            .take(MAX_NAMED)
            .map(ToString::to_string)
            .collect();
        let fix = match is_new {
            true => format!("choose another `networks.{field}`, or remove them"),
            false => "remove them if they are not needed".to_owned(),
        };
        wrong(
            // The cluster's more specific routes win over a wider one, and only hide a part of it.
            is_new && found.iter().any(|it| covers(&network, it)),
            format!(
                "its routes or addresses {} overlap the network of {field}, {network}, and \
                 traffic may be misrouted: {fix}",
                named.join(", ")
            ),
        );
    }
}

/// Go programs send requests for other hosts, pods and webhooks to the proxy unless `NO_PROXY` covers them.
fn proxy(host: &Host<'_>, wrong: &mut impl FnMut(bool, String)) {
    let (spec, setup) = (host.view.spec, &host.seen.facts.setup);
    let Some(proxy) = &setup.proxy else { return };
    let has = |entries: &[&str]| proxy.bypass.iter().any(|it| entries.contains(&it.as_str()));
    let ranges: Vec<IpRange> = proxy
        .bypass
        .iter()
        .filter_map(|it| it.parse().ok())
        .collect();
    let hosts = spec.hosts().map(|(_, it)| IpRange::single(it.address));
    let networks = [spec.networks.pods, spec.networks.services];
    let needed = hosts.chain(networks.into_iter().filter(|_| host.has("flannel")));
    let missing = needed.filter(|it| !ranges.iter().any(|range| covers(range, it)));
    let mut missing: Vec<String> = missing.map(|it| it.to_string()).collect();
    if host.has("flannel") && !has(&[".svc", "*.svc", "svc"]) {
        missing.push(".svc".to_owned());
    }
    if missing.is_empty() || has(&["*"]) {
        return;
    }
    // Everything between hosts is TLS, and only masters call other hosts by address.
    let is_https = proxy.variable.eq_ignore_ascii_case("https_proxy");
    let variable = if is_https {
        "HTTPS_PROXY"
    } else {
        "HTTP_PROXY"
    };
    wrong(
        is_https && host.installs("etcd"),
        format!(
            "systemd sets {variable} for every unit, so cluster traffic would go through the \
             proxy: add {} to NO_PROXY in its DefaultEnvironment, or remove the proxy there and \
             set `image_pulls.proxy`",
            missing.join(",")
        ),
    );
}
