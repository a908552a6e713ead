//! The cluster's TCP ports and their routes in the route registry.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use config::net::IpRange;
use config::ports::TCP_RELAY;
use config::route::{HostMatch, RoutePolicy};
use registry_client::ports::{PortLease, Ports};
use registry_client::types::{Check, Protocol, Route, RouteSpec, Tls, Trust, Zone};
use registry_client::{Client, ClientError, Credentials, Precondition, Proof, first_answer};

use super::objects::ServiceObject;
use super::services::{self, Published, Service, Wish, WorkerAddresses};
use super::{Settings, TOKEN};
use crate::component::{Authority, Shared};
use crate::kube_api::ObjectList;
use crate::tcp_relay::{DOMAIN, Destination};

/// The registry renews only a token that is used, so even a cluster without load balancers has a complete round this often.
const IDLE_INTERVAL: Duration = Duration::from_hours(24);
use crate::{layout, sha256};

/// The most endpoints of one route. Every router checks each of them, and any worker's relay reaches every pod.
pub(super) const MAX_RELAYS: usize = 16;

pub(super) struct Edge {
    pub settings: Settings,
    /// The cluster's CAs as of the last complete round. The registry shows only their digest.
    ca: String,
    /// The time of the last complete round, if it left no route. A cluster without load balancers sends hardly any requests.
    empty_at: Option<SystemTime>,
}

/// One round's connections. They are not kept, because the token is replaced from time to time.
struct Registries<'a> {
    clients: Vec<Client>,
    settings: &'a Settings,
}

impl Edge {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            settings,
            ca: String::new(),
            empty_at: None,
        }
    }

    /// Leases ports, and makes the routes match the Services. `objects` is the list from which they were read.
    pub(super) async fn publish(
        &mut self,
        services: &[Service<'_>],
        objects: &ObjectList<ServiceObject>,
        workers: &WorkerAddresses,
    ) -> Result<Vec<Published>> {
        let is_recent = |time: SystemTime| time.elapsed().is_ok_and(|age| age < IDLE_INTERVAL);
        if services.is_empty() && self.empty_at.is_some_and(is_recent) {
            return Ok(Vec::new());
        }
        self.empty_at = None;
        let (registries, tenant) = (
            Registries::new(&self.settings)?,
            Some(&*self.settings.tenant),
        );
        let ca = fs::read_to_string(layout::shared(Shared::AuthorityCertificate(
            Authority::Cluster,
        )))?;
        let reserved = registries.reserved_hosts(objects).await?;
        let (ports, refusals) = registries.lease(services, &reserved).await?;
        let zones = registries.ask(async |it| it.zones(tenant).await).await?;
        // A registry that has lost its store refuses every lease, and the Services must not forget their ports over that.
        ensure!(
            zones.iter().any(|it| it.pattern == self.settings.zone),
            "the route registry lacks the zone {}: run `provisioner apply`",
            self.settings.zone
        );
        let routes = registries.ask(async |it| it.routes(tenant).await).await?;
        let mut obsolete = BTreeMap::from_iter(
            routes
                .iter()
                .filter(|route| server_name(route).is_some() && !reserved.contains(&route.host))
                .map(|it| (it.host.clone(), it)),
        );
        let (mut all, mut taken) = (Vec::new(), BTreeSet::new());
        for (service, assigned) in services
            .iter()
            .zip(services::assign(services, &assignable(&ports, &reserved)))
        {
            let mut published = Published {
                assigned,
                ..Published::default()
            };
            let listeners = listeners(service, &mut published, &ports, &refusals);
            for (wish, (own, name, public)) in service
                .wish
                .iter()
                .flat_map(|wish| listeners.iter().map(move |it| (wish, it)))
            {
                let host = name
                    .clone()
                    .unwrap_or_else(|| HostMatch::of_port(*public).to_string());
                let zone = if name.is_some() {
                    &self.settings.zone
                } else {
                    &host
                };
                let mut relays = endpoints(&zones, zone, &workers.known);
                if relays.is_empty()
                    && !workers.is_complete
                    && let Some(current) = obsolete.get(&host)
                {
                    // A worker whose address is unknown has not left, so the route keeps its endpoints.
                    relays = endpoints(&zones, zone, &endpoint_addresses(current));
                }
                let spec = route(wish, *own, choose_relays(relays, &host), &ca);
                let outcome = if !taken.insert(host.clone()) {
                    Err(format!("an older Service has {host}"))
                } else if spec.endpoints.is_empty() {
                    published.awaits_zone |= !workers.known.is_empty();
                    Err("the cluster has no worker yet".to_owned())
                } else if ca == self.ca
                    && obsolete.get(&host).is_some_and(|it| is_current(it, &spec))
                {
                    Ok(())
                } else {
                    registries
                        .attempt(async |it| {
                            it.put_route(&host, None, &spec, &Precondition::None)
                                .await
                                .map(drop)
                        })
                        .await?
                };
                match outcome {
                    Ok(()) => {
                        obsolete.remove(&host);
                        published.served.push((*own, name.clone(), *public));
                    }
                    // Its previous route is deleted, since that may admit more clients.
                    Err(reason) => published
                        .problems
                        .push(format!("Port {own} is not published: {reason}")),
                }
            }
            all.push(published);
        }
        for host in obsolete.keys() {
            // Another master may have been faster.
            let _ = registries
                .attempt(async |it| it.delete_route(host, None, &Precondition::None).await)
                .await?;
        }
        self.ca = ca;
        self.empty_at = (services.is_empty() && reserved.is_empty()).then(SystemTime::now);
        Ok(all)
    }
}

