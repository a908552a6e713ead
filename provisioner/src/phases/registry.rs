//! The cluster's names are leased to it, with its hosts' addresses, and every host gets a token that is good for its own
//! announcements alone.

mod load_balancer_token;
mod tokens;

use std::collections::BTreeSet;

use agent::facts::FileFact;
use agent::protocol::{NewFile, Source};
use agent::sha256;
use anyhow::{Context as _, Result};
use config::net::IpRange;
use config::route::{HostMatch, RoutePolicy};
use registry_client::Precondition;
use registry_client::types::{Instance, ZoneSpec};

use super::{Phase, mutual_tls, nodes};
use crate::host::edge::Edge;
use crate::host::site::Site;
pub(crate) use crate::model::plan::action::RegistryChange as Change;
use crate::model::plan::{Action, ClusterPart, Plan, Seen, Step, View};
use crate::model::render::registrar;
use crate::model::state::registry::Held;

impl Held {
    /// Asks the registry.
    ///
    /// # Errors
    /// If it cannot be reached or refuses.
    pub(crate) fn of(edge: &Edge, tenant: &str) -> Result<Self> {
        Ok(Self {
            authorities: edge.authorities()?,
            zones: edge.ask(async |client| client.zones(Some(tenant)).await)?,
            tokens: edge.ask(async |client| client.tokens(Some(tenant)).await)?,
            instances: instances(edge, tenant)?,
            offers_ports: edge.ask(async |client| match client.ports(tenant).await {
                Ok(it) => Ok(it.quota > 0 || !it.ports.is_empty() || it.postgres.is_some()),
                Err(error) if error.problem().is_some_and(|it| it.status == 404) => Ok(false),
                Err(error) => Err(error),
            })?,
        })
    }
}

/// The hosts of a cluster that announce routes.
///
/// # Errors
/// If the registry cannot be reached or refuses.
pub(crate) fn instances(edge: &Edge, tenant: &str) -> Result<Vec<Instance>> {
    edge.ask(async |client| client.instances(Some(tenant)).await)
}

pub(crate) fn plan(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    mutual_tls::plan_record(phase, view, cluster, plan);
    let Some(held) = &cluster.registry else {
        return;
    };
    lease(phase, view, held, plan);
    let is_leaving = |host: &str| view.leaving.iter().any(|it| it.name == host);
    let is_listed = |host: &str| view.spec.hosts().any(|(_, it)| it.name == host);
    let former = tokens::hosts(held).into_iter().filter(|it| {
        (cluster.deletes_unlisted || view.abandoned.contains(*it))
            && !is_listed(it)
            && !is_leaving(it)
    });
    plan.steps
        .extend(former.map(|host| revocation(phase, host)));
    for seen in &view.hosts {
        let due = tokens::due(held, seen, &view.known);
        if let Some(reason) = due {
            let what = "issue its route registry token";
            plan.steps
                .push(step(phase, &seen.host.name, what, reason, Change::Token));
        }
        if let Some(reason) = authorities_due(held, seen) {
            let what = "install the route registry's CA bundle";
            let host = &seen.host.name;
            plan.steps
                .push(step(phase, host, what, reason, Change::Authorities));
        }
        plan_load_balancer(phase, view, held, seen, plan);
        let is_new = !seen.facts.units.contains_key(registrar::UNIT);
        // Its kubelet and the ingress controller are deferred too, so it has nothing to announce yet.
        if is_new && seen.role.is_worker() && view.is_api_unknown() {
            plan.defer("an API server responds", |plan| {
                plan.components(phase, view, seen);
            });
            continue;
        }
        if is_new && seen.role.is_worker() && !view.stack.ingress.is_empty() {
            let (what, reason) = ("wait for its ingress pod", "routers are about to use it");
            let action = Action::Node(nodes::Change::Serve);
            plan.steps
                .push(Step::new(phase, &seen.host.name, what, reason, action));
        }
        let first = plan.steps.len();
        plan.components(phase, view, seen);
        // Another worker takes new connections meanwhile.
        for step in plan.steps[first..]
            .iter_mut()
            .filter(|it| restarts_relay(it))
        {
            step.alone = true;
        }
        // After the registrar's configuration, which must fit the new token's address.
        if due.is_some() && !is_new {
            let (what, reason) = (
                "restart its registrar and revoke the old token",
                "it reads its token only at startup",
            );
            plan.steps.push(step(
                phase,
                &seen.host.name,
                what,
                reason,
                Change::SwitchToken,
            ));
        }
    }
    for name in view.former_domains() {
        let reason = "it is not in `domains`, or its TXT record names another cluster";
        plan.steps.extend(view.masters().next().map(|it| {
            step(
                phase,
                &it.host.name,
                &format!("release {name}"),
                reason,
                Change::Release(name.clone()),
            )
        }));
    }
    mutual_tls::plan_probe(phase, view, cluster, plan);
    mutual_tls::plan_advance(phase, view, cluster, plan);
}

