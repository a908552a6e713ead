//! Any protocol above IP, with or without ports.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize, Serializer};

use super::Protocol;

/// An IANA protocol number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(try_from = "String")]
pub struct IpProtocol(pub u8);

pub(super) const NAMES: [(u8, &str); 10] = [
    (1, "icmp"),
    (2, "igmp"),
    (6, "tcp"),
    (17, "udp"),
    (47, "gre"),
    (50, "esp"),
    (51, "ah"),
    (58, "icmpv6"),
    (112, "vrrp"),
    (132, "sctp"),
];

impl IpProtocol {
    /// ICMP.
    pub const ICMP: Self = Self(1);
    /// IGMP.
    pub const IGMP: Self = Self(2);
    /// ICMPv6.
    pub const ICMPV6: Self = Self(58);

    /// The protocol, if it has ports.
    #[must_use]
    pub fn transport(self) -> Option<Protocol> {
        Protocol::ALL.into_iter().find(|it| it.number() == self.0)
    }

    /// Whether it is ICMP or ICMPv6.
    #[must_use]
    pub fn is_icmp(self) -> bool {
        matches!(self, Self::ICMP | Self::ICMPV6)
    }
}

impl From<Protocol> for IpProtocol {
    fn from(protocol: Protocol) -> Self {
        Self(protocol.number())
    }
}

impl FromStr for IpProtocol {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let named = NAMES.iter().find(|(_, name)| *name == text);
        let number = named.map(|(number, _)| *number).or(text.parse().ok());
        number.map(Self).ok_or_else(|| {
            let names = NAMES.map(|(_, name)| name).join(", ");
            format!("expected a number from 0 to 255, or one of {names}")
        })
    }
}

impl TryFrom<String> for IpProtocol {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for IpProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match NAMES.iter().find(|(number, _)| *number == self.0) {
            Some((_, name)) => f.write_str(name),
            None => write!(f, "{}", self.0),
        }
    }
}

impl Serialize for IpProtocol {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
