//! An address or a CIDR range.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

use crate::error::{InvalidValue, quoted};

/// A range of IPv4 or IPv6 addresses, written as an address or in CIDR notation (RFC 4632,
/// RFC 4291).
///
/// IPv4-mapped IPv6 addresses (`::ffff:10.0.0.1`) are IPv4 addresses here, in ranges and in
/// questions, since a dual-stack socket reports IPv4 peers that way. `::/0` holds no IPv4 address.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[serde(try_from = "String", into = "String")]
pub struct IpRange {
    base: IpAddr,
    prefix: u8,
}

impl IpRange {
    /// The range of one address.
    #[must_use]
    pub fn single(address: IpAddr) -> Self {
        let base = address.to_canonical();
        Self {
            base,
            prefix: width(base),
        }
    }

    /// The range of that prefix length which an address lies in.
    #[must_use]
    pub fn around(address: IpAddr, prefix: u8) -> Self {
        let address = address.to_canonical();
        let prefix = prefix.min(width(address));
        Self {
            base: mask(address, prefix),
            prefix,
        }
    }

    /// Reads `10.0.0.1`, `10.0.0.0/8`, `fd00::1` or `fd00::/8`.
    ///
    /// # Errors
    /// If the text is neither, or if bits beyond the prefix are set: `10.0.0.1/8` is more often a
    /// mistake than a range.
    pub fn parse(text: &str) -> Result<Self, InvalidValue> {
        let (address, prefix) = match text.split_once('/') {
            Some((address, prefix)) => (address, Some(prefix)),
            None => (text, None),
        };
        let written: IpAddr = address.parse().map_err(|_| {
            InvalidValue::new(format!("{} is not an address or range", quoted(text))).help(
                match super::address::advice(if text.contains("://") { text } else { address }) {
                    Some(advice) => format!("{advice}; a range is written `10.0.0.0/8`"),
                    None => "write for example `10.0.0.1`, `10.0.0.0/8` or `fd00::/8`".to_owned(),
                },
            )
        })?;
        let Some(prefix) = prefix else {
            return Ok(Self::single(written));
        };
        let digits = !prefix.is_empty() && prefix.bytes().all(|byte| byte.is_ascii_digit());
        let length = prefix
            .parse()
            .ok()
            .filter(|length: &u8| digits && *length <= width(written));
        let Some(length) = length else {
            let most = width(written);
            return Err(InvalidValue::new(format!(
                "{} is not a prefix length from 0 to {most}",
                quoted(prefix)
            )));
        };
        let network = mask(written, length);
        if network != written {
            return Err(InvalidValue::new(format!(
                "{} has address bits set beyond /{length}",
                quoted(text)
            ))
            .help(format!(
                "write `{network}/{length}`, or `{written}` for a single address"
            )));
        }
        // A range of mapped addresses is a range of IPv4 ones; a wider one is not.
        match (network, network.to_canonical(), length.checked_sub(96)) {
            (IpAddr::V6(_), IpAddr::V4(base), Some(prefix)) => Ok(Self {
                base: IpAddr::V4(base),
                prefix,
            }),
            _ => Ok(Self {
                base: network,
                prefix: length,
            }),
        }
    }

    /// First address of the range.
    #[must_use]
    pub fn base(&self) -> IpAddr {
        self.base
    }

    /// Length of the prefix in bits: 0 to 32 or 0 to 128.
    #[must_use]
    pub fn prefix(&self) -> u8 {
        self.prefix
    }

    /// The address, if the range holds exactly one.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        (self.prefix == width(self.base)).then_some(self.base)
    }

    /// Whether an address lies in the range.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        address.is_ipv4() == self.base.is_ipv4() && mask(address, self.prefix) == self.base
    }

    /// Whether two ranges share an address.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        if self.prefix <= other.prefix {
            self.contains(other.base)
        } else {
            other.contains(self.base)
        }
    }

    /// The ranges that are in no other one, once each and sorted.
    #[must_use]
    pub fn outermost(mut ranges: Vec<Self>) -> Vec<Self> {
        // Two ranges are either disjoint or nested, and the outer one sorts first.
        ranges.sort();
        ranges.dedup_by(|inner, outer| outer.overlaps(inner));
        ranges
    }

    /// The two ranges that it consists of. It must have more than one address.
    pub(crate) fn halves(&self) -> [Self; 2] {
        let upper = match self.base {
            IpAddr::V4(base) => IpAddr::V4((base.to_bits() | 1 << (31 - self.prefix)).into()),
            IpAddr::V6(base) => IpAddr::V6((base.to_bits() | 1 << (127 - self.prefix)).into()),
        };
        [self.base, upper].map(|base| Self {
            base,
            prefix: self.prefix + 1,
        })
    }

    /// Whether each of its addresses is in one of these ranges.
    pub(crate) fn is_covered_by(&self, ranges: &[Self]) -> bool {
        let parts = Vec::from_iter(ranges.iter().copied().filter(|range| range.overlaps(self)));
        if parts.iter().any(|part| part.prefix <= self.prefix) {
            return true;
        }
        // The outer ones are disjoint, so their sizes add up.
        let parts = Self::outermost(parts);
        let size = |range: &Self| 1_u128.unbounded_shl((width(range.base) - range.prefix).into());
        // The size of `::/0` wraps to zero on both sides.
        !parts.is_empty() && parts.iter().map(size).fold(0, u128::wrapping_add) == size(self)
    }
}

impl FromStr for IpRange {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        Self::parse(text)
    }
}

impl TryFrom<String> for IpRange {
    type Error = InvalidValue;

    fn try_from(text: String) -> Result<Self, InvalidValue> {
        Self::parse(&text)
    }
}

impl From<IpRange> for String {
    fn from(range: IpRange) -> Self {
        range.to_string()
    }
}

impl fmt::Display for IpRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address() {
            Some(address) => write!(f, "{address}"),
            None => write!(f, "{}/{}", self.base, self.prefix),
        }
    }
}

fn width(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn mask(address: IpAddr, prefix: u8) -> IpAddr {
    IpNet::new_assert(address, prefix).network()
}
