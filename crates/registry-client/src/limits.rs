//! The traffic limits of tenants, as the API and the store have them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The limits that an operator sets for a tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LimitsSpec {
    /// Limits for all of the tenant's routes combined.
    #[serde(default)]
    pub per_tenant: TrafficSpec,
    /// Limits for each of the tenant's routes.
    #[serde(default)]
    pub per_upstream: TrafficSpec,
}

/// Limits on each router. For a field that is absent, the router's default applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TrafficSpec {
    /// Maximum active connections to endpoints.
    #[schema(minimum = 1, maximum = 10_000_000)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<u32>,
    /// Maximum requests in flight.
    #[schema(minimum = 1, maximum = 10_000_000)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<u32>,
    /// Maximum requests per second.
    #[schema(minimum = 1, maximum = 10_000_000)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u32>,
}

/// Limits on each router, as they are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Traffic {
    /// Maximum active connections to endpoints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<u32>,
    /// Maximum requests in flight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<u32>,
    /// Maximum requests per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u32>,
}

/// The limits of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TenantLimits {
    /// The tenant.
    pub tenant: String,
    /// Limits for all of the tenant's routes combined.
    pub per_tenant: Traffic,
    /// Limits for each of the tenant's routes.
    pub per_upstream: Traffic,
}

/// A page of limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LimitsPage {
    /// Sorted by tenant.
    pub limits: Vec<TenantLimits>,
    /// The value of `after` for the next page; absent on the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

impl From<Traffic> for config::limits::TrafficLimits {
    fn from(traffic: Traffic) -> Self {
        Self {
            connections: traffic.connections,
            requests: traffic.requests,
            requests_per_second: traffic.requests_per_second,
        }
    }
}
