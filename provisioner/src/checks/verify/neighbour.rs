//! Checks what another tenant's host would reach with a route through each of the cluster's hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use agent::facts::{Query, SetupQuery};
use agent::protocol::{Answer, NEIGHBOUR, Request};
use anyhow::{Context as _, Result, bail};
use config::cluster::{ClusterSpec, Host, Monitoring};
use config::guard::{InboundMode, Protocol};
use config::net::IpRange;
use config::ports;
use config::roles::Role;

use super::fixture::Fixture;
use super::none;
use super::objects::{PORT, PROBE};
use crate::host::site::{self, Site};
use crate::model::kube;
use crate::model::target::Remedy;
use crate::phases::record;

/// Nothing listens here, so a reset shows that unlisted ports are open.
const UNUSED_PORT: u16 = 9;
/// A tenant can listen on every port.
const MAX_LISTENERS: usize = 1000;

pub(super) fn reaches_only_what_is_listed(fixture: &Fixture<'_>) -> Result<String> {
    let site = fixture.site;
    let service = fixture
        .kube()
        .get(&kube::services().namespace(&fixture.namespace).name(PROBE))?;
    let service = service.context("the test Service was deleted")?.spec;
    let node_port = service
        .ports
        .iter()
        .find_map(|it| it.node_port)
        .context("the test Service has no NodePort")?;
    let cluster_ip: IpAddr = service.cluster_ip.parse()?;
    let pods = fixture
        .pods
        .iter()
        .map(|it| (it.address, format!("a pod on {}", it.worker)));
    let routed = pods.chain([(cluster_ip, "a ClusterIP".to_owned())]);
    // A tenant controls these addresses, and must not aim the test at others.
    let networks = [site.spec.networks.pods, site.spec.networks.services];
    let routed = routed.filter(|(address, _)| networks.iter().any(|it| it.contains(*address)));
    let routed =
        BTreeMap::from_iter(routed.map(|(address, name)| (SocketAddr::new(address, PORT), name)));

    let enforces = enforces(site);
    let hosts = Vec::from_iter(
        site.spec
            .hosts()
            .filter(|(_, it)| site.host(&it.name).is_ok()),
    );
    let failures = site::all(&hosts, |&(role, host)| {
        let check = || {
            let mut targets = routed.clone();
            for port in closed_ports(site, role, host, enforces.then_some(node_port))? {
                let kind = if port == node_port {
                    "NodePort"
                } else {
                    "port"
                };
                targets.insert(
                    SocketAddr::new(host.address, port),
                    format!("{kind} {port}"),
                );
            }
            let Answer::Responded(responded) = site.call(
                &host.name,
                Request::Knock(targets.keys().copied().collect()),
            )?
            else {
                bail!("it did not report the result");
            };
            targets.retain(|it, _| responded.contains(it));
            Ok(Vec::from_iter(targets.into_values()).join(", "))
        };
        match check() {
            Ok(reached) if reached.is_empty() => None,
            Ok(reached) => Some(format!(
                "a neighbour of {} reaches {reached}: {}",
                host.name,
                site.advise(Remedy::Apply)
            )),
            Err(error) => Some(format!("{} is not checked: {error:#}", host.name)),
        }
    });
    none(failures.into_iter().flatten())?;
    Ok(match enforces {
        true => "a neighbour reaches no pod, ClusterIP, NodePort or unlisted port",
        false => "a neighbour reaches no pod or ClusterIP; NodePorts and other ports are open in audit mode",
    }
    .to_owned())
}

/// Whether the guards are meant to enforce, whatever they say themselves.
fn enforces(site: &Site<'_>) -> bool {
    let read = |master| record::read(site, master)?.ok();
    let recorded = || Some(site.masters().find_map(read)?.isolation?.firewall);
    site.spec.firewall.mode.or_else(recorded) != Some(InboundMode::Audit)
}

/// The isolated ports of a host, and with `node_port` also that and every unlisted listener.
fn closed_ports(
    site: &Site<'_>,
    role: Role,
    host: &Host,
    node_port: Option<u16>,
) -> Result<BTreeSet<u16>> {
    let mut closed = BTreeSet::from_iter(ports::of(role).map(|it| it.port));
    let Some(node_port) = node_port else {
        return Ok(closed);
    };
    let sockets = site.run(&host.name, &["ss", "-Hltn"], "")?;
    let listeners = sockets.lines().filter_map(|it| {
        it.split_whitespace()
            .nth(3)?
            .rsplit_once(':')?
            .1
            .parse::<u16>()
            .ok()
    });
    let query = Query {
        setup: Some(SetupQuery::default()),
        ..Query::default()
    };
    let ssh_ports = site.facts(&host.name, query)?.setup.ssh_ports;
    let others = listeners
        .take(MAX_LISTENERS)
        .chain([node_port, UNUSED_PORT]);
    closed.extend(others.filter(|it| !is_listed(site.spec, &ssh_ports, *it)));
    Ok(closed)
}

/// Whether the cluster file opens a TCP port to the neighbour.
fn is_listed(spec: &ClusterSpec, ssh_ports: &[u16], port: u16) -> bool {
    let admits = |sources: &[IpRange]| sources.iter().any(|it| it.contains(NEIGHBOUR.into()));
    let is_metrics = [Monitoring::GUARD_PORT, Monitoring::REGISTRAR_PORT].contains(&port);
    let mut exposed = spec.firewall.expose.iter().filter(|it| admits(&it.from));
    ssh_ports.contains(&port) && spec.firewall.ssh_from.as_deref().is_none_or(admits)
        || is_metrics && spec.monitoring.as_ref().is_some_and(|it| admits(&it.from))
        || exposed.any(|it| it.covers(Protocol::Tcp, port))
}
