//! What travels over the API: the types of requests and answers, shared with the registry. Its store
//! holds some of them as well, in the same JSON.
//!
//! Fields that the API does not know are refused: a misspelt `ttl` would otherwise be no ttl. In answers
//! they are passed over: a newer registry may say more.
//!
//! The schema of each `policy` is a placeholder, which the registry's OpenAPI document replaces with the options.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use config::error::InvalidValue;
use config::net::IpRange;
use config::route::{HostMatch, RoutePolicy, UpstreamProtocol};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::tolerant;

/// Endpoints of one route at most.
pub const MAX_ENDPOINTS: usize = 64;
/// Endpoints of one route at most, of all its sources together.
pub const MAX_ENDPOINTS_TOGETHER: usize = 256;

/// The desired state of a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteSpec {
    /// Endpoints to forward requests to, as `address:port`.
    #[schema(value_type = Vec<String>, min_items = 1, max_items = 64, example = json!(["10.0.7.21:31390"]))]
    pub endpoints: Vec<SocketAddr>,
    /// HTTP version used to reach the endpoints.
    #[serde(default)]
    pub protocol: Protocol,
    /// TLS settings for the endpoints; plain HTTP if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// Whether other tenants may own more specific hosts under this wildcard.
    #[serde(default)]
    pub shared: bool,
    /// Health check that routers run on the endpoints; none if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<Check>,
    /// Seconds until the route expires unless it is PUT again; never if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 5, maximum = 3600)]
    pub ttl: Option<u32>,
    /// Relay connections unchanged: TLS by its server name (SNI), or any protocol on a TCP port. Excludes `tls` without a client certificate, the protocol `http2` and a check's `path`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub passthrough: bool,
    /// With `passthrough`: send the client's address in a PROXY protocol version 2 header.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub proxy_protocol: bool,
    /// The route's options.
    #[serde(flatten)]
    #[schema(value_type = BTreeMap<String, String>)]
    pub policy: RoutePolicy,
    /// Each endpoint's share of requests, 1 to 1000, by `address:port`. An endpoint that is not listed has 1.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, u16>)]
    pub weights: BTreeMap<SocketAddr, u16>,
}

/// The current state of a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Route {
    /// Host name or wildcard that the route matches.
    #[schema(example = "*-apps-7.k8s.example.org")]
    pub host: String,
    /// Tenant that owns the route.
    pub tenant: String,
    /// Endpoints of all sources combined.
    #[schema(value_type = Vec<String>)]
    pub endpoints: Vec<SocketAddr>,
    /// HTTP version used to reach the endpoints.
    pub protocol: Protocol,
    /// Whether other tenants may own more specific hosts under this wildcard.
    pub shared: bool,
    /// Health check that routers run on the endpoints.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "tolerant::check"
    )]
    pub check: Option<Check>,
    /// The sources of the endpoints.
    pub sources: Vec<Source>,
    /// Store revision of the last change.
    pub revision: i64,
    /// Only when a single route is requested: the CA bundles (PEM) that sources refer to by digest,
    /// up to 512 KiB in total.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub authorities: BTreeMap<String, String>,
    /// Whether TLS connections are relayed without being decrypted. `protocol` does not apply then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub passthrough: bool,
    /// Whether passthrough connections begin with a PROXY protocol version 2 header.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub proxy_protocol: bool,
    /// The route's options.
    #[serde(flatten, deserialize_with = "RoutePolicy::deserialize_reported")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub policy: RoutePolicy,
}

