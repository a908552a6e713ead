//! A cluster's traffic through the routers.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How far back traffic is shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum TrafficRange {
    /// By the minute.
    #[default]
    Hour,
    /// By the quarter of an hour.
    Day,
}

/// The requests to a cluster's applications and API, on all routers. Each broker has what it has seen since its own start.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Traffic {
    /// The length of the range.
    pub range_seconds: u64,
    /// The length of a period.
    pub step_seconds: u64,
    /// Oldest first. A period in which no router was read is left out.
    pub points: Vec<TrafficPoint>,
}

/// One period.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TrafficPoint {
    /// Its start.
    pub time: String,
    /// Seconds from its start until now.
    pub age_seconds: u64,
    /// Requests per second.
    pub requests: f64,
    /// Responses with status 4xx per second.
    pub client_errors: f64,
    /// Responses with status 5xx per second.
    pub server_errors: f64,
    /// The mean time until the response head, in seconds.
    pub mean_latency: Option<f64>,
    /// Its 95th percentile, estimated from a histogram.
    pub p95_latency: Option<f64>,
    /// Whether a router's traffic is missing.
    pub partial: bool,
}
