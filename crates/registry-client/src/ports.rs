//! The API's types for leasing TCP ports.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A tenant's TCP ports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Ports {
    /// In ascending order. Each is the zone `tcp:PORT`. Those that the router no longer listens on are left out.
    pub ports: Vec<u16>,
    /// How many the tenant may lease; 0 if the routers have no pool.
    pub quota: u16,
    /// The port of the routers' PostgreSQL listener, if they have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres: Option<u16>,
}

/// A request for a port from the pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PortLease {
    /// One of the tenant's zones. The port's zone gets its addresses and options.
    #[schema(example = "*.acme.example.org")]
    pub like: String,
    /// The port to lease; any free one if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 65535)]
    pub port: Option<u16>,
    /// Do nothing if the tenant already has this many ports. It makes a request safe to repeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 65535)]
    pub up_to: Option<u16>,
}