/// What one source contributes to a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Source {
    /// Instance name, or `@api` for a route that was created with PUT.
    pub source: String,
    /// Its endpoints.
    #[schema(value_type = Vec<String>)]
    pub endpoints: Vec<SocketAddr>,
    /// HTTP version used to reach the endpoints.
    pub protocol: Protocol,
    /// TLS settings for the endpoints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<SourceTls>,
    /// Seconds until the endpoints expire unless they are renewed; never if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u32>,
    /// The credential that added the endpoints. Absent for an instance, which lists its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credential: Option<String>,
    /// Whether TLS connections are relayed without being decrypted. `protocol` does not apply then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub passthrough: bool,
    /// Whether passthrough connections begin with a PROXY protocol version 2 header.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub proxy_protocol: bool,
    /// The route's options.
    #[serde(flatten, deserialize_with = "RoutePolicy::deserialize_reported")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub policy: RoutePolicy,
    /// Each endpoint's share of requests, 1 to 1000, by `address:port`. An endpoint that is not listed has 1, and a last resort has 0.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, u16>)]
    pub weights: BTreeMap<SocketAddr, u16>,
}

/// TLS settings for a source's endpoints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SourceTls {
    /// Name sent as SNI and checked against the certificate.
    pub server_name: String,
    /// How the endpoint's certificate is verified.
    pub trust: SourceTrust,
    /// Mutual TLS: routers present a certificate from the tenant's client CA.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub client_certificate: bool,
}

/// How an endpoint's certificate is verified. CA bundles appear as digests because they can be
/// large and are often shared by many sources.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SourceTrust {
    /// Against the CA bundle whose PEM has this SHA-256 digest, in hexadecimal.
    CaSha256(String),
    /// Against the router's system CAs.
    System,
    /// Not verified.
    InsecureAcceptAnyCertificate,
}

/// One page of routes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Routes {
    /// The order is stable across pages.
    pub routes: Vec<Route>,
    /// The value of `after` for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Store revision at which the page was read.
    pub revision: i64,
}

/// All routes that an instance announces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Announcement {
    /// Seconds until the announcement expires unless it is renewed.
    #[schema(minimum = 5, maximum = 3600, example = 60)]
    pub ttl: u32,
    /// The announced routes.
    #[schema(min_items = 1, max_items = 32)]
    pub routes: Vec<AnnouncedRoute>,
}

/// One route with the endpoint that this instance adds to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AnnouncedRoute {
    /// Host name or wildcard that the route matches.
    #[schema(example = "*-apps-7.k8s.example.org", max_length = 255)]
    pub host: String,
    /// The instance's endpoint, as routers reach it: `address:port`.
    #[schema(value_type = String, example = "10.0.7.21:31390")]
    pub endpoint: SocketAddr,
    /// HTTP version used to reach the endpoint.
    #[serde(default)]
    pub protocol: Protocol,
    /// TLS settings for the endpoint; plain HTTP if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// Whether other tenants may own more specific hosts under this wildcard.
    #[serde(default)]
    pub shared: bool,
    /// Relay connections unchanged: TLS by its server name (SNI), or any protocol on a TCP port. Excludes `tls` without a client certificate, the protocol `http2` and a check's `path`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub passthrough: bool,
    /// With `passthrough`: send the client's address in a PROXY protocol version 2 header.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub proxy_protocol: bool,
    /// The route's options.
    #[serde(flatten)]
    #[schema(value_type = BTreeMap<String, String>)]
    pub policy: RoutePolicy,
    /// The endpoint's share of requests. Default: 1. With 0, it gets requests only while all endpoints of the route have 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 0, maximum = 1000)]
    pub weight: Option<u16>,
}

impl AnnouncedRoute {
    /// The weight of an endpoint that is used only while its route has no other.
    pub const LAST_RESORT: u16 = 0;
}

/// The result of an announcement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Announced {
    /// Store revision that includes the announcement.
    pub revision: i64,
    /// Seconds until the announcement expires.
    pub ttl: u32,
    /// Whether the request only renewed the existing announcement.
    pub renewed: bool,
}

/// An instance that announces routes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Instance {
    /// The owning tenant.
    pub tenant: String,
    /// Instance name.
    pub instance: String,
    /// Seconds until its announcement expires unless it is renewed.
    pub ttl: u32,
    /// The host rules it announces.
    pub hosts: Vec<String>,
    /// The credential that it announced with: `token:` and an ID, or `certificate:` and a URI.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub credential: String,
}

