//! `/v1/traffic` and `/v1/access-log`: this router's request counters and recent requests, by tenant.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use registry_client::access_log::{AccessLogQuery, RecentRequests};
use registry_client::traffic::RouterTraffic;

use super::extract::{Json, NoQuery, Path, Query};
use super::responses::{Always, ForNames};
use super::{Api, valid};
use crate::auth::Caller;
use crate::problem::Problem;

/// Reads the traffic of all tenants
///
/// For operators. Each router counts only its own requests.
#[utoipa::path(get, path = "/v1/traffic", tag = "limits", responses((status = 200, body = RouterTraffic), Always))]
pub(super) async fn traffic(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    _: NoQuery,
) -> Result<Json<RouterTraffic>, Problem> {
    valid::operator(&caller)?;
    let tenants = tokio::task::spawn_blocking(move || api.endpoints.traffic()).await;
    let tenants = tenants.map_err(|_| Problem::internal())?;
    Ok(Json(RouterTraffic { tenants }))
}

/// Reads a tenant's recent requests
///
/// For operators. Each router keeps its own in memory, unless `access_log` is off. These reads have a rate limit of their own.
#[utoipa::path(get, path = "/v1/access-log/{tenant}", tag = "limits",
    params(("tenant" = String, Path, example = "acme"), AccessLogQuery),
    responses((status = 200, body = RecentRequests), ForNames, Always))]
pub(super) async fn access_log(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Path(tenant): Path<String>,
    Query(query): Query<AccessLogQuery>,
) -> Result<Json<RecentRequests>, Problem> {
    valid::operator(&caller)?;
    valid::label("tenant", &tenant)?;
    let read = tokio::task::spawn_blocking(move || api.endpoints.recent_requests(&tenant, &query));
    Ok(Json(read.await.map_err(|_| Problem::internal())?))
}
