//! What Services ask for, and which public port each of their ports gets. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use config::net::IpRange;
use config::route::HostMatch;

use super::objects::{ServiceObject, ServiceType};
use crate::kube_api::{Node, ObjectList};

/// The annotation with a Service's ports and their public ones: `5432=20001,9187=20002`.
pub(super) const PUBLIC_PORTS: &str = "gatehouse/public-ports";
const PROXY_PROTOCOL: &str = "gatehouse/proxy-protocol";
/// Publishes the first port under this name on the routers' PostgreSQL port.
const POSTGRES_HOST: &str = "gatehouse/postgres-host";
/// Keeps a Service's node ports from going to another while routes lead to them.
pub(super) const FINALIZER: &str = "gatehouse.internal/load-balancer";
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// Public ports, by the Service's own.
pub(super) type Assignment = BTreeMap<u16, u16>;

/// A Service of type LoadBalancer.
pub(super) struct Service<'a> {
    pub object: &'a ServiceObject,
    /// From [`PUBLIC_PORTS`].
    pub recorded: Assignment,
    /// The error is for its events. Nothing of an invalid Service is published.
    pub wish: Result<Wish, String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Wish {
    /// By the Service's own port.
    pub node_ports: BTreeMap<u16, u16>,
    /// The TCP ports that need a public port.
    pub ports: Vec<u16>,
    /// The port that is published by name instead.
    pub postgres: Option<(u16, String)>,
    /// Empty: everybody.
    pub allow: Vec<IpRange>,
    pub proxy_protocol: bool,
    /// What it asks for in vain.
    pub ignored: Vec<String>,
}

/// What became of a Service.
#[derive(Debug, Default)]
pub(super) struct Published {
    /// Whether the route registry admits no worker's address yet. An apply adds a new one only after its Node has reported it.
    pub awaits_zone: bool,
    pub assigned: Assignment,
    /// Each port that has a route: its own number, the name if it has one of its own, and the public port.
    pub served: Vec<(u16, Option<String>, u16)>,
    pub problems: Vec<String>,
}

/// The Services to publish, oldest first. `zone` has the names that they may use.
pub(super) fn read<'a>(objects: &'a [ServiceObject], zone: &str) -> Vec<Service<'a>> {
    let mut objects = Vec::from_iter(objects.iter().filter(|it| is_ours(it)));
    objects.sort_by_key(|object| &object.metadata.creation_timestamp);
    let service = |object| {
        let recorded = recorded(object);
        Service {
            object,
            wish: recorded.clone().and_then(|_| wish(object, zone)),
            recorded: recorded.unwrap_or_default(),
        }
    };
    objects.into_iter().map(service).collect()
}

pub(super) fn is_ours(service: &ServiceObject) -> bool {
    let spec = &service.spec;
    spec.service_type == ServiceType::LoadBalancer
        && spec.load_balancer_class.is_none()
        && service.metadata.deletion_timestamp.is_none()
}

/// The Service's finalizers with or without [`FINALIZER`]; `None` if they are already so.
pub(super) fn finalizers(service: &ServiceObject, is_routed: bool) -> Option<Vec<&str>> {
    let all = service.metadata.finalizers.iter().map(String::as_str);
    let (own, mut others): (Vec<_>, Vec<_>) = all.partition(|it| *it == FINALIZER);
    others.extend(is_routed.then_some(FINALIZER));
    (own.is_empty() == is_routed).then_some(others)
}

/// As Kubernetes reads it: `10.0.0.9/24` is `10.0.0.0/24`.
fn source_range(text: &str) -> Result<IpRange, String> {
    let range = text.split_once('/').and_then(|(address, prefix)| {
        let (address, prefix) = (address.parse().ok()?, prefix.parse().ok()?);
        Some(IpRange::around(address, prefix)).filter(|it| it.prefix() == prefix)
    });
    range
        .map_or_else(|| IpRange::parse(text), Ok)
        .map_err(|wrong| {
            format!(
                "A source range is invalid, so the Service is not published: {}",
                wrong.message
            )
        })
}

fn recorded(service: &ServiceObject) -> Result<Assignment, String> {
    let pair = |text: &str| {
        let (own, public) = text.split_once('=')?;
        Some((own.trim().parse().ok()?, public.trim().parse().ok()?))
    };
    let pairs = list(service.metadata.annotation(PUBLIC_PORTS)).map(pair);
    pairs.collect::<Option<_>>().ok_or_else(|| {
        format!(
            "The annotation {PUBLIC_PORTS} is invalid: write it like \"5432=20001\", or remove it"
        )
    })
}

