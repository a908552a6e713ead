//! Where records stand in the store.
//!
//! A host rule is part of a key with its characters in reverse: `*-7.example.org` is
//! `gro.elpmaxe.7-*`. So everything within a suffix is one range of keys, and a claim can say in a
//! transaction that nothing in that range has changed.
//!
//! ```text
//! route/<reversed rule>/<tenant>/<source>   RouteSource   source: an instance, or @api
//! instance/<tenant>/<instance>              Instance
//! zone/<tenant>/<reversed pattern>          Zone
//! released/<port>                           ReleasedPort
//! limits/<tenant>                           Limits
//! owner/<tenant>                            Ownership
//! token/<id>                                Token
//! ticket/secrets                            TicketSecrets
//! ticket/fresh                              nothing; while it is there, the secrets are young
//! client-ca/<id>                            see `client_cas`
//! acme/...                                  see `acme`
//! meta/store-id                             text at random: which store this is
//! meta/format                               a number: the format of all this; 1 when absent
//! meta/secrets-serial                       a number: the version of a platform's secrets
//! ```
//!
//! Kinds of keys may be added without another format: programs that do not know them leave them alone.
//! Another format is for keys that move, or that others rest on. It is written before the first of
//! them, and whoever does not know it changes nothing any more: it serves on what it understands.

use config::route::HostMatch;

use super::store::Range;
pub use super::store::STORE_ID;

/// The source of routes that were put by a call of the API rather than by a registrar.
pub const API_SOURCE: &str = "@api";
/// The secrets of session tickets.
pub const TICKET_SECRETS: &str = "ticket/secrets";
/// Hangs on a lease that lasts as long as the newest secret is young.
pub const TICKET_FRESH: &str = "ticket/fresh";
/// What the keys of automatic certificates begin with.
pub const ACME: &str = "acme/";
/// What the keys of ACME orders in progress begin with.
pub const ACME_ORDERS: &str = "acme/order/";
/// What the keys of the client CAs' secrets begin with.
pub const CLIENT_CA: &str = "client-ca/";
/// Longest name of a store.
const LONGEST_STORE_ID: usize = 64;
/// The format of the store's keys.
pub const STORE_FORMAT: &str = "meta/format";
/// The one that this program knows.
const FORMAT: u64 = 1;

