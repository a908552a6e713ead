//! An entry of an `expose` list: ports that are open to listed sources.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Protocol;
use super::fields::protocol;
use crate::error::{InvalidValue, quoted};
use crate::net::IpRange;
use crate::net::kinds::{ip_range, label};
use crate::ports;
use crate::reader::kinds::{TextOrNumber, list, placed, text, values};
use crate::reader::{Fields, Mapping};
use crate::roles::Role;

/// Ports of a node's own addresses that some sources may reach. Serializes as it is written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expose {
    /// Shown by `nodeguard explain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Destination ports, before DNAT.
    pub ports: Vec<PortRange>,
    /// Their protocol.
    pub protocol: Protocol,
    /// The allowed sources.
    pub from: Vec<IpRange>,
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
        self.protocol == protocol && self.ports.iter().any(|it| it.contains(port))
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
        let range = TextOrNumber {
            text: text(
                "a port or port range",
                Some("^[0-9]+(-[0-9]+)?$"),
                PortRange::parse,
            ),
            number: |port| PortRange::parse(&port.to_string()),
            range: (1, 65_535),
        };
        let ranges = f.required(
            "ports",
            "Ports or port ranges, such as `30000-30100`. Isolated ports are not allowed.",
            list(placed(range)).of_length(1..=64),
        );
        let protocol = f.defaulted("protocol", "The protocol.", protocol(), json!("tcp"));
        let from = f.required(
            "from",
            "Allowed source addresses or CIDR ranges. For any source, list `0.0.0.0/0` and `::/0`.",
            list(ip_range()).of_length(1..=64),
        );
        for item in ranges.iter().flatten() {
            for isolated in ports::of(Role::Single).filter(|it| item.value.contains(it.port)) {
                f.refuse_item(item, is_isolated(isolated.port, isolated.name));
            }
        }
        Some(Self {
            name: name?,
            ports: values(ranges?),
            protocol: protocol?,
            from: from?,
        })
    }
}

/// The error for an attempt to open an isolated port.
pub(super) fn is_isolated(port: u16, name: &str) -> InvalidValue {
    InvalidValue::new(format!(
        "port {port} ({name}) is isolated and cannot be opened"
    ))
    .help("use another port, or split the range around it")
}