fn restarts_relay(step: &Step) -> bool {
    matches!(&step.action, Action::Component(component, change) if component.unit == Some(agent::tcp_relay::UNIT) && !change.installs)
}

fn plan_load_balancer(
    phase: Phase,
    view: &View<'_>,
    held: &Held,
    seen: &Seen<'_>,
    plan: &mut Plan,
) {
    let host = &seen.host.name;
    if !view.stack.load_balancers {
        for unit in [agent::load_balancer::UNIT, agent::tcp_relay::UNIT] {
            if seen.facts.runs_own(unit) {
                let reason = "LoadBalancer Services need the routers' TCP ports and mutual TLS";
                plan.steps.push(Step::new(
                    phase,
                    host,
                    format!("stop {unit}"),
                    reason,
                    Action::Stop(unit),
                ));
            }
        }
    } else if seen.role.is_master()
        && let Some(reason) = load_balancer_token::due(held, seen, &view.known)
    {
        let what = "issue its token for LoadBalancer Services";
        plan.steps
            .push(step(phase, host, what, reason, Change::LoadBalancerToken));
    }
}

/// Names no longer lead to who has gone.
pub(super) fn plan_departures(phase: Phase, view: &View<'_>, after: &View<'_>, plan: &mut Plan) {
    let Some(held) = view.part.registry() else {
        return;
    };
    lease(phase, after, held, plan);
    for record in &view.leaving {
        if tokens::of(held, &record.name).next().is_some() {
            plan.steps.push(revocation(phase, &record.name));
        }
    }
}

fn revocation(phase: Phase, host: &str) -> Step {
    let (what, reason) = ("revoke its tokens", "the host was removed");
    step(phase, host, what, reason, Change::Forget)
}

/// Whoever leaves or moves still announces where it was: that address goes in the end.
fn lease(phase: Phase, view: &View<'_>, held: &Held, plan: &mut Plan) {
    let hosts = view.spec.hosts().map(|(role, host)| (role, host.address));
    let besides = view.former_hosts();
    let hosts: Vec<_> = hosts
        .chain(besides.map(|it| (it.role, it.address)))
        .collect();
    let Some(first) = view.masters().next() else {
        return;
    };
    // The cluster leases its ports itself, as copies of its applications' zone.
    let is_port = |it: &&String| HostMatch::parse(it).is_ok_and(|it| it.port().is_some());
    let ports = held.zones.iter().map(|it| &it.pattern).filter(is_port);
    for (pattern, masters) in [
        (registrar::api_name(view.spec), true),
        (registrar::apps_pattern(view.spec), false),
    ]
    .into_iter()
    .chain(
        view.stack
            .domains
            .iter()
            .chain(ports)
            .map(|it| (it.clone(), false)),
    ) {
        let belongs = hosts.iter().filter(|(role, _)| match masters {
            true => role.is_master(),
            false => role.is_worker(),
        });
        let addresses: BTreeSet<String> = belongs
            .map(|(_, address)| IpRange::single(*address).to_string())
            .collect();
        let zone = held.zones.iter().find(|zone| zone.pattern == pattern);
        let route = if masters {
            &view.spec.edge.api
        } else {
            &view.spec.edge.apps
        };
        let options: RoutePolicy = route.policy.without_http_only().into();
        let reason = match zone {
            Some(zone) if zone.addresses.iter().cloned().collect::<BTreeSet<_>>() != addresses => {
                "it is leased with other addresses"
            }
            Some(zone) if zone.options == options => continue,
            Some(_) => "its restrictions on clients differ",
            None => "it is not leased to the cluster",
        };
        let what = format!("lease {pattern}");
        let addresses = addresses.into_iter().collect();
        let change = Change::Lease {
            pattern,
            addresses,
            options,
        };
        plan.steps
            .push(step(phase, &first.host.name, &what, reason, change));
    }
}

