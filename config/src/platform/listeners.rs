//! The TCP ports that a platform's hosts listen on, and the checks that keep other settings from opening them.
//!
//! The node guard opens `router.tcp` and `router.postgres` to every source, at every address of the host. If another service had
//! one of those ports, that service would become public, whether or not the router could bind the port as well.

use super::PlatformSpec;
use crate::cluster::{Host, Monitoring};
use crate::error::InvalidValue;
use crate::guard::Role;
use crate::ports;
use crate::reader::Fields;
use crate::router::RouterConfig;

/// The hosts of a platform on which a listener exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ListenerHosts {
    /// The listener belongs to the router.
    Edge,
    /// The listener belongs to etcd or the broker.
    Internal,
    All,
}

/// Every fixed TCP port of a platform's hosts.
#[rustfmt::skip]
const LISTENERS: [(u16, ListenerHosts, &str); 10] = [
    (80, ListenerHosts::Edge, "the router's HTTP listener"),
    (443, ListenerHosts::Edge, "the router's HTTPS listener"),
    (ports::ETCD_CLIENT, ListenerHosts::Internal, "etcd"),
    (ports::ETCD_PEER, ListenerHosts::Internal, "etcd"),
    (ports::REGISTRY, ListenerHosts::Edge, "the route registry"),
    (ports::BROKER, ListenerHosts::Internal, "the broker"),
    (ports::BROKER_REPLICATION, ListenerHosts::Internal, "the brokers' replication"),
    (ports::ROUTER_ADMIN, ListenerHosts::Edge, "the router's admin page"),
    (ports::BROKER_ADMIN, ListenerHosts::Internal, "the broker's fleet page"),
    (Monitoring::GUARD_PORT, ListenerHosts::All, "the node guard's metrics"),
];

const USE_ANOTHER_PORT: &str = "use another port, or a range that does not include it";

impl PlatformSpec {
    /// The TCP ports on which no program other than the platform's own may listen on this host.
    #[must_use]
    pub fn required_ports(&self, host: &Host) -> Vec<u16> {
        let mut required = Vec::from(LISTENERS.map(|(port, ..)| port));
        if self.routers.iter().any(|router| router.name == host.name) {
            let router = &self.router.value;
            required.extend(router.tcp.all());
            // A listener at one address can share its port with a program at another.
            let addresses = router.postgres.iter().chain(&router.readiness);
            let wildcards = addresses.filter(|address| address.ip().is_unspecified());
            required.extend(wildcards.map(|address| address.port()));
        }
        required
    }

    /// The field that makes the edge hosts open this TCP port to every source, if there is one.
    #[must_use]
    pub fn field_that_publishes(&self, port: u16) -> Option<&'static str> {
        let router = &self.router.value;
        if router.tcp.ports.iter().any(|range| range.contains(port)) {
            Some("router.tcp.ports")
        } else if router.tcp.contains(port) {
            Some("router.tcp.pool")
        } else {
            let has_port = router.postgres.iter().any(|address| address.port() == port);
            has_port.then_some("router.postgres.addresses")
        }
    }

    fn field_that_listens_on(&self, port: u16) -> Option<&'static str> {
        let readiness = self.router.value.readiness;
        let is_readiness = readiness.is_some_and(|address| address.port() == port);
        self.field_that_publishes(port)
            .or(is_readiness.then_some("router.readiness"))
    }
}

/// Rejects each configurable port of the router that belongs to another service, or that the node guard cannot open.
pub(super) fn check(f: &mut Fields<'_>, spec: &PlatformSpec) {
    let mut reported = Vec::new();
    let mut refuse = |field: Option<&str>, port: u16, condition: String, help: &str| {
        if let Some(field) = field
            && !reported.contains(&port)
        {
            reported.push(port);
            let message = format!("`{field}` includes port {port}, which {condition}");
            f.refuse("router", InvalidValue::new(message).help(help));
        }
    };
    for host in &spec.routers {
        let port = host.ssh.port.unwrap_or(ports::SSH);
        let condition = format!("is the SSH port of {}", host.name);
        let help = "use another port, or move the SSH server and set `ssh.port`";
        refuse(spec.field_that_listens_on(port), port, condition, help);
    }
    let is_internal = |host: &Host| {
        spec.edge
            .masters
            .iter()
            .any(|master| master.name == host.name)
    };
    for (port, hosts, service) in LISTENERS {
        let can_conflict = match hosts {
            ListenerHosts::Edge => has_ipv6_listener(&spec.router.value, port),
            ListenerHosts::Internal => spec.routers.iter().any(is_internal),
            ListenerHosts::All => true,
        };
        if can_conflict {
            let condition = format!("the edge hosts use for {service}");
            refuse(
                spec.field_that_listens_on(port),
                port,
                condition,
                USE_ANOTHER_PORT,
            );
        }
    }
    if spec.served_dns().is_some() {
        let condition = "the edge hosts use for their name server".to_owned();
        refuse(
            spec.field_that_listens_on(ports::DNS),
            ports::DNS,
            condition,
            USE_ANOTHER_PORT,
        );
    }
    for isolated in ports::of(Role::Single) {
        let field = spec.field_that_publishes(isolated.port);
        let condition = format!(
            "the node guard isolates ({}) and cannot open",
            isolated.name
        );
        refuse(field, isolated.port, condition, USE_ANOTHER_PORT);
    }
}

/// Warns of each entry of `firewall.expose` that opens the route registry or the broker to more sources. It is no error,
/// because both authenticate their clients, and an operator may want that.
pub(super) fn warn_of_exposed_services(f: &mut Fields<'_>, spec: &PlatformSpec) {
    const LEAVE_OUT: &str = "leave that port out; tenants reach the broker through the router";
    let firewall = &spec.edge.firewall;
    let mut addresses = Vec::from_iter(spec.edge.hosts().map(|(_, host)| host.address));
    addresses.extend(firewall.extra_addresses.values().flatten());
    for (port, _, service) in LISTENERS {
        let (allowed, help) = match port {
            ports::REGISTRY => (
                spec.registry_from.as_deref(),
                "leave that port out, and list its sources in `registry_from`",
            ),
            ports::BROKER | ports::BROKER_REPLICATION => (None, LEAVE_OUT),
            _ => continue,
        };
        for (index, entry) in firewall.expose.iter().enumerate() {
            if entry.opens_beyond(port, allowed.unwrap_or_default(), &addresses) {
                let message =
                    format!("`expose[{index}]` opens port {port}, which belongs to {service}");
                f.warn("firewall", InvalidValue::new(message).help(help));
            }
        }
    }
}

/// The router's own parser reports the conflicts between its listeners, but sees only IPv4 placeholders for the generated ones.
fn has_ipv6_listener(router: &RouterConfig, port: u16) -> bool {
    router
        .postgres
        .iter()
        .chain(&router.readiness)
        .any(|address| address.is_ipv6() && address.port() == port)
}
