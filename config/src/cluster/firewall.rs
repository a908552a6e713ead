//! The `firewall` and `monitoring` sections of `cluster.yaml`: what may enter a cluster, and where its pods may not go.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::json;

use super::{ClusterSpec, Host};
use crate::error::{InvalidValue, quoted};
use crate::guard::{DevicePattern, Expose, InboundMode, device_pattern};
use crate::net::IpRange;
use crate::net::kinds::{ip_address, ip_range};
use crate::ports;
use crate::reader::kinds::{list, mapping, named};
use crate::reader::{Fields, Mapping, declare_mapping};

/// The longest list of addresses. The node guard's own limit leaves room for the name servers.
const MAX_RANGES: usize = 200;

/// Where pods may not connect to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodEgress {
    /// Closed destinations, besides link-local addresses.
    pub deny: Vec<IpRange>,
    /// Exceptions to both.
    pub allow: Vec<IpRange>,
}

impl Monitoring {
    /// The port of a node guard's metrics.
    pub const GUARD_PORT: u16 = 9190;
    /// The port of a registrar's metrics.
    pub const REGISTRAR_PORT: u16 = 9181;
}

impl Firewall {
    /// The `expose` entries for a host's node guard. The guard admits whatever any entry lists, so the host's SSH ports are
    /// removed from each entry that would otherwise override `ssh_from`.
    #[must_use]
    pub fn exposed_on(&self, host: &Host, ssh_ports: &[u16]) -> Vec<Expose> {
        let narrow = |entry: &Expose| {
            let mut excluded = ssh_ports.to_vec();
            excluded.retain(|port| self.overrides_ssh_from(entry, host, *port));
            entry.without_ports(&excluded)
        };
        self.expose.iter().flat_map(narrow).collect()
    }

    /// Whether an entry, as it is written, opens this SSH port of a host to a source that `ssh_from` does not list.
    fn overrides_ssh_from(&self, entry: &Expose, host: &Host, port: u16) -> bool {
        let mut addresses = vec![host.address];
        addresses.extend(self.extra_addresses.get(&host.name).into_iter().flatten());
        self.ssh_from
            .as_ref()
            .is_some_and(|ssh_from| entry.opens_beyond(port, ssh_from, &addresses))
    }

    /// The entries of `expose` that contradict `ssh_from`, as far as the file tells the hosts' SSH ports.
    pub(crate) fn ssh_conflicts(spec: &ClusterSpec) -> Vec<InvalidValue> {
        let conflict = |(index, entry): (usize, &Expose)| {
            let port = spec.hosts().find_map(|(_, host)| {
                let port = host.ssh.port.unwrap_or(ports::SSH);
                spec.firewall
                    .overrides_ssh_from(entry, host, port)
                    .then_some(port)
            })?;
            let message = format!(
                "`expose[{index}]` includes the SSH port {port}, which only `ssh_from` can open"
            );
            Some(
                InvalidValue::new(message)
                    .help("leave that port out, or add the sources to `ssh_from`"),
            )
        };
        spec.firewall
            .expose
            .iter()
            .enumerate()
            .filter_map(conflict)
            .collect()
    }

    /// Rejects settings that contradict the hosts or networks of `spec`.
    pub(crate) fn check(f: &mut Fields<'_>, spec: &ClusterSpec) {
        let closed = [spec.networks.pods, spec.networks.services];
        for reason in spec
            .firewall
            .expose
            .iter()
            .filter_map(|it| it.conflict(&closed))
        {
            f.refuse("firewall", reason);
        }
        let mut refuse = |what: String, help: &str| {
            f.refuse(
                "firewall",
                InvalidValue::new(format!("`extra_addresses` {what}")).help(help),
            );
        };
        let mut taken = BTreeSet::from_iter(spec.hosts().map(|(_, host)| host.address));
        for (name, addresses) in &spec.firewall.extra_addresses {
            if spec.hosts().all(|(_, host)| host.name != *name) {
                refuse(
                    format!("names the unknown host {}", quoted(name)),
                    "correct or remove the entry",
                );
            }
            for &address in addresses {
                let is_special =
                    address.is_loopback() || address.is_unspecified() || address.is_multicast();
                if is_special || closed.iter().any(|it| it.contains(address)) {
                    refuse(
                        format!("has {address}, which cannot be a host's address"),
                        "remove it",
                    );
                } else if !taken.insert(address) {
                    refuse(
                        format!("has {address}, which is listed already"),
                        "give each address to one host",
                    );
                }
            }
        }
    }
}