impl<'a> Registries<'a> {
    fn new(settings: &'a Settings) -> Result<Self> {
        let credentials = Credentials {
            ca: settings.ca.clone(),
            proof: Proof::Token(TOKEN.into()),
        };
        let clients = settings
            .registries
            .iter()
            .map(|it| Ok(Client::new(it.parse()?, credentials.clone())));
        Ok(Self {
            clients: clients.collect::<Result<_>>()?,
            settings,
        })
    }

    /// Looks up the routes that may belong to unreadable Services. It sends no request if all Services are readable.
    async fn reserved_hosts(
        &self,
        objects: &ObjectList<ServiceObject>,
    ) -> Result<BTreeSet<String>> {
        if objects.unreadable.is_empty() {
            return Ok(BTreeSet::new());
        }
        let tenant = Some(&*self.settings.tenant);
        let routes = self.ask(async |client| client.routes(tenant).await).await?;
        let hosts = routes
            .into_iter()
            .filter(|route| server_name(route).is_some())
            .map(|route| route.host);
        Ok(services::reserved_hosts(objects, hosts.collect()))
    }

    /// Leases the ports that Services have recorded, and then as many as they need. The refusals are by port; `None` is for any.
    async fn lease(
        &self,
        services: &[Service<'_>],
        reserved: &BTreeSet<String>,
    ) -> Result<(Ports, BTreeMap<Option<u16>, String>)> {
        let Settings { tenant, zone, .. } = self.settings;
        let mut ports = self.ask(async |it| it.ports(tenant).await).await?;
        let wanted = Vec::from_iter(services.iter().flat_map(Service::ports));
        let recorded = BTreeSet::from_iter(wanted.iter().filter_map(|it| it.1));
        let mut refusals = BTreeMap::new();
        for port in recorded
            .into_iter()
            .map(Some)
            .chain(wanted.iter().map(|_| None))
        {
            let is_met = port.map_or(assignable(&ports, reserved).len() >= wanted.len(), |it| {
                ports.ports.contains(&it)
            });
            if is_met || refusals.contains_key(&port) {
                continue;
            }
            if ports.quota > 0 && ports.ports.len() >= ports.quota.into() {
                refusals.insert(
                    port,
                    format!("the cluster already has its {} public ports", ports.quota),
                );
                continue;
            }
            let up_to = u16::try_from(ports.ports.len() + 1)
                .ok()
                .filter(|_| port.is_none());
            let lease = PortLease {
                like: zone.clone(),
                port,
                up_to,
            };
            match self
                .attempt(async |it| it.lease_port(tenant, &lease).await)
                .await?
            {
                Ok(now) => ports = now,
                Err(reason) => drop(refusals.insert(port, reason)),
            }
        }
        Ok((ports, refusals))
    }

    async fn ask<T>(&self, question: impl AsyncFn(&Client) -> Result<T, ClientError>) -> Result<T> {
        let (_, answer) = first_answer(&self.clients, question)
            .await
            .context("the route registry")?;
        Ok(answer)
    }

    /// The inner error is the registry's reason to refuse this one request.
    async fn attempt<T>(
        &self,
        question: impl AsyncFn(&Client) -> Result<T, ClientError>,
    ) -> Result<Result<T, String>> {
        self.ask(async |client| match question(client).await {
            Ok(answer) => Ok(Ok(answer)),
            Err(error) => match error.problem() {
                Some(it) if [403, 404, 409, 413, 422].contains(&it.status.as_u16()) => {
                    Ok(Err(it.detail.clone()))
                }
                _ => Err(error),
            },
        })
        .await
    }
}

/// The ports of a Service that can have a route, in the form of [`Published::served`]. Notes why the others cannot.
fn listeners(
    service: &Service<'_>,
    published: &mut Published,
    ports: &Ports,
    refusals: &BTreeMap<Option<u16>, String>,
) -> Vec<(u16, Option<String>, u16)> {
    let Published {
        assigned, problems, ..
    } = published;
    let wish = match &service.wish {
        Ok(wish) => wish,
        Err(problem) => {
            problems.push(problem.clone());
            return Vec::new();
        }
    };
    problems.extend_from_slice(&wish.ignored);
    let reason = |port| {
        refusals
            .get(&port)
            .map_or("another Service has it", String::as_str)
    };
    let mut listeners = Vec::new();
    for (own, recorded) in service.ports() {
        let public = assigned.get(&own).copied();
        if let Some(recorded) = recorded.filter(|it| Some(*it) != public) {
            problems.push(format!(
                "Port {own} cannot have the public port {recorded}: {}",
                reason(Some(recorded))
            ));
        }
        match public {
            Some(public) => listeners.push((own, None, public)),
            None => problems.push(format!("Port {own} gets no public port: {}", reason(None))),
        }
    }
    match (&wish.postgres, ports.postgres) {
        (Some((own, name)), Some(public)) => listeners.push((*own, Some(name.clone()), public)),
        (Some(_), None) => problems.push("The routers have no PostgreSQL listener: remove the annotation, or ask the operator for `postgres.addresses`".to_owned()),
        (None, _) => {}
    }
    listeners
}

/// Returns the leased ports that are not reserved for unreadable Services.
fn assignable(ports: &Ports, reserved: &BTreeSet<String>) -> Vec<u16> {
    let leased = ports.ports.iter().copied();
    leased
        .filter(|port| !reserved.contains(&HostMatch::of_port(*port).to_string()))
        .collect()
}

fn endpoint_addresses(route: &Route) -> BTreeSet<IpAddr> {
    let endpoints = route.sources.iter().flat_map(|source| &source.endpoints);
    endpoints.map(SocketAddr::ip).collect()
}

/// A worker reports its own addresses, so only those in the zone count.
fn endpoints(zones: &[Zone], pattern: &str, nodes: &BTreeSet<IpAddr>) -> Vec<SocketAddr> {
    let addresses = zones
        .iter()
        .filter(|it| it.pattern == pattern)
        .flat_map(|it| &it.addresses);
    let ranges = Vec::from_iter(addresses.filter_map(|it| IpRange::parse(it).ok()));
    let leased = nodes
        .iter()
        .filter(|node| ranges.iter().any(|it| it.contains(**node)));
    leased.map(|it| SocketAddr::new(*it, TCP_RELAY)).collect()
}

/// Chooses a route's relays by rendezvous hashing: routes get different workers, and a worker that joins or leaves changes at
/// most one relay of each.
pub(super) fn choose_relays(mut relays: Vec<SocketAddr>, route: &str) -> Vec<SocketAddr> {
    relays.sort_by_cached_key(|relay| sha256::of(format!("{route} {relay}")));
    relays.truncate(MAX_RELAYS);
    relays.sort();
    relays
}

fn route(wish: &Wish, port: u16, endpoints: Vec<SocketAddr>, ca: &str) -> RouteSpec {
    let destination = Destination {
        node_port: wish.node_ports[&port],
        proxy_protocol: wish.proxy_protocol,
    };
    RouteSpec {
        endpoints,
        protocol: Protocol::default(),
        tls: Some(Tls {
            server_name: destination.server_name(),
            trust: Trust::CaPem(ca.to_owned()),
            client_certificate: true,
        }),
        shared: false,
        check: Some(Check {
            path: None,
            interval: 10,
            timeout: 3,
            failures: 2,
        }),
        ttl: None,
        passthrough: true,
        proxy_protocol: true,
        policy: match wish.allow.is_empty() {
            true => RoutePolicy::default(),
            false => RoutePolicy::allowing(&wish.allow),
        },
        weights: BTreeMap::new(),
    }
}

/// The name of a route's tunnel; `None` if it is not a load balancer's route.
fn server_name(route: &Route) -> Option<&str> {
    let mut names = route
        .sources
        .iter()
        .filter_map(|it| Some(&*it.tls.as_ref()?.server_name));
    names.find(|it| it.ends_with(DOMAIN))
}

fn is_current(route: &Route, spec: &RouteSpec) -> bool {
    let is_same = |it: &registry_client::types::Source| {
        it.endpoints == spec.endpoints && it.policy == spec.policy
    };
    server_name(route) == spec.tls.as_ref().map(|it| &*it.server_name)
        && route.sources.iter().any(is_same)
}
