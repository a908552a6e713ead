//! What is kept in the store: one type per kind of record, as JSON.
//!
//! # Formats
//!
//! Routers of two versions share a store for as long as an upgrade takes, and an older one comes back
//! when an upgrade is taken back. Format 1 is a record without `format`. For the next ones:
//!
//! - **A field may be added** to any record, at any depth, if whoever does not know it may go by the
//!   rest. Older programs pass it over ([`registry_client::tolerant`]). The record gets the next `format`,
//!   so that they replace nothing of it ([`is_newer`]) and take nothing away on account of it.
//! - **A limit** is no such field: older programs would not keep to it. In a token it goes into `scope`,
//!   where what is not known makes the token void. Elsewhere the record is written without a field
//!   that is required, and older programs leave it out. For route options, see `route_format`.
//! - **Left out** is told of and stops no other record. It stays in the store, where its key holds the
//!   name against other tenants; a zone that is left out allows no new claim and ends no old one.
//! - Fields and values that format 1 has keep their meaning for ever, and programs go on reading them:
//!   `tests/released` has what released versions wrote.

mod route_format;
mod zone_format;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use config::net::IpRange;
use config::route::{RoutePolicy, UpstreamProtocol};
// As the API has them: what is stored of them has to stay readable.
use registry_client::limits::Traffic;
use registry_client::tolerant;
pub use registry_client::types::{Check, Pattern, Protocol, Scope, Tls, Trust};
use serde::{Deserialize, Serialize};

/// The highest format that this program knows everything of. Routes and zones have their own, in `route_format` and `zone_format`.
const FORMAT: u64 = 1;

/// Whether a record has more to it than this program knows: it is not to be replaced by what this
/// program makes of it.
#[must_use]
pub fn is_newer(value: &[u8]) -> bool {
    format_of(value) > FORMAT
}

fn format_of(value: &[u8]) -> u64 {
    #[derive(Deserialize)]
    struct Head {
        format: u64,
    }
    serde_json::from_slice::<Head>(value).map_or(1, |head| head.format)
}

/// Options that cannot all be read allow no client.
fn options_or_closed(stored: Option<serde_json::Value>) -> RoutePolicy {
    stored.map_or_else(RoutePolicy::default, |it| {
        RoutePolicy::from_json(&it).unwrap_or_else(|_| RoutePolicy::allowing(&[]))
    })
}

/// What one source (an instance's registrar, or a call of the API) adds to a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct RouteSource {
    /// Where requests go; at least one.
    #[serde(rename = "restricted_endpoints")]
    pub endpoints: Vec<SocketAddr>,
    /// What is spoken towards them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protocol: Protocol,
    /// TLS towards them; plain text when absent.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "tolerant::tls"
    )]
    pub tls: Option<Tls>,
    /// Whether other tenants may hold narrower names beneath a suffix.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared: bool,
    /// How routers check the endpoints; registrars check their own and leave it out.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "tolerant::check"
    )]
    pub check: Option<Check>,
    /// Seconds without renewal after which it is gone; absent: it stays until it is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u32>,
    /// The credential that put it; what an instance announces has it in the instance's record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credential: Option<Box<str>>,
    /// Whether TLS connections are relayed without being decrypted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub passthrough: bool,
    /// Whether those begin with a PROXY protocol header.
    #[serde(default, skip_serializing_if = "is_default")]
    pub proxy_protocol: bool,
    /// The route's options.
    #[serde(flatten, with = "route_format")]
    pub policy: RoutePolicy,
    /// The weights of the endpoints that have another one than 1.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub weights: BTreeMap<SocketAddr, u16>,
}

/// A registrar's announcement as a whole: what its lease carries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// Digest of what was announced; a renewal repeats it.
    pub digest: String,
    /// Seconds without renewal after which everything it announced is gone.
    pub ttl: u32,
    /// The host rules it announces, sorted.
    pub hosts: Vec<String>,
    /// The credential that announced it.
    pub credential: String,
}

/// Names that the operator has leased to a tenant, and the addresses its endpoints may have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zone {
    /// Where endpoints for these names may be: the tenant's own nodes. At least one range.
    pub addresses: Vec<IpRange>,
    /// Whether zones of other tenants may overlap with this one; inside, who claims first holds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared: bool,
    /// Options for each route of the tenant that can match one of these names.
    #[serde(flatten, with = "zone_format")]
    pub options: RoutePolicy,
}

/// A TCP port whose zone was deleted. The record stays until the port is leased again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasedPort {
    /// Who had it.
    pub tenant: String,
    /// That tenant's owner at the time, who is charged for the port during its quarantine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// When it was released, in seconds since 1970.
    pub at: u64,
}

