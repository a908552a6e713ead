//! The text form of a host rule.

use std::fmt;
use std::str::FromStr;

use super::HostMatch;
use crate::error::{InvalidValue, quoted};
use crate::net::HostName;

/// A TCP port in the place of a host name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PortRule(Box<str>);

impl PortRule {
    const PREFIX: &str = "tcp:";

    /// The rule as it is written. No host name has a colon.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl HostMatch {
    /// The rule for a TCP port.
    #[must_use]
    pub fn of_port(port: u16) -> Self {
        Self::Port(PortRule(format!("{}{port}", PortRule::PREFIX).into()))
    }

    /// The port, if it is the rule for one.
    #[must_use]
    pub fn port(&self) -> Option<u16> {
        match self {
            Self::Port(rule) => rule.0[PortRule::PREFIX.len()..].parse().ok(),
            Self::Exact(_) | Self::Suffix(_) => None,
        }
    }

    /// The name, the port's rule, or what follows the star.
    #[must_use]
    pub fn without_star(&self) -> &str {
        match self {
            Self::Exact(name) => name.as_str(),
            Self::Suffix(suffix) => suffix,
            Self::Port(rule) => rule.as_str(),
        }
    }

    /// Regular expression that every accepted text matches.
    pub(super) const PATTERN: &'static str =
        "^((\\*[-.])?[A-Za-z0-9-]+(\\.[A-Za-z0-9-]+)*\\.?|tcp:[1-9][0-9]{0,4})$";

    /// Reads `www.example.org`, `*.example.org`, `*-apps-7.k8s.example.org` or `tcp:2222`.
    ///
    /// # Errors
    /// If there is a star anywhere but first, if something other than `-` or `.` follows it, if
    /// what follows has less than two labels (`*.org` would own everybody), or if the rest is not
    /// a host name.
    pub fn parse(text: &str) -> Result<Self, InvalidValue> {
        if let Some(number) = text.strip_prefix(PortRule::PREFIX) {
            let rule = number.parse().ok().filter(|it| *it != 0).map(Self::of_port);
            return rule
                .filter(|it| it.without_star() == text)
                .ok_or_else(|| refuse(text, "a port from 1 to 65535 must follow `tcp:`"));
        }
        let Some(suffix) = text.strip_prefix('*') else {
            if text.contains('*') {
                return Err(refuse(text, "a wildcard is only allowed at the start"));
            }
            return HostName::parse(text).map(Self::Exact);
        };
        if suffix.contains('*') {
            return Err(refuse(text, "only one wildcard is allowed"));
        }
        if !suffix.starts_with(['-', '.']) {
            return Err(refuse(text, "the wildcard must be followed by `-` or `.`")
                .help("write for example `*.example.org` or `*-apps-7.example.org`"));
        }
        // The star stands for one character or more: with one, the rule must be a name.
        let shortest = HostName::parse(&format!("x{suffix}")).map_err(|reason| {
            // The reason quotes the stand-in, which the reader never wrote.
            let rule = reason.message.split_once(": ").map_or("", |(_, rule)| rule);
            InvalidValue {
                message: refuse(text, rule).message,
                help: reason.help,
            }
        })?;
        let suffix = &shortest.as_str()[1..];
        if suffix.split('.').filter(|label| !label.is_empty()).count() < 2 {
            return Err(refuse(text, "at least two labels must follow the wildcard"));
        }
        Ok(Self::Suffix(suffix.to_owned()))
    }

    /// Whether the rule takes a name (lower case, without a trailing dot).
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        match self {
            Self::Exact(exact) => exact.as_str() == name,
            Self::Suffix(suffix) => name
                .strip_suffix(suffix.as_str())
                .is_some_and(|star| !star.is_empty() && !star.contains('.')),
            Self::Port(_) => false,
        }
    }
}

impl HostMatch {
    /// Every suffix that could take all names of this rule and more, as [`HostMatch::Suffix`] holds
    /// it: each begins at a hyphen of the first label or at the first dot, and leaves at least one
    /// character to the star.
    pub fn wider_suffixes(&self) -> impl Iterator<Item = &str> {
        let text = self.without_star();
        // A star never stands for a dot. A suffix that begins with one has nothing wider.
        let first_dot = text.find('.').unwrap_or(text.len());
        let label = text.as_bytes().get(1..=first_dot).unwrap_or_default();
        label
            .iter()
            .enumerate()
            .filter(|(_, byte)| matches!(byte, b'-' | b'.'))
            .map(move |(index, _)| &text[index + 1..])
    }

    /// Whether every host that `other` takes is taken by this rule as well.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Port(_), _) | (_, Self::Port(_)) => self == other,
            (_, Self::Exact(name)) => self.matches(name.as_str()),
            (Self::Exact(_), Self::Suffix(_)) => false,
            (Self::Suffix(wide), Self::Suffix(narrow)) => narrow
                .strip_suffix(wide.as_str())
                .is_some_and(|star| !star.contains('.')),
        }
    }
}

/// Whether a zone leases a name, or every name of a suffix rule. Other than a rule's star, a zone's
/// stands for any number of labels: `*.example.org` is everything beneath `example.org`.
#[must_use]
pub fn zone_covers(pattern: &HostMatch, host: &HostMatch) -> bool {
    match (pattern, host) {
        (HostMatch::Port(_), _) | (_, HostMatch::Port(_)) => pattern == host,
        (HostMatch::Exact(leased), HostMatch::Exact(name)) => leased == name,
        (HostMatch::Exact(_), HostMatch::Suffix(_)) => false,
        (HostMatch::Suffix(leased), HostMatch::Exact(name)) => name
            .as_str()
            .strip_suffix(leased.as_str())
            .is_some_and(|rest| !rest.is_empty()),
        (HostMatch::Suffix(leased), HostMatch::Suffix(suffix)) => suffix.ends_with(leased.as_str()),
    }
}

impl FromStr for HostMatch {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        Self::parse(text)
    }
}

impl fmt::Display for HostMatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(name) => write!(f, "{name}"),
            Self::Suffix(suffix) => write!(f, "*{suffix}"),
            Self::Port(rule) => f.write_str(rule.as_str()),
        }
    }
}

fn refuse(text: &str, reason: &str) -> InvalidValue {
    InvalidValue::new(format!("{} is not a host rule: {reason}", quoted(text)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_has_one_spelling_and_covers_only_itself() {
        let port = HostMatch::parse("tcp:2222").unwrap();
        assert_eq!(
            (port.port(), port.to_string()),
            (Some(2222), "tcp:2222".to_owned())
        );
        assert_eq!(port.wider_suffixes().count(), 0);
        for wrong in [
            "tcp:",
            "tcp:0",
            "tcp:022",
            "tcp:+22",
            "tcp:65536",
            "TCP:22",
            "udp:22",
        ] {
            HostMatch::parse(wrong).unwrap_err();
        }
        for other in ["tcp:222", "tcp", "*.example.org"].map(|it| HostMatch::parse(it).unwrap()) {
            assert!(!zone_covers(&port, &other) && !zone_covers(&other, &port));
            assert!(!port.covers(&other) && !other.covers(&port));
        }
        assert!(zone_covers(&port, &port) && port.covers(&port));
    }
}
