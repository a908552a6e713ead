//! `/v1/client-ca`: the CAs with which endpoints verify routers.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use registry_client::mutual_tls::{ClientCa, ClientCaRotated};

use super::conditions::Unconditional;
use super::extract::{Json, NoQuery, Path};
use super::responses::{Always, ForNames};
use super::{Api, valid};
use crate::auth::Caller;
use crate::auth::audit::Change;
use crate::change::client_ca;
use crate::problem::Problem;

/// Returns a tenant's client CA
///
/// Routers present a certificate from this CA to those endpoints of the tenant that have `tls.client_certificate`.
#[utoipa::path(get, path = "/v1/client-ca/{tenant}", tag = "client-ca",
    params(("tenant" = String, Path, example = "acme")),
    responses((status = 200, body = ClientCa), ForNames, Always))]
pub(super) async fn get(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Path(tenant): Path<String>,
    _: NoQuery,
) -> Result<Json<ClientCa>, Problem> {
    let tenant = valid::acting_for(&caller, &tenant)?;
    let secret = client_ca::current(&api.registry).await?;
    Ok(Json(ClientCa {
        id: secret.id().to_owned(),
        certificate: secret.ca(tenant).map_err(|_| Problem::internal())?,
    }))
}

/// Gives all tenants new client CAs
///
/// For operators. Routers keep using an old CA for endpoints that ask for it in the handshake.
#[utoipa::path(post, path = "/v1/client-ca", tag = "client-ca",
    responses((status = 200, body = ClientCaRotated), Always))]
pub(super) async fn rotate(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    _: Unconditional,
    _: NoQuery,
) -> Result<(Extension<Change>, Json<ClientCaRotated>), Problem> {
    valid::operator(&caller)?;
    let (revision, secret) = client_ca::rotate(&api.registry).await?;
    let id = secret.id().to_owned();
    let change = Change {
        action: Some("rotate-client-ca"),
        object: Some(id.clone()),
        revision: Some(revision),
        ..Change::default()
    };
    Ok((Extension(change), Json(ClientCaRotated { id })))
}
