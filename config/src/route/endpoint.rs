//! An item of `endpoints`: an address or a DNS name with a port, and a weight.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde_json::{Value as Json, json};

use crate::document::{Node, Value};
use crate::error::{InvalidValue, quoted};
use crate::net::HostName;
use crate::net::parse_socket_address;
use crate::reader::kinds::{Text, integer, mapping, text};
use crate::reader::{Fields, Kind, Mapping, Reader};

/// An endpoint as a route file lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Where it is.
    pub address: EndpointAddress,
    /// Its share of requests, relative to the other endpoints. Each address of a name has this weight.
    pub weight: u16,
}

/// Where an endpoint is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EndpointAddress {
    /// An IP address and port.
    Ip(SocketAddr),
    /// Every address of a DNS name, with a port.
    Name(HostName, u16),
}

impl Endpoint {
    /// The highest weight; the lowest is 1.
    pub const MAX_WEIGHT: u16 = 1000;

    /// Its DNS name, if it has one.
    #[must_use]
    pub fn name(&self) -> Option<&HostName> {
        match &self.address {
            EndpointAddress::Ip(_) => None,
            EndpointAddress::Name(name, _) => Some(name),
        }
    }

    /// Declares `weight`.
    pub(crate) fn weight(f: &mut Fields<'_>) -> Option<u16> {
        let weight = f.defaulted(
            "weight",
            "The endpoint's share of requests relative to the other endpoints, 1 to 1000.",
            integer(1..=Self::MAX_WEIGHT.into()),
            json!(1),
        );
        u16::try_from(weight?).ok()
    }
}

impl EndpointAddress {
    fn kind() -> Text<Self> {
        let expected = "an address or DNS name with a port";
        text(expected, Some("^.+:[0-9]{1,5}$"), Self::parse)
    }

    fn parse(value: &str) -> Result<Self, InvalidValue> {
        let (host, port) = value.rsplit_once(':').unwrap_or((value, ""));
        let is_numeric = host.bytes().all(|it| it.is_ascii_digit() || it == b'.');
        if is_numeric || host.starts_with('[') || value.parse::<IpAddr>().is_ok() {
            return parse_socket_address(value).map(Self::Ip);
        }
        let name = match HostName::parse(host) {
            // An address was meant, and its parser has the better advice.
            Err(_) if host.contains('@') || !host.contains(char::is_alphabetic) => {
                return parse_socket_address(value).map(Self::Ip);
            }
            name => name?,
        };
        match port.parse() {
            Ok(number @ 1..) if !port.starts_with('+') => Ok(Self::Name(name, number)),
            _ => {
                let message = format!("{} has no port from 1 to 65535", quoted(value));
                Err(InvalidValue::new(message).help("write for example `app.example.org:8080`"))
            }
        }
    }
}

impl fmt::Display for EndpointAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

impl Mapping for Endpoint {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let address = f.required(
            "address",
            "IP address or DNS name, with a port.",
            EndpointAddress::kind(),
        );
        let weight = Self::weight(f);
        Some(Self {
            address: address?,
            weight: weight?,
        })
    }
}

/// An endpoint written as its address alone, or as a mapping.
pub(super) struct ShortOrLong;

impl Kind for ShortOrLong {
    type Value = Endpoint;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<Endpoint> {
        if let Value::Mapping(_) = node.value {
            return mapping().read(node, reader);
        }
        let address = EndpointAddress::kind().read(node, reader)?;
        Some(Endpoint { address, weight: 1 })
    }

    fn schema(&self) -> Json {
        json!({ "anyOf": [EndpointAddress::kind().schema(), mapping::<Endpoint>().schema()] })
    }
}
