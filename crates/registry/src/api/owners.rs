//! `/v1/owners`: which tenants use one share of the routers together.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use config::broker::Account;
use http::StatusCode;
use registry_client::owners::{OwnerSpec, OwnersPage, TenantOwner};

use super::conditions::Unconditional;
use super::extract::{Json, NoQuery, Path, Query};
use super::queries::ListQuery;
use super::responses::{Always, ForNames};
use super::tenant_page::TenantPage;
use super::{Api, valid};
use crate::auth::Caller;
use crate::auth::audit::{Change, Unchanged};
use crate::change;
use crate::problem::Problem;
use crate::record::Ownership;
use crate::store::Revision;

/// Lists the owners of tenants
#[utoipa::path(get, path = "/v1/owners", tag = "owners", params(ListQuery),
    responses((status = 200, body = OwnersPage), Always))]
pub(super) async fn list(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<ListQuery>,
) -> Result<Json<OwnersPage>, Problem> {
    let view = api.registry.view();
    let show = |tenant: &str, owner: &Arc<str>| TenantOwner {
        tenant: tenant.to_owned(),
        owner: owner.to_string(),
    };
    let page = TenantPage::select(view.owners().by_tenant(), &caller, &query, show)?;
    Ok(Json(OwnersPage {
        owners: page.items,
        next: page.next,
    }))
}

/// Sets the owner of a tenant
///
/// For operators. All tenants of one owner have one share of each router, of the TCP ports and of the ACME orders.
#[utoipa::path(put, path = "/v1/owners/{tenant}", tag = "owners",
    params(("tenant" = String, Path, example = "acme")),
    request_body = OwnerSpec,
    responses((status = 200, body = TenantOwner), ForNames, Always))]
pub(super) async fn put(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Path(tenant): Path<String>,
    _: Unconditional,
    _: NoQuery,
    Json(OwnerSpec { owner }): Json<OwnerSpec>,
) -> Result<Response, Problem> {
    valid::operator(&caller)?;
    valid::label("tenant", &tenant)?;
    Account::check_tenant(&owner).map_err(|reason| Problem::invalid(format!("owner: {reason}")))?;
    let ownership = Ownership { owner };
    let revision = change::set_owner(&api.registry, &tenant, Some(&ownership)).await?;
    let body = TenantOwner {
        tenant: tenant.clone(),
        owner: ownership.owner,
    };
    Ok(audited(Json(body), &tenant, "set-owner", revision))
}

/// Removes the owner of a tenant
///
/// For operators. The tenant then has shares of its own. The request also succeeds if the tenant has no owner.
#[utoipa::path(delete, path = "/v1/owners/{tenant}", tag = "owners",
    params(("tenant" = String, Path, example = "acme")),
    responses((status = 204, description = "Removed"), ForNames, Always))]
pub(super) async fn delete(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Path(tenant): Path<String>,
    _: Unconditional,
    _: NoQuery,
) -> Result<Response, Problem> {
    valid::operator(&caller)?;
    valid::label("tenant", &tenant)?;
    let revision = change::set_owner(&api.registry, &tenant, None).await?;
    Ok(audited(
        StatusCode::NO_CONTENT,
        &tenant,
        "delete-owner",
        revision,
    ))
}

/// A broker repeats its request at every health check, so only a change is logged.
fn audited(
    body: impl IntoResponse,
    tenant: &str,
    action: &'static str,
    revision: Option<Revision>,
) -> Response {
    if revision.is_none() {
        return (Extension(Unchanged), body).into_response();
    }
    let change = Change {
        tenant: Some(tenant.into()),
        action: Some(action),
        object: Some(tenant.to_owned()),
        revision,
        ..Change::default()
    };
    (Extension(change), body).into_response()
}
