//! The API's types for a tenant's recent requests.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Which of a tenant's recent requests to return.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct AccessLogQuery {
    /// The `position` of the previous response, to get only later requests
    #[param(format = Int64, maximum = 9_007_199_254_740_991_u64)]
    pub after: Option<u64>,
    /// Only requests for this host name, in lower case
    pub host: Option<String>,
    /// The lowest status
    #[param(maximum = 65535)]
    pub min_status: Option<u16>,
    /// The highest status
    #[param(maximum = 65535)]
    pub max_status: Option<u16>,
    /// The most requests to return; the newest are chosen. Default: all that the router keeps
    #[param(maximum = 65535)]
    pub limit: Option<u16>,
}

/// A tenant's recent requests on one router.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecentRequests {
    /// They are in the order in which they ended.
    pub requests: Vec<RecentRequest>,
    /// Pass it as `after` to continue. It also grows across a restart of the router.
    pub position: u64,
    /// Whether requests since `after` may be missing, because the router has dropped them or there are more than `limit`.
    pub skipped: bool,
    /// The tenant's busiest host names in the current and the previous half hour.
    pub hosts: Vec<HostRequests>,
}

/// A line of the access log. A text is empty if the request had none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecentRequest {
    /// When it began, in RFC 3339.
    pub time: String,
    /// The client's IP address.
    pub client: String,
    /// The method.
    pub method: String,
    /// The host name, in lower case and without a port.
    pub host: String,
    /// The path and the query.
    pub path: String,
    /// The status of the response.
    pub status: u16,
    /// The size of the response's body.
    pub response_bytes: u64,
    /// The time until the end of the response.
    pub duration_microseconds: u64,
    /// The `User-Agent` header.
    pub user_agent: String,
    /// Why the router itself rejected or failed it.
    pub reason: Option<String>,
}

/// The requests for one host name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HostRequests {
    /// The host name.
    pub host: String,
    /// The number of all its requests.
    pub requests: u64,
    /// The number of those with status 4xx.
    pub client_errors: u64,
    /// The number of those with status 5xx.
    pub server_errors: u64,
}