declare_mapping! {
    /// What the node guards admit besides the cluster's nodes and the routers.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Firewall {
        /// `enforce` drops unlisted traffic. `audit` only reports it, but still closes the isolated ports and the pod and
        /// Service networks. Default: `enforce`. A cluster that audits gets it when no host has reported traffic
        /// for a day.
        pub mode: Option<InboundMode> = optional(InboundMode::kind()),
        /// Addresses or CIDR ranges that may use SSH, as the hosts see them: operators, brokers and bastions. Default for a
        /// cluster: its `brokers` or else its routers, and the addresses from which it has been managed. Default for the platform: any.
        pub ssh_from: Option<Vec<IpRange>> = optional(list(ip_range()).of_length(1..=MAX_RANGES)),
        /// Ports and protocols to open on every host, such as NodePorts, hostPorts, exporters and ping.
        // The registrar's metrics need one more.
        pub expose: Vec<Expose> = defaulted(list(mapping()).of_length(0..=63), json!([])),
        /// Further devices that default deny does not apply to, such as `br-*` of Docker Compose or `virbr0`.
        pub internal_devices: Vec<DevicePattern> = defaulted(list(device_pattern()).of_length(0..=60), json!([])),
        /// Further addresses of hosts, by host name, such as those of a second network card. The other hosts accept all
        /// traffic from them. A cluster needs `networks.wireguard: false`.
        pub extra_addresses: BTreeMap<String, Vec<IpAddr>> =
            defaulted(named("^[a-z0-9-]+$", |_| Ok(()), list(ip_address()).of_length(1..=16)), json!({}))
            => extra_addresses?.into_iter().collect(),
        /// Destinations that pods may not reach.
        pub pods: PodEgress = defaulted(mapping(), json!({})),
    }
}

impl PodEgress {
    /// `deny`, and Azure's host agent, which hands out the machine's secrets but is not link-local.
    #[must_use]
    pub fn closed(&self) -> Vec<IpRange> {
        let azure = IpRange::single([168, 63, 129, 16].into());
        let is_decided = self
            .deny
            .iter()
            .chain(&self.allow)
            .any(|it| it.overlaps(&azure));
        let has_room = self.deny.len() < MAX_RANGES;
        self.deny
            .iter()
            .copied()
            .chain((has_room && !is_decided).then_some(azure))
            .collect()
    }
}

impl Mapping for PodEgress {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let deny = f.defaulted(
            "deny",
            "Addresses or CIDR ranges to close, in addition to link-local addresses and Azure's 168.63.129.16. The cluster's own nodes, pods, Services \
             and name servers stay reachable.",
            list(ip_range()).of_length(0..=MAX_RANGES),
            json!([]),
        );
        let allow = f.defaulted(
            "allow",
            "Exceptions to `deny` and to the link-local rule.",
            list(ip_range()).of_length(0..=MAX_RANGES),
            json!([]),
        );
        let (deny, allow) = (deny?, allow?);
        let link_local = IpRange::parse("169.254.0.0/16").expect("a range");
        for open in &allow {
            let covers =
                |closed: &&IpRange| open.prefix() <= closed.prefix() && open.overlaps(closed);
            if let Some(closed) = deny
                .iter()
                .chain((*open != link_local).then_some(&link_local))
                .find(covers)
            {
                let reason = InvalidValue::new(format!("{open} would open all of {closed}"));
                f.refuse(
                    "allow",
                    reason.help("list only exceptions: what is not closed is open already"),
                );
            }
        }
        Some(Self { deny, allow })
    }
}