/// One page of instances.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Instances {
    /// The order is stable across pages.
    pub instances: Vec<Instance>,
    /// The value of `after` for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The desired state of a zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ZoneSpec {
    /// Addresses or CIDR ranges allowed for endpoints in this zone: the tenant's own nodes.
    #[schema(min_items = 1, max_items = 256, example = json!(["10.0.7.0/24"]))]
    pub addresses: Vec<String>,
    /// Whether zones of other tenants may overlap with this one.
    #[serde(default)]
    pub shared: bool,
    /// Options that routers add to each route of the tenant that can match one of these names. The tenant cannot lift them.
    #[serde(
        default,
        skip_serializing_if = "RoutePolicy::is_empty",
        deserialize_with = "known_options"
    )]
    #[schema(value_type = BTreeMap<String, String>)]
    pub options: RoutePolicy,
}

fn known_options<'de, D: Deserializer<'de>>(input: D) -> Result<RoutePolicy, D::Error> {
    let mut options = serde_json::Map::deserialize(input)?;
    options.retain(|_, value| !value.is_null());
    RoutePolicy::from_json(&options.into()).map_err(serde::de::Error::custom)
}

/// A zone: host names leased to a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Zone {
    /// Tenant that the host names are leased to.
    pub tenant: String,
    /// Host name or wildcard.
    #[schema(example = "*.acme.example.org")]
    pub pattern: String,
    /// Addresses or CIDR ranges allowed for endpoints in this zone.
    pub addresses: Vec<String>,
    /// Whether zones of other tenants may overlap with this one.
    pub shared: bool,
    /// Options for the routes in this zone.
    #[serde(deserialize_with = "RoutePolicy::deserialize_reported")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub options: RoutePolicy,
    /// Store revision of the last change; in quotes, it is the entity tag.
    pub revision: i64,
}

/// The result of creating or replacing a zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ZonePut {
    /// The zone after the change.
    #[serde(flatten)]
    pub zone: Zone,
    /// Routes deleted because no zone allows them any more, counted once per source.
    pub evicted: usize,
}

/// The result of deleting a zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ZoneTaken {
    /// The tenant that owned the zone.
    pub tenant: String,
    /// Host name or wildcard.
    pub pattern: String,
    /// Routes deleted because no zone allows them any more, counted once per source.
    pub evicted: usize,
}

/// One page of zones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Zones {
    /// Sorted by tenant and pattern.
    pub zones: Vec<Zone>,
    /// The value of `after` for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Store revision at which the page was read.
    pub revision: i64,
}

/// A request for a new token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenSpec {
    /// The owning tenant.
    #[schema(max_length = 63, example = "acme")]
    pub tenant: String,
    /// Description of the token.
    #[serde(default)]
    #[schema(max_length = 200)]
    pub note: String,
    /// Seconds until the token expires; never if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 315360000)]
    pub expires_in: Option<u32>,
    /// Whether a request with the token in the last quarter of `expires_in` renews it for another `expires_in`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub renewable: bool,
    /// Restrictions on the token; if absent, it has all of the tenant's permissions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
}

/// A new token. The secret is shown only once.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewToken {
    /// Token ID, as used in lists and logs.
    pub id: String,
    /// The secret itself.
    pub token: String,
}

/// A token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Token {
    /// Token ID, as used in lists and logs.
    pub id: String,
    /// The owning tenant.
    pub tenant: String,
    /// Description of the token.
    pub note: String,
    /// Creation time, in Unix seconds.
    pub created: u64,
    /// Expiry time, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<u64>,
    /// Whether its use renews it. A registry that cannot renew tokens omits this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewable: Option<bool>,
    /// Restrictions on the token; if absent, it has all of the tenant's permissions.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "tolerant::scope"
    )]
    pub scope: Option<Scope>,
}

/// One page of tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Tokens {
    /// Sorted by ID.
    pub tokens: Vec<Token>,
    /// The value of `after` for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Store revision at which the page was read.
    pub revision: i64,
}

/// A token that was revoked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Revoked {
    /// Token ID.
    pub id: String,
    /// Instances that were withdrawn with it.
    pub instances: usize,
    /// Routes that were added with the token and are now deleted.
    pub routes: usize,
}

