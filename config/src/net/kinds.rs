//! The kinds of field that hold addresses, names and amounts.

mod amounts;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

pub use amounts::{DurationKind, SizeKind, duration, size};

use super::{HostName, IpRange, parse_ip_address, parse_socket_address};
use crate::error::{InvalidValue, quoted};
use crate::reader::kinds::{Integer, Text, integer, text};

/// The longest duration of a field that sets no other bound.
pub const MAX_DURATION: Duration = Duration::from_secs(24 * 60 * 60);

/// Regular expression of a DNS label in lower case: tenants, nodes, upstreams.
pub const LABEL_PATTERN: &str = "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$";

/// An address with a port, such as `10.0.0.1:443` or `[fd00::1]:443`.
#[must_use]
pub fn socket_address() -> Text<SocketAddr> {
    text(
        "an address with a port",
        Some("^.+:[0-9]{1,5}$"),
        parse_socket_address,
    )
}

/// An address without a port. Mapped IPv4 addresses become IPv4 ones.
#[must_use]
pub fn ip_address() -> Text<IpAddr> {
    text("an address", Some("^[0-9A-Fa-f.:]+$"), parse_ip_address)
}

/// An address or a CIDR range.
#[must_use]
pub fn ip_range() -> Text<IpRange> {
    text(
        "an address or range",
        Some("^[0-9A-Fa-f.:]+(/[0-9]{1,3})?$"),
        IpRange::parse,
    )
}

/// A DNS host name.
#[must_use]
pub fn host_name() -> Text<HostName> {
    text(
        "a host name",
        Some("^[A-Za-z0-9-]+(\\.[A-Za-z0-9-]+)*\\.?$"),
        HostName::parse,
    )
}

/// A name of ours (tenant, node, cluster, upstream): a DNS label in lower case.
#[must_use]
pub fn label() -> Text<String> {
    text("a name", Some(LABEL_PATTERN), |value| {
        check_label(value).map(|()| value.to_owned())
    })
}

/// Whether a text is a name of ours: lower-case letters, digits and inner hyphens, at most 63.
///
/// # Errors
/// If it is not; the reason says the rule.
pub fn check_label(value: &str) -> Result<(), InvalidValue> {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let right = (1..=HostName::MAX_LABEL).contains(&value.len())
        && value.bytes().all(allowed)
        && !value.starts_with('-')
        && !value.ends_with('-');
    if right {
        return Ok(());
    }
    Err(
        InvalidValue::new(format!("{} is not a name", quoted(value))).help(
            "use up to 63 lower-case letters, digits and hyphens; do not start or end with a \
                 hyphen",
        ),
    )
}

/// A port from 1 to 65535.
#[must_use]
pub fn port() -> Integer {
    integer(1..=65535)
}