declare_mapping! {
    /// Who may scrape the node guards and registrars.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Monitoring {
        /// Addresses or CIDR ranges that may read the metrics.
        // They become the sources of an `expose` entry.
        pub from: Vec<IpRange> = required(list(ip_range()).of_length(1..=64)),
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::ClusterSpec;
    use crate::guard::Protocol;

    #[test]
    fn settings_that_would_undo_the_firewall_are_refused() {
        let parse = |more: &str| {
            let text = format!(
                "{}\nfirewall: {more}\n",
                include_str!("../../examples/cluster-single.yaml")
            );
            ClusterSpec::parse(&text, "/cluster.yaml".as_ref())
        };
        parse("{pods: {deny: [10.0.0.0/16], allow: [10.0.0.40, 169.254.0.0/16]}}").unwrap();
        for (more, error) in [
            (
                "{pods: {deny: [10.0.0.0/16], allow: [10.0.0.0/8]}}",
                "open all of 10.0.0.0/16",
            ),
            (
                "{expose: [{ports: [80], from: [10.0.0.9], to: [10.96.0.1]}]}",
                "overlaps 10.96.0.0/16",
            ),
            ("{extra_addresses: {nobody: [192.0.2.9]}}", "unknown host"),
            (
                "{extra_addresses: {nobody: [192.0.2.9]}}",
                "`networks.wireguard: false`",
            ),
            (
                "{extra_addresses: {nobody: [192.0.2.9, 192.0.2.9]}}",
                "listed already",
            ),
            (
                "{extra_addresses: {nobody: [10.244.0.1]}}",
                "cannot be a host's",
            ),
            ("{pods: {allow: [0.0.0.0/0]}}", "open all of 169.254.0.0/16"),
            (
                "{expose: [{ports: [8472], protocol: udp, from: [10.0.0.9]}]}",
                "8472",
            ),
            (
                "{mode: enforce}\ncomponents: {nodeguard: false}",
                "no effect",
            ),
        ] {
            let found = parse(more).unwrap_err().to_string();
            assert!(found.contains(error), "{found}");
        }
    }

    proptest::proptest! {
        #[test]
        fn a_host_exposes_every_listed_port_except_those_of_ssh(
            ranges in proptest::collection::vec((1..40_u16, 0..10_u16), 1..=64),
            ssh_ports in proptest::collection::vec(1..50_u16, 1..4),
        ) {
            let ranges = Vec::from_iter(ranges.iter().map(|(first, more)| format!("{first}-{}", first + more)));
            let text = format!(
                "{}\nfirewall: {{ssh_from: [10.0.0.9], expose: [{{ports: {ranges:?}, from: [0.0.0.0/0]}}]}}",
                include_str!("../../examples/cluster-single.yaml")
            );
            let spec = ClusterSpec::parse(&text, "/cluster.yaml".as_ref()).unwrap();
            let is_listed = |port| spec.firewall.expose[0].covers(Protocol::Tcp, port);
            let exposed = spec.firewall.exposed_on(&spec.masters[0], &ssh_ports);
            assert!(exposed.iter().all(|entry| (1..=64).contains(&entry.ports.len())));
            for port in 0..60 {
                let is_open = exposed.iter().any(|entry| entry.covers(Protocol::Tcp, port));
                assert_eq!(is_open, is_listed(port) && !ssh_ports.contains(&port), "{port}");
            }
            let notes = crate::reader::notes::<ClusterSpec>(&text, "/cluster.yaml".as_ref());
            assert_eq!(notes.warnings.len(), usize::from(is_listed(22)));
        }
    }
}
