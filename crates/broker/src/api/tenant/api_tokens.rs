//! `/v1/accounts/ACCOUNT/tokens`.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use tenant_api::{ApiTokenRequest, ApiTokens, NewApiToken};

use super::Api;
use super::access::LoggedInAdmin;
use super::error::{Body, Error};
use crate::api::login::api_tokens;
use crate::model::clock::{self, rfc3339_seconds};
use crate::model::record::ApiToken;
use crate::storage::database::keys;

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
    Ok(Json(ApiTokens {
        tokens: all.into_iter().map(report).collect(),
    }))
}

/// Creates an API token
///
/// Only this response has its secret. The token belongs to the account, and works even if its creator is removed.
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
        details: report(stored),
        token,
    }))
}

/// Revokes an API token
///
/// The tokens for kubectl that it has fetched work for up to ten more minutes, and the credentials that it has created stay.
#[utoipa::path(delete, path = "/v1/accounts/{account}/tokens/{token}", tag = "tokens", security(("session" = ["admin", "login"])),
    params(("account" = String, Path, description = "The account's name", example = "acme"), ("token" = String, Path, description = "The token's name", example = "pipeline")),
    responses((status = 204, description = "The token no longer works"), Error))]
pub(super) async fn revoke_api_token(
    State(api): State<Arc<Api>>,
    LoggedInAdmin(member): LoggedInAdmin,
) -> Result<StatusCode, Error> {
    api_tokens::revoke(&api.broker, &member.account.name, &member.item).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn report(token: ApiToken) -> tenant_api::ApiToken {
    tenant_api::ApiToken {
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