/// The owner that the operator has set for a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// The owner's name.
    pub owner: String,
}

/// The traffic limits that the operator has set for a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// For all of its routes together.
    pub per_tenant: Traffic,
    /// For each of its routes.
    pub per_upstream: Traffic,
}

/// A bearer token; the token itself is not kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// Whose it is.
    pub tenant: String,
    /// SHA-256 of the secret part, in hexadecimal. The secret has 256 random bits, so that nothing
    /// slower is needed.
    pub sha256: String,
    /// What it is for, in the operator's words.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// When it was made, in seconds since 1970.
    pub created: u64,
    /// When it stops being valid, in seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<u64>,
    /// For how many seconds a renewal makes it valid; it is never renewed when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period: Option<u32>,
    /// What it is good for; everything that is the tenant's when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
}

impl Token {
    /// Its new expiry, if a request at this time renews it: in the last quarter of its period.
    #[must_use]
    pub fn renewed_expiry(&self, now: u64) -> Option<u64> {
        let (period, left) = (u64::from(self.period?), self.expires?.checked_sub(now)?);
        (1..=period / 4).contains(&left).then_some(now + period)
    }
}

/// The secrets from which routers derive the keys of session tickets: previous, current, next.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketSecrets {
    /// At most three, oldest first, with the epochs that they are for. The one before the last
    /// encrypts; all decrypt. The last is there so that every router has it before any uses it.
    pub epochs: Vec<TicketEpoch>,
}

/// One epoch's secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketEpoch {
    /// Counts up with every rotation.
    pub epoch: u64,
    /// 32 random bytes in hexadecimal.
    pub secret: String,
}

impl std::fmt::Debug for TicketSecrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(&self.epochs).finish()
    }
}

impl std::fmt::Debug for TicketEpoch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "epoch {}", self.epoch)
    }
}

impl RouteSource {
    /// What routers speak to its endpoints.
    #[must_use]
    pub fn upstream_protocol(&self) -> UpstreamProtocol {
        self.protocol.join(self.passthrough, self.proxy_protocol)
    }

    /// How long it holds without renewal.
    #[must_use]
    pub fn time_to_live(&self) -> Option<Duration> {
        self.ttl.map(|seconds| Duration::from_secs(seconds.into()))
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_record_is_read_as_far_as_it_is_understood() {
        let newer = r#"{"format":5,"zone":7,"restricted_endpoints":["10.0.0.1:1"],"protocol":"http2",
            "tls":{"server_name":"a","trust":"system","alpn":["h2"]},
            "check":{"path":"/","interval":5,"timeout":2,"failures":3,"status":[200]}}"#;
        let read: RouteSource = serde_json::from_str(newer).unwrap();
        assert_eq!(read.tls.unwrap().trust, Trust::System);
        assert_eq!(read.check.unwrap().interval, 5);
        assert!(RouteSource::is_newer(newer.as_bytes()));
        let other_check = r#"{"endpoints":["10.0.0.1:1"],"check":{"grpc":"health"}}"#;
        let read: RouteSource = serde_json::from_str(other_check).unwrap();
        assert_eq!(read.check, None);
        // Nobody is sent where the way there is not understood.
        for unknown in [
            r#"{"endpoints":["10.0.0.1:1"],"tls":{"server_name":"a","trust":{"pin":"x"}}}"#,
            r#"{"endpoints":["10.0.0.1:1"],"tls":{"name":"a","trust":"system"}}"#,
            r#"{"endpoints":["10.0.0.1:1"],"protocol":"http3"}"#,
            r#"{"names":["a:1"]}"#,
        ] {
            serde_json::from_str::<RouteSource>(unknown).unwrap_err();
        }
    }

    #[test]
    fn a_limit_that_is_not_known_makes_a_token_void() {
        let token = |scope: &str| {
            let text =
                format!(r#"{{"tenant":"acme","sha256":"","created":1,"more":1,"scope":{scope}}}"#);
            serde_json::from_str::<Token>(&text)
        };
        token(r#"{"instance":"w1"}"#).unwrap();
        token(r#"{"instance":"w1","hours":"9-17"}"#).unwrap_err();
    }

    #[test]
    fn what_has_no_format_is_of_the_first() {
        for (value, newer) in [
            ("{}", false),
            (r#"{"format":1}"#, false),
            (r#"{"format":2,"x":{}}"#, true),
            ("0f0f", false),
            ("", false),
        ] {
            assert_eq!(is_newer(value.as_bytes()), newer, "{value}");
        }
    }
}
