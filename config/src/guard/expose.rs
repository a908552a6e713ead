//! An entry of an `expose` list: ports or a protocol that are open to listed sources.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::protocol::NAMES;
use super::{IpProtocol, Protocol, Role};
use crate::document::Node;
use crate::error::{InvalidValue, quoted};
use crate::net::IpRange;
use crate::net::kinds::{ip_range, label};
use crate::ports;
use crate::reader::kinds::{Boolean, TextOrNumber, list, placed, text, values};
use crate::reader::{Fields, Kind, Mapping, Reader};

/// IPv6 extension headers (RFC 8200, section 4), behind which any protocol may follow.
const EXTENSION_HEADERS: [u8; 4] = [0, 43, 44, 60];
/// The most items in `ports`.
const MAX_PORT_RANGES: usize = 64;

/// Traffic that some sources may send to a node. Serializes as it is written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expose {
    /// Shown by `nodeguard explain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Destination ports, before DNAT. Empty for a protocol without ports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortRange>,
    /// The protocol.
    pub protocol: IpProtocol,
    /// The allowed sources.
    pub from: Vec<IpRange>,
    /// Destinations, before DNAT. Empty: the node's own addresses and, for a protocol without ports, multicast.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub to: Vec<IpRange>,
    /// Whether connections are tracked. `None`: it depends on the role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub track: Option<bool>,
}

/// A port or an inclusive range of ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Written", into = "Written")]
pub struct PortRange {
    /// The lowest port.
    pub first: u16,
    /// The highest port.
    pub last: u16,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Written {
    Port(u16),
    Range(String),
}

impl Expose {
    /// Whether the entry lists this port.
    #[must_use]
    pub fn covers(&self, protocol: Protocol, port: u16) -> bool {
        self.protocol == protocol.into() && self.ports.iter().any(|it| it.contains(port))
    }

    /// Whether the entry opens a TCP port of a host with these addresses to a source outside `allowed`.
    #[must_use]
    pub fn opens_beyond(&self, port: u16, allowed: &[IpRange], addresses: &[IpAddr]) -> bool {
        let includes_host =
            |range: &IpRange| addresses.iter().any(|address| range.contains(*address));
        self.covers(Protocol::Tcp, port)
            && (self.to.is_empty() || self.to.iter().any(includes_host))
            && !self.from.iter().all(|source| source.is_covered_by(allowed))
    }

    /// Entries that open everything that this one does, except for these ports.
    pub(crate) fn without_ports(&self, excluded: &[u16]) -> Vec<Self> {
        if excluded.is_empty() {
            return vec![self.clone()];
        }
        let mut ranges = self.ports.clone();
        for &port in excluded {
            ranges = ranges
                .into_iter()
                .flat_map(|range| range.without(port))
                .collect();
        }
        let entry = |ports: &[PortRange]| Self {
            ports: ports.to_vec(),
            ..self.clone()
        };
        ranges.chunks(MAX_PORT_RANGES).map(entry).collect()
    }

    /// Whether its ports can bypass connection tracking.
    #[must_use]
    pub fn can_be_untracked(&self) -> bool {
        self.to.is_empty()
            && matches!(
                self.protocol.transport(),
                Some(Protocol::Tcp | Protocol::Udp)
            )
    }

    /// The error if a destination overlaps one of a cluster's pod and Service ranges.
    pub(crate) fn conflict(&self, closed: &[IpRange]) -> Option<InvalidValue> {
        let range = closed
            .iter()
            .find(|range| self.to.iter().any(|it| it.overlaps(range)))?;
        let message = format!(
            "`to` of an `expose` entry overlaps {range}, which is closed from outside the cluster"
        );
        Some(
            InvalidValue::new(message)
                .help("list only addresses outside the pod and Service ranges"),
        )
    }
}

impl PortRange {
    /// The range of one port.
    #[must_use]
    pub fn single(port: u16) -> Self {
        Self {
            first: port,
            last: port,
        }
    }

    /// Whether the port is in the range.
    #[must_use]
    pub fn contains(self, port: u16) -> bool {
        (self.first..=self.last).contains(&port)
    }

    /// The parts of the range below and above a port.
    fn without(self, port: u16) -> impl Iterator<Item = Self> {
        let below = (self.first < port).then(|| Self {
            last: self.last.min(port - 1),
            ..self
        });
        let above = (self.last > port).then(|| Self {
            first: self.first.max(port + 1),
            ..self
        });
        below.into_iter().chain(above)
    }

    /// A field that holds a port or a range.
    pub(crate) fn kind() -> TextOrNumber<Self> {
        TextOrNumber {
            text: text(
                "a port or port range",
                Some("^[0-9]+(-[0-9]+)?$"),
                Self::parse,
            ),
            number: |port| Self::parse(&port.to_string()),
            range: (1, 65_535),
        }
    }

    fn parse(text: &str) -> Result<Self, InvalidValue> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (first.parse(), last.parse()) {
            (Ok(first @ 1..), Ok(last)) if first <= last => Ok(Self { first, last }),
            _ => Err(
                InvalidValue::new(format!("{} is not a port or port range", quoted(text)))
                    .help("write a port from 1 to 65535, or a range such as `30000-30100`"),
            ),
        }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first == self.last {
            true => write!(f, "{}", self.first),
            false => write!(f, "{}-{}", self.first, self.last),
        }
    }
}

