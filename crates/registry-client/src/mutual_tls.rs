//! The API's types for setting up and checking mutual TLS from routers to endpoints.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::types::Tls;

/// The CA of the client certificates that routers present to one tenant's endpoints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientCa {
    /// Changes with each rotation; the same for all tenants.
    pub id: String,
    /// The CA certificate, in PEM.
    pub certificate: String,
}

/// The result of rotating the client CAs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientCaRotated {
    /// The ID of the new CAs.
    pub id: String,
}

/// The active routes of one router that lead to an IP address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EndpointRoutes {
    /// At most 1,000; those without a client certificate come first.
    pub routes: Vec<EndpointRoute>,
    /// The address from which this router connects to it; absent if its network is unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub source: Option<IpAddr>,
}

/// A route, from a file or the registry, and one of its endpoints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EndpointRoute {
    /// Host name or wildcard.
    pub host: String,
    /// The endpoint, as `address:port`.
    #[schema(value_type = String)]
    pub endpoint: SocketAddr,
    /// Whether the router presents a client certificate to it.
    pub client_certificate: bool,
}

/// An endpoint for a router to try.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProbeSpec {
    /// The tenant on whose behalf the router connects.
    #[schema(max_length = 63, example = "acme")]
    pub tenant: String,
    /// `address:port`; the address must be in one of the tenant's zones.
    #[schema(value_type = String, example = "10.0.7.21:31390")]
    pub endpoint: SocketAddr,
    /// TLS settings for the endpoint.
    pub tls: Tls,
}

/// The result of a probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Probed {
    /// Why it failed; absent if it succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
