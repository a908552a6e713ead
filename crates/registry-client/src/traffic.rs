//! The API's types for the traffic of tenants.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One router's counters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RouterTraffic {
    /// The tenants that have had traffic.
    pub tenants: Vec<TenantTraffic>,
}

/// A tenant's completed requests. The counters start at zero with the router's process, and when the tenant gets its first route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TenantTraffic {
    /// The tenant's name.
    pub tenant: String,
    /// All of them.
    pub requests: u64,
    /// Those with status 4xx.
    pub client_errors: u64,
    /// Those with status 5xx.
    pub server_errors: u64,
    /// The sum of the times until their response heads.
    pub latency_microseconds: u64,
    /// How many took up to 5 ms, 25 ms, 100 ms, 500 ms, 2.5 s, 10 s, and longer. Not cumulative.
    pub latency_buckets: Vec<u64>,
}
