//! The default-deny part of a policy.

use std::collections::BTreeSet;
use std::net::IpAddr;

use config::cluster::Monitoring;
use config::guard::{
    DenyList, DevicePattern, Expose, GuardConfig, InboundMode, IpProtocol, PortRange, Protocol,
    Tunnel,
};
use config::net::IpRange;
use config::ports;
use serde::{Deserialize, Serialize};

use super::access::{Access, Trial};

pub use ebpf_common::inbound::{DHCP_PORT, DHCPV6_PORT};

/// ICMPv6 types of MLD (RFC 2710, RFC 3810) and of neighbour discovery (RFC 4861), except redirects.
pub const DISCOVERY_TYPES: [u8; 8] = [130, 131, 132, 133, 134, 135, 136, 143];
/// ICMP's type for an unreachable destination, which includes "fragmentation needed".
pub const ICMP_UNREACHABLE: u8 = 3;
/// ICMP's type for an expired TTL, which traceroute relies on.
pub const ICMP_TIME_EXCEEDED: u8 = 11;
/// ICMPv6's types for both: "destination unreachable", "packet too big" and "time exceeded".
pub const ICMPV6_UNREACHABLE: [u8; 3] = [1, 2, 3];
/// The port of `pods.name_servers`.
pub const DNS_PORT: u16 = 53;

/// What may arrive on an uplink, and where pods may not go.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inbound {
    /// The active mode and SSH settings.
    pub access: Access,
    /// Set unless `access` is both confirmed and what the files ask for.
    pub trial: Option<Trial>,
    /// Whether SSH is open to every source for a [recovery](crate::recovery). Only the daemon sets it, and it is not stored.
    #[serde(skip)]
    pub is_recovering: bool,
    /// The Service ranges.
    pub services: Vec<IpRange>,
    /// TCP ports that routers may reach.
    pub router_ports: Vec<u16>,
    /// Open ports other than SSH, including the metrics page.
    pub expose: Vec<Expose>,
    /// Those among them that serve the metrics of the guard and the registrar.
    #[serde(default)]
    pub metrics_ports: Vec<u16>,
    /// Devices that are not uplinks.
    pub internal_devices: Vec<DevicePattern>,
    /// The tunnel between nodes.
    pub tunnel: Option<Tunnel>,
    /// Destinations that are closed to pods, in addition to [`link_local`].
    pub deny: Vec<IpRange>,
    /// Exceptions to both.
    pub allow: Vec<IpRange>,
    /// Exceptions for DNS.
    pub name_servers: Vec<IpRange>,
    /// Sources that may not reach the [`Inbound::deny_list_ports`].
    #[serde(default, skip_serializing_if = "DenyList::is_empty")]
    pub deny_list: DenyList,
}

/// The kind of device that a packet arrives on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Link {
    /// Any device that is not known to be another kind.
    #[default]
    Uplink,
    /// A device of a pod or of the pod network.
    Internal,
    /// The tunnel between nodes.
    Tunnel,
}

impl Inbound {
    /// What the file asks for, without the deny list, which needs other files.
    #[must_use]
    pub fn of(config: &GuardConfig) -> Option<Self> {
        let inbound = config.inbound.clone()?;
        let metrics = config.metrics.filter(|_| !config.metrics_allow.is_empty());
        let registrar = metrics.map(|_| Monitoring::REGISTRAR_PORT).filter(|port| {
            inbound
                .expose
                .iter()
                .any(|it| it.covers(Protocol::Tcp, *port))
        });
        let metrics_ports = metrics
            .iter()
            .map(|it| it.port())
            .chain(registrar)
            .collect();
        let metrics = metrics.map(|it| tcp("metrics", &[it.port()], &config.metrics_allow));
        let routed = ports::of(config.role)
            .map(|it| it.port)
            .filter(|it| ports::ROUTED.contains(it));
        Some(Self {
            access: Access {
                mode: inbound.mode,
                ssh: inbound.ssh,
            },
            trial: None,
            is_recovering: false,
            services: inbound.services.unwrap_or_default(),
            router_ports: inbound.router_ports.unwrap_or_else(|| routed.collect()),
            expose: inbound.expose.into_iter().chain(metrics).collect(),
            metrics_ports,
            internal_devices: inbound.internal_devices,
            tunnel: config.tunnel.clone(),
            deny: config.pods.deny.clone(),
            allow: config.pods.allow.clone(),
            name_servers: config.pods.name_servers.clone(),
            deny_list: DenyList::default(),
        })
    }

    /// Whether unlisted traffic is dropped.
    #[must_use]
    pub fn enforces(&self) -> bool {
        self.access.mode == InboundMode::Enforce
    }

    /// The tunnel, if nodes must use it.
    #[must_use]
    pub fn required_tunnel(&self) -> Option<&Tunnel> {
        self.tunnel.as_ref().filter(|it| it.required)
    }