fn wish(service: &ServiceObject, zone: &str) -> Result<Wish, String> {
    let spec = &service.spec;
    let (mut ports, mut node_ports, mut ignored) = (Vec::new(), BTreeMap::new(), Vec::new());
    for port in &spec.ports {
        let own = port.port;
        let protocol = &port.protocol;
        if protocol != "TCP" {
            ignored.push(format!(
                "Port {own}/{protocol} is not published, because the routers relay only TCP"
            ));
            continue;
        }
        let node_port = port
            .node_port
            .ok_or("The Service needs node ports: remove allocateLoadBalancerNodePorts")?;
        ports.push(own);
        node_ports.insert(own, node_port);
    }
    if spec.load_balancer_ip.is_some() {
        ignored.push(
            "loadBalancerIP is ignored, because all tenants share the routers' addresses"
                .to_owned(),
        );
    }
    if spec.external_traffic_policy == "Local" {
        ignored.push(format!("externalTrafficPolicy: Local does not keep the client's address: set the annotation {PROXY_PROTOCOL}"));
    }
    let mut ranges = Vec::from_iter(
        spec.load_balancer_source_ranges
            .iter()
            .map(|range| range.trim()),
    );
    if ranges.is_empty() {
        ranges.extend(list(service.metadata.annotation(SOURCE_RANGES)));
    }
    let allow = ranges
        .into_iter()
        .map(source_range)
        .collect::<Result<BTreeSet<_>, _>>()?;
    let proxy_protocol = match service.metadata.annotation(PROXY_PROTOCOL) {
        "true" => true,
        "" | "false" => false,
        _ => {
            return Err(format!(
                "The annotation {PROXY_PROTOCOL} must be \"true\" or \"false\""
            ));
        }
    };
    let host = service.metadata.annotation(POSTGRES_HOST);
    let postgres = if host.is_empty() || ports.is_empty() {
        None
    } else {
        match (HostMatch::parse(zone), HostMatch::parse(host)) {
            (Ok(zone), Ok(name @ HostMatch::Exact(_))) if zone.covers(&name) => {
                Some((ports.remove(0), name.to_string()))
            }
            _ => {
                return Err(format!(
                    "The annotation {POSTGRES_HOST} must be a name that matches {zone}"
                ));
            }
        }
    };
    Ok(Wish {
        node_ports,
        ports,
        postgres,
        allow: Vec::from_iter(allow),
        proxy_protocol,
        ignored,
    })
}

impl Service<'_> {
    /// Its ports that need a public one, each with the one that is recorded.
    pub(super) fn ports(&self) -> Vec<(u16, Option<u16>)> {
        match &self.wish {
            Ok(wish) => wish
                .ports
                .iter()
                .map(|it| (*it, self.recorded.get(it).copied()))
                .collect(),
            // Another Service must not get the clients of one that has a typo.
            Err(_) => self
                .recorded
                .iter()
                .map(|(own, public)| (*own, Some(*public)))
                .collect(),
        }
    }
}

