//! `/v1/limits`: how much traffic a tenant may have on each router.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use config::limits::MAX_LIMIT;
use http::StatusCode;
use registry_client::limits::{LimitsPage, LimitsSpec, TenantLimits, Traffic, TrafficSpec};

use super::Api;
use super::conditions::Unconditional;
use super::extract::{Json, NoQuery, Path, Query};
use super::queries::ListQuery;
use super::responses::{Always, ForNames};
use super::tenant_page::TenantPage;
use super::valid;
use crate::auth::Caller;
use crate::auth::audit::Change;
use crate::change;
use crate::problem::Problem;
use crate::record::Limits;
use crate::store::Revision;

/// Lists the traffic limits of tenants
#[utoipa::path(get, path = "/v1/limits", tag = "limits", params(ListQuery),
    responses((status = 200, body = LimitsPage), Always))]
pub(super) async fn list(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<ListQuery>,
) -> Result<Json<LimitsPage>, Problem> {
    let view = api.registry.view();
    let page = TenantPage::select(view.limits(), &caller, &query, shown)?;
    Ok(Json(LimitsPage {
        limits: page.items,
        next: page.next,
    }))
}

/// Sets the traffic limits of a tenant
///
/// For operators. Replaces all earlier limits of the tenant.
#[utoipa::path(put, path = "/v1/limits/{tenant}", tag = "limits",
    params(("tenant" = String, Path, example = "acme")),
    request_body = LimitsSpec,
    responses((status = 200, body = TenantLimits), ForNames, Always))]
pub(super) async fn put(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Path(tenant): Path<String>,
    _: Unconditional,
    _: NoQuery,
    Json(spec): Json<LimitsSpec>,
) -> Result<(Extension<Change>, Json<TenantLimits>), Problem> {
    valid::operator(&caller)?;
    let tenant = valid::label("tenant", &tenant)?;
    let limits = Limits {
        per_tenant: traffic("per_tenant", spec.per_tenant)?,
        per_upstream: traffic("per_upstream", spec.per_upstream)?,
    };
    let revision = change::set_limits(&api.registry, tenant, Some(&limits)).await?;
    Ok((
        audited(tenant, "set-limits", revision),
        Json(shown(tenant, &limits)),
    ))
}

/// Removes the traffic limits of a tenant
///
/// For operators. The routers' defaults apply again. Also succeeds if the tenant has no limits.
#[utoipa::path(delete, path = "/v1/limits/{tenant}", tag = "limits",
    params(("tenant" = String, Path, example = "acme")),
    responses((status = 204, description = "Removed"), ForNames, Always))]
pub(super) async fn delete(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Path(tenant): Path<String>,
    _: Unconditional,
    _: NoQuery,
) -> Result<(StatusCode, Extension<Change>), Problem> {
    valid::operator(&caller)?;
    let tenant = valid::label("tenant", &tenant)?;
    let revision = change::set_limits(&api.registry, tenant, None).await?;
    Ok((
        StatusCode::NO_CONTENT,
        audited(tenant, "delete-limits", revision),
    ))
}

fn traffic(scope: &str, spec: TrafficSpec) -> Result<Traffic, Problem> {
    let limit = |field: &str, value: Option<u32>| match value {
        Some(value) if !(1..=MAX_LIMIT).contains(&value) => Err(Problem::invalid(format!(
            "{scope}.{field}: {value} is out of range: use 1 to {MAX_LIMIT}, or omit the field"
        ))),
        _ => Ok(value),
    };
    Ok(Traffic {
        connections: limit("connections", spec.connections)?,
        requests: limit("requests", spec.requests)?,
        requests_per_second: limit("requests_per_second", spec.requests_per_second)?,
    })
}

fn shown(tenant: &str, limits: &Limits) -> TenantLimits {
    TenantLimits {
        tenant: tenant.to_owned(),
        per_tenant: limits.per_tenant,
        per_upstream: limits.per_upstream,
    }
}

fn audited(tenant: &str, action: &'static str, revision: Revision) -> Extension<Change> {
    Extension(Change {
        tenant: Some(tenant.into()),
        action: Some(action),
        object: Some(tenant.to_owned()),
        revision: Some(revision),
        ..Change::default()
    })
}
