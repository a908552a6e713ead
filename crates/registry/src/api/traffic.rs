//! `/v1/traffic`: this router's request counters by tenant.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use registry_client::traffic::RouterTraffic;

use super::extract::{Json, NoQuery};
use super::responses::Always;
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