/// Why a host needs the registry's authorities.
fn authorities_due(held: &Held, seen: &Seen<'_>) -> Option<&'static str> {
    let wanted = sha256::of(held.authorities.as_ref()?);
    match seen.facts.files.get(registrar::REGISTRY_CA) {
        Some(FileFact::File { sha256, .. }) if *sha256 == wanted => None,
        Some(_) => Some("its CA bundle differs"),
        None => Some("it has no CA bundle"),
    }
}

fn step(phase: Phase, host: &str, what: &str, reason: &str, change: Change) -> Step {
    Step::new(phase, host, what, reason, Action::Registry(change)).alone()
}

/// Does what [`plan`] found.
///
/// # Errors
/// If the registry refuses or cannot be reached.
pub(crate) fn run(site: &Site<'_>, host: &str, change: &Change) -> Result<()> {
    let edge = site
        .edge
        .as_ref()
        .context("cluster.yaml has no `registry` section")?;
    let tenant = &site.spec.name;
    match change {
        Change::Lease {
            pattern,
            addresses,
            options,
        } => {
            let zone = ZoneSpec {
                addresses: addresses.clone(),
                shared: false,
                options: options.clone(),
            };
            // Routes of hosts that have gone are no longer announced; what is left of them may go.
            edge.ask(async |client| {
                let condition = &Precondition::None;
                client
                    .put_zone(tenant, pattern, &zone, condition, true)
                    .await
            })
            .map(drop)
        }
        Change::Release(name) => edge
            .ask(async |client| {
                client
                    .delete_zone(tenant, name, &Precondition::None, true)
                    .await
            })
            .map(drop),
        Change::Token => tokens::issue(site, edge, host),
        Change::SwitchToken => tokens::switch(site, edge, host),
        Change::LoadBalancerToken => load_balancer_token::issue(site, edge, host),
        Change::Authorities => {
            let text = edge.authorities()?.unwrap_or_default();
            let path = registrar::REGISTRY_CA.to_owned();
            site.write(
                host,
                vec![NewFile {
                    path,
                    mode: 0o644,
                    owner: None,
                    source: Source::Text(text),
                }],
            )
        }
        Change::Forget => {
            let held = Held::of(edge, tenant)?;
            tokens::revoke(
                edge,
                load_balancer_token::of(&held, host).chain(tokens::of(&held, host)),
            )
        }
    }
}

/// Takes everything back that was leased to a cluster.
///
/// # Errors
/// If the registry refuses or cannot be reached.
pub(crate) fn forget_everything(edge: &Edge, tenant: &str) -> Result<()> {
    let held = Held::of(edge, tenant)?;
    for token in &held.tokens {
        edge.ask(async |client| client.revoke_token(&token.id, true).await)?;
    }
    for zone in &held.zones {
        let condition = &Precondition::None;
        edge.ask(async |client| {
            let pattern = &zone.pattern;
            client.delete_zone(tenant, pattern, condition, true).await
        })?;
    }
    // This comes last, so that the owner is charged for the quarantine of the cluster's TCP ports.
    set_owner(edge, tenant, None)
}

/// Sets or removes the owner whose share of the routers a cluster uses.
///
/// # Errors
/// If the registry refuses or cannot be reached.
pub(crate) fn set_owner(edge: &Edge, tenant: &str, owner: Option<&str>) -> Result<()> {
    edge.ask(async |client| {
        let result = match owner {
            Some(owner) => client.put_owner(tenant, owner).await.map(drop),
            None => client.delete_owner(tenant).await,
        };
        match result {
            Err(error) if error.problem().is_some_and(|problem| problem.status == 404) => Ok(()),
            result => result,
        }
    })
}

/// Paths that the plan looks at.
pub(crate) const PATHS: [&str; 5] = [
    agent::load_balancer::TOKEN,
    crate::model::state::mutual_tls::RECORD,
    registrar::TOKEN,
    registrar::TOKEN_IN_USE,
    registrar::REGISTRY_CA,
];
