//! `/v1/accounts/ACCOUNT/tokens`.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use config::error::quoted;
use serde::Deserialize;
use tenant_api::{ApiTokenRequest, ApiTokens, NewApiToken};

use super::Api;
use super::access::LoggedInAdmin;
use super::error::{Body, Error};
use crate::api::login::api_tokens;
use crate::api::login::issued::{self, Issued};
use crate::model::clock::{self, rfc3339_seconds};
use crate::model::record::ApiToken;
use crate::model::rejection::Rejection;
use crate::storage::database::keys;

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Revocation {
    /// The token's credentials that stay valid, as `CLUSTER/NAME`, separated by commas. Default: none
    #[serde(default)]
    keep: String,
}

/// Lists an account's API tokens
#[utoipa::path(get, path = "/v1/accounts/{account}/tokens", tag = "tokens", security(("session" = ["admin", "login"])),
    params(("account" = String, Path, description = "The account's name", example = "acme")),
    responses((status = 200, body = ApiTokens), Error))]
pub(super) async fn list_api_tokens(
    State(api): State<Arc<Api>>,
    LoggedInAdmin(member): LoggedInAdmin,
) -> Result<Json<ApiTokens>, Error> {
    let prefix = keys::api_token(&member.account.name, "");
    let all: Vec<ApiToken> = api.broker.transaction().all(&prefix).await?;
    let issued = Issued::all(&api.broker, &member.account.name).await?;
    Ok(Json(ApiTokens {
        tokens: all.into_iter().map(|it| report(it, &issued)).collect(),
    }))
}

/// Creates an API token
///
/// Only this response has its secret. The token is revoked when the broker learns that its creator no longer administers the account.
#[utoipa::path(post, path = "/v1/accounts/{account}/tokens/{token}", tag = "tokens", security(("session" = ["admin", "login"])),
    params(("account" = String, Path, description = "The account's name", example = "acme"), ("token" = String, Path, description = "The token's name", example = "pipeline")),
    request_body = ApiTokenRequest, responses((status = 200, body = NewApiToken), Error))]
pub(super) async fn create_api_token(
    State(api): State<Arc<Api>>,
    LoggedInAdmin(member): LoggedInAdmin,
    Body(request): Body<ApiTokenRequest>,
) -> Result<Json<NewApiToken>, Error> {
    let (stored, token) = api_tokens::create(
        &api.broker,
        &member.account.name,
        &member.item,
        request,
        &member.user,
    )
    .await?;
    Ok(Json(NewApiToken {
        details: report(stored, &[]),
        token,
    }))
}

/// Revokes an API token
///
/// Its kubectl loses access within a minute. The credentials that it has created are revoked too, as soon as their cluster responds.
#[utoipa::path(delete, path = "/v1/accounts/{account}/tokens/{token}", tag = "tokens", security(("session" = ["admin", "login"])),
    params(("account" = String, Path, description = "The account's name", example = "acme"), ("token" = String, Path, description = "The token's name", example = "pipeline"), Revocation),
    responses((status = 204, description = "The token no longer works"), Error))]
pub(super) async fn revoke_api_token(
    State(api): State<Arc<Api>>,
    LoggedInAdmin(member): LoggedInAdmin,
    query: Result<Query<Revocation>, QueryRejection>,
) -> Result<StatusCode, Error> {
    let Query(Revocation { keep }) = query.map_err(|it| Rejection::Invalid(it.body_text()))?;
    let keep = Vec::from_iter(keep.split_terminator(',').map(str::to_owned));
    let (broker, account) = (&api.broker, member.account.name.as_str());
    let token = api_tokens::find(broker, account, &member.item).await?;
    if !keep.is_empty() {
        let own = credentials_of(&token, &Issued::all(broker, account).await?);
        if let Some(unknown) = keep.iter().find(|it| !own.contains(it)) {
            let reason = format!(
                "the API token {} has created no credential {}, so nothing was revoked: write CLUSTER/NAME as in the list of API tokens",
                token.name,
                quoted(unknown)
            );
            return Err(Rejection::Invalid(reason).into());
        }
    }
    issued::revoke_token(broker, account, &token, &keep).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn credentials_of(token: &ApiToken, issued: &[Issued]) -> Vec<String> {
    let own = issued.iter().filter(|it| it.is_by(token));
    let mut names = Vec::from_iter(own.filter_map(Issued::name));
    names.sort_unstable();
    names
}

fn report(token: ApiToken, issued: &[Issued]) -> tenant_api::ApiToken {
    tenant_api::ApiToken {
        credentials: credentials_of(&token, issued),
        name: token.name,
        role: token.role.into(),
        clusters: token.clusters,
        created_by: token.created_by,
        created: rfc3339_seconds(token.created),
        expires: rfc3339_seconds(token.expires),
        expired: token.expires <= clock::now(),
        last_used: token.last_used.map(rfc3339_seconds),
    }
}