/// A key, taken apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Key<'a> {
    /// What one source adds to a route.
    Route {
        /// The host rule.
        host: HostMatch,
        /// Who holds it.
        tenant: &'a str,
        /// The instance, or [`API_SOURCE`].
        source: &'a str,
    },
    /// A registrar's announcement.
    Instance {
        /// Whose it is.
        tenant: &'a str,
        /// Its name.
        instance: &'a str,
    },
    /// A zone.
    Zone {
        /// Whom it is leased to.
        tenant: &'a str,
        /// The names it covers, as in a host rule.
        pattern: HostMatch,
    },
    /// Who had a TCP port last.
    ReleasedPort(u16),
    /// The traffic limits of a tenant.
    Limits(&'a str),
    /// The owner of a tenant.
    Owner(&'a str),
    /// A token.
    Token(&'a str),
    /// [`TICKET_SECRETS`].
    TicketSecrets,
    /// [`TICKET_FRESH`].
    TicketFresh,
    /// The certificate of a name, or its last failure.
    AcmeName,
    /// Any other record of automatic certificates.
    Acme,
    /// A secret of the client CAs.
    ClientCa,
    /// The provisioner's note of etcd's users. On a platform, it has the registry's prefix.
    EtcdUsers,
    /// [`STORE_ID`].
    StoreId,
    /// [`STORE_FORMAT`].
    StoreFormat,
    /// The serial of a platform's current secrets.
    SecretsSerial,
}

impl<'a> Key<'a> {
    /// Takes a key apart; `None` if it is not one of ours.
    #[must_use]
    pub fn parse(key: &'a str) -> Option<Self> {
        if key == "accounts" {
            return Some(Self::EtcdUsers);
        }
        let (kind, rest) = key.split_once('/')?;
        match kind {
            "route" => {
                let mut parts = rest.splitn(3, '/');
                let (host, tenant, source) = (parts.next()?, parts.next()?, parts.next()?);
                let host = HostMatch::parse(&reversed(host)).ok()?;
                Some(Self::Route {
                    host,
                    tenant,
                    source,
                })
            }
            "instance" => {
                let (tenant, instance) = rest.split_once('/')?;
                Some(Self::Instance { tenant, instance })
            }
            "zone" => {
                let (tenant, pattern) = rest.split_once('/')?;
                let pattern = HostMatch::parse(&reversed(pattern)).ok()?;
                Some(Self::Zone { tenant, pattern })
            }
            "released" => rest.parse().ok().map(Self::ReleasedPort),
            "limits" => Some(Self::Limits(rest)),
            "owner" => Some(Self::Owner(rest)),
            "token" => Some(Self::Token(rest)),
            "acme" if rest.starts_with("name/") => Some(Self::AcmeName),
            "acme" => Some(Self::Acme),
            "client-ca" => Some(Self::ClientCa),
            _ if key == TICKET_SECRETS => Some(Self::TicketSecrets),
            _ if key == TICKET_FRESH => Some(Self::TicketFresh),
            _ if key == STORE_ID => Some(Self::StoreId),
            _ if key == STORE_FORMAT => Some(Self::StoreFormat),
            _ if key == config::platform::secrets_serial::KEY => Some(Self::SecretsSerial),
            _ => None,
        }
    }
}

/// What is said of the store itself: its name and its format.
#[must_use]
pub fn about_store() -> Range {
    Range::prefix("meta/")
}

/// Whether the store's format, as it stands there, is one that this program knows. One that cannot be
/// read is not.
#[must_use]
pub fn knows_format(value: &[u8]) -> bool {
    let number = std::str::from_utf8(value).ok();
    number.is_some_and(|it| it.parse::<u64>().is_ok_and(|it| it <= FORMAT))
}

/// What one source adds to a route.
#[must_use]
pub fn route(host: &HostMatch, tenant: &str, source: &str) -> String {
    format!("{}{tenant}/{source}", of_host(host))
}

/// Whose route a key is, without looking at the rest of it; `None` if it is no route's.
#[must_use]
pub fn holder(key: &str) -> Option<&str> {
    key.strip_prefix("route/")?.split('/').nth(1)
}

/// A registrar's announcement.
#[must_use]
pub fn instance(tenant: &str, instance: &str) -> String {
    format!("instance/{tenant}/{instance}")
}

/// A zone.
#[must_use]
pub fn zone(tenant: &str, pattern: &HostMatch) -> String {
    format!("zone/{tenant}/{}", reversed(&pattern.to_string()))
}

/// The traffic limits of a tenant.
#[must_use]
pub fn limits(tenant: &str) -> String {
    format!("limits/{tenant}")
}

/// The owner of a tenant.
#[must_use]
pub fn owner(tenant: &str) -> String {
    format!("owner/{tenant}")
}

/// A token.
#[must_use]
pub fn token(id: &str) -> String {
    format!("token/{id}")
}

/// Every source of a route, whoever's.
#[must_use]
pub fn sources(host: &HostMatch) -> Range {
    Range::prefix(&of_host(host))
}

/// Every zone of a tenant.
#[must_use]
pub fn zones(tenant: &str) -> Range {
    Range::prefix(&format!("zone/{tenant}/"))
}

/// Who had a TCP port last.
#[must_use]
pub fn released_port(port: u16) -> String {
    format!("released/{port}")
}

/// Every released port.
#[must_use]
pub fn released_ports() -> Range {
    Range::prefix("released/")
}

/// Every zone.
#[must_use]
pub fn all_zones() -> Range {
    Range::prefix("zone/")
}

/// Everything that lies within a suffix, itself included. Names of more labels are in it as well,
/// which a rule does not take.
#[must_use]
pub fn within(suffix: &str) -> Range {
    Range::prefix(&format!("route/{}", reversed(suffix)))
}

fn of_host(host: &HostMatch) -> String {
    format!("route/{}/", reversed(&host.to_string()))
}

fn reversed(text: &str) -> String {
    text.chars().rev().collect()
}

/// The name of a store ([`STORE_ID`]); `None` if this is none.
#[must_use]
pub fn parse_store_id(value: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(value).ok()?;
    let plain = text
        .bytes()
        .all(|it| it.is_ascii_alphanumeric() || it == b'-');
    (plain && !text.is_empty() && text.len() <= LONGEST_STORE_ID).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(text: &str) -> HostMatch {
        HostMatch::parse(text).unwrap()
    }

    #[test]
    fn keys_come_apart_as_they_were_put_together() {
        for text in ["www.example.org", "*.example.org", "*-apps-7.example.org"] {
            let (key, host) = (route(&host(text), "acme", "w1"), host(text));
            let (tenant, source) = ("acme", "w1");
            let parts = Key::Route {
                host: host.clone(),
                tenant,
                source,
            };
            assert_eq!(Key::parse(&key), Some(parts));
            assert_eq!(holder(&key), Some(tenant));
            let pattern = host;
            let key = zone(tenant, &pattern);
            assert_eq!(holder(&key), None);
            assert_eq!(Key::parse(&key), Some(Key::Zone { tenant, pattern }));
        }
        let key = instance("acme", "w1");
        let (tenant, instance) = ("acme", "w1");
        assert_eq!(Key::parse(&key), Some(Key::Instance { tenant, instance }));
        assert_eq!(Key::parse("token/x"), Some(Key::Token("x")));
        assert_eq!(Key::parse(TICKET_SECRETS), Some(Key::TicketSecrets));
        assert_eq!(Key::parse("accounts"), Some(Key::EtcdUsers));
        assert_eq!(Key::parse(STORE_ID), Some(Key::StoreId));
        assert_eq!(Key::parse(STORE_FORMAT), Some(Key::StoreFormat));
        assert!(about_store().contains(STORE_ID) && about_store().contains(STORE_FORMAT));
        for odd in ["", "route", "route/x", "route/gro.x/a", "other/x"] {
            assert_eq!(Key::parse(odd), None, "{odd}");
        }
    }

    #[test]
    fn only_formats_up_to_our_own_are_known() {
        for (value, known) in [("1", true), ("2", false), ("", false), ("{}", false)] {
            assert_eq!(knows_format(value.as_bytes()), known, "{value}");
        }
    }

    #[test]
    fn a_suffix_is_one_range() {
        let range = within("-7.example.org");
        for (text, inside) in [
            ("*-7.example.org", true),
            ("a-7.example.org", true),
            ("*-b-7.example.org", true),
            ("a7.example.org", false),
            ("*.example.org", false),
            ("a-7.example.net", false),
        ] {
            let key = route(&host(text), "acme", "w1");
            assert_eq!(range.contains(&key), inside, "{text}");
        }
    }

    #[test]
    fn a_name_is_short_and_plain() {
        let longest = "a".repeat(LONGEST_STORE_ID);
        for good in ["0f", "restored-1", &longest] {
            assert_eq!(parse_store_id(good.as_bytes()), Some(good));
        }
        for bad in ["", "a b", "\"", &format!("{longest}a")] {
            assert_eq!(parse_store_id(bad.as_bytes()), None, "{bad}");
        }
    }
}