    /// Classifies a device by its name.
    #[must_use]
    pub fn link(&self, device: &str) -> Link {
        if self.internal_devices.iter().any(|it| it.matches(device)) {
            Link::Internal
        } else if self.tunnel.iter().any(|it| it.device == device) {
            Link::Tunnel
        } else {
            Link::Uplink
        }
    }

    /// Every open port with its sources, SSH first.
    #[must_use]
    pub fn openings(&self) -> Vec<Expose> {
        let ssh = &self.access.ssh;
        let any = ["0.0.0.0/0", "::/0"].map(|it| IpRange::parse(it).expect("a range"));
        let from = if self.is_recovering {
            &any[..]
        } else {
            &ssh.from
        };
        [&[tcp("ssh", &ssh.ports, from)], &self.expose[..]].concat()
    }

    /// The TCP or UDP ports to which the deny list applies: those that are open to every address, except SSH's, the name server's
    /// and the DHCP client's. Published lists include private ranges, which must not cut off the operator or a source that is listed
    /// by name, and clouds, whose resolvers ask for visitors who are not listed.
    #[must_use]
    pub fn deny_list_ports(&self, protocol: Protocol) -> Vec<PortRange> {
        let spared = match protocol {
            Protocol::Tcp => &self.access.ssh.ports[..],
            Protocol::Udp => &[DHCP_PORT, DHCPV6_PORT],
            Protocol::Sctp => return Vec::new(),
        };
        if self.deny_list.is_empty() {
            return Vec::new();
        }
        let public = self.expose.iter().filter(|entry| {
            entry.protocol == protocol.into() && entry.from.iter().any(|it| it.prefix() == 0)
        });
        let public = Vec::from_iter(public.flat_map(|it| it.ports.iter().copied()));
        let spared = spared.iter().copied().chain([DNS_PORT]);
        let spared = Vec::from_iter(spared.map(PortRange::single));
        without(&public, &spared)
    }
}

/// An entry for single TCP ports.
#[must_use]
pub fn tcp(name: &str, ports: &[u16], from: &[IpRange]) -> Expose {
    Expose {
        name: Some(name.to_owned()),
        ports: ports.iter().copied().map(PortRange::single).collect(),
        protocol: Protocol::Tcp.into(),
        from: from.to_vec(),
        to: Vec::new(),
        track: None,
    }
}

/// Splits the entries of one protocol into disjoint port ranges, each with all its sources.
#[must_use]
pub fn segments(entries: &[Expose], protocol: Protocol) -> Vec<(PortRange, Vec<IpRange>)> {
    let ranges = entries
        .iter()
        .filter(|it| it.protocol == protocol.into())
        .flat_map(|it| &it.ports);
    let starts = ranges.flat_map(|it| [Some(it.first), it.last.checked_add(1)]);
    let starts: BTreeSet<u16> = starts.flatten().collect();
    let lasts = starts.iter().skip(1).map(|next| next - 1).chain([u16::MAX]);
    let segment = |(&first, last)| {
        let covering = entries.iter().filter(|it| it.covers(protocol, first));
        let from: Vec<IpRange> = covering.flat_map(|it| &it.from).copied().collect();
        (!from.is_empty()).then_some((PortRange { first, last }, from))
    };
    starts.iter().zip(lasts).filter_map(segment).collect()
}

/// Whether any of the ranges contains the port.
#[must_use]
pub fn contains(ranges: &[PortRange], port: u16) -> bool {
    ranges.iter().any(|it| it.contains(port))
}

/// The ports of `ranges` that are not in `holes`, as sorted ranges that neither overlap nor touch.
#[must_use]
pub fn without(ranges: &[PortRange], holes: &[PortRange]) -> Vec<PortRange> {
    let borders = ranges
        .iter()
        .chain(holes)
        .flat_map(|it| [Some(it.first), it.last.checked_add(1)]);
    let (mut result, mut start) = (Vec::new(), None);
    for port in BTreeSet::from_iter(borders.flatten()) {
        if contains(ranges, port) && !contains(holes, port) {
            start.get_or_insert(port);
        } else if let Some(first) = start.take() {
            result.push(PortRange {
                first,
                last: port - 1,
            });
        }
    }
    result.extend(start.map(|first| PortRange {
        first,
        last: u16::MAX,
    }));
    result
}

/// The protocol that an entry means for a source: `icmp` and `icmpv6` both stand for that of its IP version.
#[must_use]
pub fn protocol_for(entry: &Expose, source: IpAddr) -> IpProtocol {
    match source {
        IpAddr::V4(_) if entry.protocol.is_icmp() => IpProtocol::ICMP,
        IpAddr::V6(_) if entry.protocol.is_icmp() => IpProtocol::ICMPV6,
        _ => entry.protocol,
    }
}

/// The link-local ranges of IPv4 and IPv6.
#[must_use]
pub fn link_local() -> [IpRange; 2] {
    ["169.254.0.0/16", "fe80::/10"].map(|it| IpRange::parse(it).expect("a range"))
}

/// Whether any of the ranges contains the address.
#[must_use]
pub fn within(ranges: &[IpRange], address: IpAddr) -> bool {
    ranges.iter().any(|range| range.contains(address))
}