impl From<PortRange> for Written {
    fn from(range: PortRange) -> Self {
        match range.first == range.last {
            true => Self::Port(range.first),
            false => Self::Range(range.to_string()),
        }
    }
}

impl TryFrom<Written> for PortRange {
    type Error = InvalidValue;

    fn try_from(written: Written) -> Result<Self, InvalidValue> {
        match written {
            Written::Port(port) => Ok(Self::single(port)),
            Written::Range(text) => Self::parse(&text),
        }
    }
}

impl Mapping for Expose {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let name = f.optional("name", "Short name for `nodeguard explain`.", label());
        let protocol = f.defaulted(
            "protocol",
            "`tcp`, `udp`, `sctp`, `icmp` (with ICMPv6), `vrrp`, `esp`, `ah`, `gre`, or an IP protocol number.",
            ProtocolKind,
            json!("tcp"),
        );
        let has_ports = protocol.is_some_and(|it| it.transport().is_some());
        let ranges = f.required_if(has_ports,
            "ports",
            "Ports or port ranges, such as `30000-30100`. Required for TCP, UDP and SCTP. Isolated ports are not allowed.",
            list(placed(PortRange::kind())).of_length(1..=MAX_PORT_RANGES),
        );
        let from = f.required(
            "from",
            "Allowed source addresses or CIDR ranges. For any source, list `0.0.0.0/0` and `::/0`.",
            list(ip_range()).of_length(1..=64),
        );
        let to = f.optional(
            "to",
            "Destination addresses or CIDR ranges before DNAT, such as a load balancer's. Default: the host's own addresses and, \
             for a protocol without ports, multicast.",
            list(ip_range()).of_length(1..=16),
        );
        let track = f.optional(
            "track",
            "With `false`, these TCP or UDP ports bypass connection tracking, so NAT cannot apply to them. Default: `true`, \
             except in a nodeguard.yaml with `role: edge`.",
            Boolean,
        );
        for item in ranges.iter().flatten().flatten() {
            for isolated in ports::of(Role::Single).filter(|it| item.value.contains(it.port)) {
                f.refuse_item(item, is_isolated(isolated.port, isolated.name));
            }
        }
        let entry = Self {
            name: name?,
            ports: values(ranges?.unwrap_or_default()),
            protocol: protocol?,
            from: from?,
            to: to?.unwrap_or_default(),
            track: track?,
        };
        if !has_ports && !entry.ports.is_empty() {
            let reason = InvalidValue::new(format!("protocol {} has no ports", entry.protocol));
            f.refuse("ports", reason.help("remove this field"));
        }
        if entry.track == Some(false) && !entry.can_be_untracked() {
            let reason =
                InvalidValue::new("only TCP and UDP entries without `to` can be untracked");
            f.refuse("track", reason.help("remove this field"));
        }
        for to in &entry.to {
            if entry
                .from
                .iter()
                .all(|it| it.base().is_ipv4() != to.base().is_ipv4())
            {
                let reason = InvalidValue::new(format!("no source has the IP version of {to}"));
                f.refuse("to", reason.help("add one to `from`"));
            }
        }
        Some(entry)
    }
}

/// A field that holds a protocol's name or number.
struct ProtocolKind;

impl ProtocolKind {
    fn text_or_number() -> TextOrNumber<IpProtocol> {
        TextOrNumber {
            text: text("a protocol", Some("^[0-9]+$"), parse_protocol),
            number: |number| parse_protocol(&number.to_string()),
            range: (1, 255),
        }
    }
}

impl Kind for ProtocolKind {
    type Value = IpProtocol;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<IpProtocol> {
        Self::text_or_number().read(node, reader)
    }

    /// The names are an `enum`, so that an editor completes them. Any other string must be a number in quotes.
    fn schema(&self) -> serde_json::Value {
        let mut schema = Self::text_or_number().schema();
        let names = json!({"type": "string", "enum": NAMES.map(|(_, name)| name)});
        let alternatives = schema["anyOf"].as_array_mut();
        alternatives
            .expect("text and numbers are alternatives")
            .insert(0, names);
        schema
    }
}

fn parse_protocol(text: &str) -> Result<IpProtocol, InvalidValue> {
    let invalid = InvalidValue::new(format!("{} is not a protocol", quoted(text)));
    match text.parse::<IpProtocol>() {
        Ok(it) if EXTENSION_HEADERS.contains(&it.0) => {
            Err(invalid.help("it is an IPv6 extension header: list the protocol that follows it"))
        }
        Ok(it) => Ok(it),
        Err(expected) => Err(invalid.help(expected)),
    }
}

/// The error for an attempt to open an isolated port.
pub(super) fn is_isolated(port: u16, name: &str) -> InvalidValue {
    InvalidValue::new(format!(
        "port {port} ({name}) is isolated and cannot be opened"
    ))
    .help("use another port, or split the range around it")
}