/// The ports of each Service. Each keeps what it has recorded, unless an older one has recorded the same.
pub(super) fn assign(services: &[Service<'_>], leased: &[u16]) -> Vec<Assignment> {
    let mut free = BTreeSet::from_iter(leased.iter().copied());
    let mut assignments = vec![Assignment::new(); services.len()];
    // A port's current holder comes before an older Service that has just asked for it. `kubectl replace` drops the annotation,
    // and keeps the status.
    type Wanted = fn(Option<u16>, &[u16]) -> Vec<u16>;
    let passes: [Wanted; 3] = [
        |recorded, served| Vec::from_iter(recorded.filter(|it| served.contains(it))),
        |recorded, served| recorded.map_or_else(|| served.to_vec(), |_| Vec::new()),
        |recorded, served| recorded.into_iter().chain(served.iter().copied()).collect(),
    ];
    for wanted in passes {
        for (service, assignment) in services.iter().zip(&mut assignments) {
            let served = served_ports(service.object);
            for (own, recorded) in service.ports() {
                if !assignment.contains_key(&own) {
                    let public = wanted(recorded, &served)
                        .iter()
                        .find_map(|it| free.take(it));
                    assignment.extend(public.map(|it| (own, it)));
                }
            }
        }
    }
    for (service, assignment) in services.iter().zip(&mut assignments) {
        for (own, _) in service.ports() {
            if service.wish.is_ok() && !assignment.contains_key(&own) {
                assignment.extend(free.pop_first().map(|it| (own, it)));
            }
        }
    }
    assignments
}

/// The public ports in a Service's status.
fn served_ports(service: &ServiceObject) -> Vec<u16> {
    let entries = service.status.load_balancer.ingress.iter();
    entries
        .flat_map(|entry| &entry.ports)
        .filter_map(|status| status.port.try_into().ok())
        .collect()
}

/// The value of [`PUBLIC_PORTS`].
pub(super) fn annotation(assignment: &Assignment) -> Option<String> {
    let pairs = Vec::from_iter(
        assignment
            .iter()
            .map(|(own, public)| format!("{own}={public}")),
    );
    (!pairs.is_empty()).then(|| pairs.join(","))
}

/// Returns those of the routes' hosts that may belong to an unreadable Service, because no readable one accounts for them.
/// Their routes must stay, and no other Service may get their ports.
pub(super) fn reserved_hosts(
    objects: &ObjectList<ServiceObject>,
    mut hosts: BTreeSet<String>,
) -> BTreeSet<String> {
    if objects.unreadable.is_empty() {
        return BTreeSet::new();
    }
    for service in &objects.items {
        let recorded = recorded(service).unwrap_or_default();
        for port in recorded.into_values().chain(served_ports(service)) {
            hosts.remove(&HostMatch::of_port(port).to_string());
        }
        for entry in &service.status.load_balancer.ingress {
            hosts.remove(&entry.hostname);
        }
        hosts.remove(
            &service
                .metadata
                .annotation(POSTGRES_HOST)
                .to_ascii_lowercase(),
        );
    }
    hosts
}

/// The addresses of the workers to route through.
pub(super) struct WorkerAddresses {
    pub known: BTreeSet<IpAddr>,
    /// This is false if a Node is unreadable or reports no IP address.
    pub is_complete: bool,
}

impl WorkerAddresses {
    /// A cordoned worker may be about to leave with its address, so it is used only if all workers are cordoned.
    pub(super) fn of(nodes: &ObjectList<Node>) -> Self {
        let mut workers = Self {
            known: BTreeSet::new(),
            is_complete: nodes.unreadable.is_empty(),
        };
        let are_all_cordoned = nodes.items.iter().all(|node| node.spec.unschedulable);
        for node in &nodes.items {
            if are_all_cordoned || !node.spec.unschedulable {
                let entries = node.status.addresses.iter();
                let addresses = Vec::<IpAddr>::from_iter(
                    entries.filter_map(|entry| entry.address.parse().ok()),
                );
                workers.is_complete &= !addresses.is_empty();
                workers.known.extend(addresses);
            }
        }
        workers
    }
}

fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|it| !it.is_empty())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::kube_api::scripted::decoded;

    const ZONE: &str = "*-apps-7.example.org";

    fn service(annotations: &Value) -> Value {
        let ports = json!([{"port": 5432, "nodePort": 30001, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}]);
        json!({"metadata": {"annotations": annotations}, "spec": {"type": "LoadBalancer", "ports": ports}})
    }

    #[test]
    fn a_mistake_in_a_restriction_publishes_nothing_and_keeps_the_port() {
        for (name, value) in [
            (SOURCE_RANGES, "10.0.0.0/8, office"),
            (SOURCE_RANGES, "10.0.0.0/33"),
            (PROXY_PROTOCOL, "yes"),
            (POSTGRES_HOST, "db-apps-8.example.org"),
            (POSTGRES_HOST, ZONE),
        ] {
            let objects = decoded(&[
                service(&json!({})),
                service(&json!({name: value, PUBLIC_PORTS: "5432=1"})),
            ]);
            let services = read(&objects, ZONE);
            assert!(services[1].wish.is_err(), "{value}");
            assert_eq!(
                assign(&services, &[1, 2]),
                [[(5432, 2)].into(), [(5432, 1)].into()]
            );
        }
    }

    #[test]
    fn a_service_says_what_it_wants() {
        let annotations =
            json!({SOURCE_RANGES: "10.0.0.9/8, 192.0.2.1", POSTGRES_HOST: "DB-apps-7.example.org"});
        let mut other_class = service(&json!({}));
        other_class["spec"]["loadBalancerClass"] = "example.org/own".into();
        let objects = decoded(&[service(&annotations), other_class]);
        let [Service { wish: Ok(wish), .. }] = &read(&objects, ZONE)[..] else {
            panic!()
        };
        assert_eq!(
            wish.postgres,
            Some((5432, "db-apps-7.example.org".to_owned()))
        );
        assert_eq!(
            (wish.ports.len(), wish.allow.len(), wish.ignored.len()),
            (0, 2, 1)
        );
    }

    proptest! {
        #[test]
        fn a_served_port_never_moves_and_no_port_is_shared_or_wasted(
            wishes in prop::collection::vec(prop::option::of(1..8u16), 0..6),
            leased in prop::collection::btree_set(1..8u16, 0..6),
            (thief, stolen) in (0..6usize, 1..8u16),
            replaced in 0..6usize,
        ) {
            let leased = Vec::from_iter(leased);
            let with = |port: Option<u16>| service(&json!({PUBLIC_PORTS: port.map(|it| format!("5432={it}"))}));
            let mut objects = Vec::from_iter(wishes.iter().copied().map(with));
            let first = assign(&read(&decoded(&objects), ZONE), &leased);
            let given = BTreeSet::from_iter(first.iter().flat_map(|it| it.values()));
            prop_assert_eq!(given.len(), wishes.len().min(leased.len()));
            prop_assert_eq!(given.len(), first.iter().map(BTreeMap::len).sum::<usize>());
            for (index, (object, assignment)) in objects.iter_mut().zip(&first).enumerate() {
                let port = assignment.get(&5432).copied();
                *object = with(if index == thief { Some(stolen) } else { port.filter(|_| index != replaced) });
                object["status"] = json!({"loadBalancer": {"ingress": [{"ports": [{"port": port}]}]}});
            }
            let second = assign(&read(&decoded(&objects), ZONE), &leased);
            for index in (0..first.len()).filter(|it| *it != thief && !first[*it].is_empty()) {
                prop_assert_eq!(&second[index], &first[index]);
            }
        }
    }
}
