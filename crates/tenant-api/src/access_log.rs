//! The routers' access log for a cluster's host names.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Recent requests, from all routers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccessLog {
    /// The newest requests that match the query, oldest first.
    pub requests: Vec<LoggedRequest>,
    /// Pass it as `cursor` to get only the requests after these.
    pub cursor: String,
    /// Whether requests since the query's `cursor` may be missing, because there were too many.
    pub skipped: bool,
    /// Whether a router did not respond, so that its requests are missing.
    pub partial: bool,
    /// The busiest host names of the last 30 to 60 minutes. The query's filters do not apply to them.
    pub hosts: Vec<HostTraffic>,
}

/// A request, or a connection that was passed through.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LoggedRequest {
    /// When it began.
    pub time: String,
    /// The client's IP address.
    pub client: String,
    /// The method. It is empty for a connection that was passed through.
    pub method: String,
    /// The host name.
    pub host: String,
    /// The path and the query. Viewers get no query, and nobody gets that of a request to the Kubernetes API.
    pub path: String,
    /// The status of the response; 499 or 0 if the client left before there was one.
    pub status: u16,
    /// The size of the response's body.
    pub response_bytes: u64,
    /// The time until the end of the response.
    pub duration_microseconds: u64,
    /// The `User-Agent` header.
    pub user_agent: String,
    /// The router's code for why it rejected or failed the request, such as `client-not-allowed`.
    pub reason: Option<String>,
    /// The likely cause of an error, and what to do about it.
    pub explanation: Option<String>,
}

/// The requests to one host name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HostTraffic {
    /// The host name.
    pub host: String,
    /// The number of all its requests.
    pub requests: u64,
    /// The number of those with status 4xx.
    pub client_errors: u64,
    /// The number of those with status 5xx.
    pub server_errors: u64,
}