/// Certificate coverage of a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HostCoverage {
    /// Host name or wildcard.
    #[schema(example = "www.acme.example.org")]
    pub host: String,
    /// Whether a certificate covers it.
    pub has_certificate: bool,
    /// For operators: why ACME has not issued or renewed the certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Whether the registry accepts changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Health {
    /// `reachable` or `unreachable`.
    pub store: String,
    /// The latest store revision that this router has applied.
    pub revision: i64,
}

/// The HTTP version used to reach an endpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// HTTP/1.1.
    #[default]
    Http1,
    /// HTTP/2.
    Http2,
}

/// TLS settings for an endpoint.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Tls {
    /// Name sent as SNI and checked against the certificate.
    pub server_name: String,
    /// How the endpoint's certificate is verified.
    pub trust: Trust,
    /// Mutual TLS: routers present a certificate from the tenant's client CA.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub client_certificate: bool,
}

/// How an endpoint's certificate is verified.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Trust {
    /// Against this CA bundle, in PEM.
    CaPem(String),
    /// Against the router's system CAs.
    System,
    /// Not verified.
    InsecureAcceptAnyCertificate,
}

/// A health check that routers run on each endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Check {
    /// Path of a GET request that must return 200 to 399. If absent, the check is a TCP connect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Seconds between the starts of two checks, 1 to 3,600.
    #[schema(minimum = 1, maximum = 3600)]
    pub interval: u32,
    /// Timeout of a check in seconds, at most 10 and at most `interval`.
    #[schema(minimum = 1, maximum = 10)]
    pub timeout: u32,
    /// Consecutive failures after which an endpoint is unhealthy, 1 to 100.
    #[schema(minimum = 1, maximum = 100)]
    pub failures: u32,
}

/// Restricts a tenant's credential to a subset of the tenant's permissions. An unknown field makes
/// the scope invalid, because that restriction could not be enforced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Scope {
    /// The instance that the credential may announce and withdraw as; it cannot then PUT routes. If
    /// absent, it cannot announce.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 63)]
    pub instance: Option<String>,
    /// Host names or wildcards that the credential may use, in zone syntax. If empty, all hosts in
    /// the tenant's zones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>, max_items = 32)]
    pub patterns: Vec<Pattern>,
    /// Addresses or CIDR ranges allowed for its endpoints. If empty, all addresses in the tenant's
    /// zones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>, max_items = 256)]
    pub addresses: Vec<IpRange>,
}

/// Names that are allowed, as text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern(pub HostMatch);

impl TryFrom<String> for Pattern {
    type Error = InvalidValue;

    fn try_from(text: String) -> Result<Self, InvalidValue> {
        HostMatch::parse(&text).map(Self)
    }
}

impl From<Pattern> for String {
    fn from(Pattern(pattern): Pattern) -> Self {
        pattern.to_string()
    }
}

impl Protocol {
    /// The fields `protocol`, `passthrough` and `proxy_protocol` that mean `protocol`.
    #[must_use]
    pub fn split(protocol: UpstreamProtocol) -> (Self, bool, bool) {
        match protocol {
            UpstreamProtocol::Http1 => (Self::Http1, false, false),
            UpstreamProtocol::Http2 => (Self::Http2, false, false),
            UpstreamProtocol::Passthrough { proxy_protocol } => (Self::Http1, true, proxy_protocol),
        }
    }

    /// The inverse of [`Protocol::split`].
    #[must_use]
    pub fn join(self, passthrough: bool, proxy_protocol: bool) -> UpstreamProtocol {
        match (self, passthrough) {
            (_, true) => UpstreamProtocol::Passthrough { proxy_protocol },
            (Self::Http1, false) => UpstreamProtocol::Http1,
            (Self::Http2, false) => UpstreamProtocol::Http2,
        }
    }
}

impl Check {
    /// Timeout of a check in seconds, at most 10 and at most `interval`.
    pub const LONGEST: u32 = 10;
}

impl std::fmt::Debug for NewToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "token {}", self.id)
    }
}
