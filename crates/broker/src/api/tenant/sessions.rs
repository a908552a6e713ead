//! `/v1/login`, `/v1/session` and `/v1/sessions`.

use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::Instant;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::header::{HOST, USER_AGENT};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use listener::Source;
use oauth2::RedirectUrl;
use tenant_api::{
    Authorization, AuthorizationRequest, CodeLogin, LoginMethods, NewSession, PasswordLogin,
    Session, Sessions,
};

use super::access::LoggedIn;
use super::error::{Body, Error};
use super::{Api, bearer_token};
use crate::api::audit_log::{Entry, Peer, forwarded_for};
use crate::api::console::CALLBACK;
use crate::api::login::oidc::Provider;
use crate::api::login::{LoginError, Origin, User};
use crate::decisions::api_shares::Demand;
use crate::model::bounds::cut;
use crate::model::clock;
use crate::model::rejection::Rejection;

const MAX_STATE_BYTES: usize = 128;
/// A SHA-256 in base64url.
const CHALLENGE_BYTES: usize = 43;

/// Lists the ways to log in
#[utoipa::path(get, path = "/v1/login", tag = "login", security(()), responses((status = 200, body = LoginMethods)))]
pub(super) async fn list_login_methods(State(api): State<Arc<Api>>) -> Json<LoginMethods> {
    Json(LoginMethods {
        oidc: api.logins.provider.is_some(),
    })
}

/// Logs in with an account's password
#[utoipa::path(post, path = "/v1/login/password", tag = "login", security(()), request_body = PasswordLogin,
    responses((status = 200, body = NewSession), Error))]
pub(super) async fn log_in_with_password(
    State(api): State<Arc<Api>>,
    Extension(entry): Extension<Entry>,
    Extension(Peer(peer)): Extension<Peer>,
    headers: HeaderMap,
    Body(login): Body<PasswordLogin>,
) -> Result<Response, Error> {
    let origin = origin(&api, peer, &headers);
    let source = Source::of(SocketAddr::new(origin.address, 0));
    verify(&api, &login, source, &entry)?;
    let demand = Demand {
        account: &login.account,
        user: None,
        is_marketplace: false,
        is_change: true,
    };
    let start = async {
        let started = api
            .logins
            .start_for_account(&api.broker, &login.account, origin)
            .await;
        started
            .map(new_session)
            .map_err(Error::from)
            .into_response()
    };
    let who = format!("account {}", login.account);
    Ok(api.accounting.serve(demand, &entry, &who, start).await)
}

fn origin(api: &Api, peer: SocketAddr, headers: &HeaderMap) -> Origin {
    let peer = peer.ip().to_canonical();
    let is_router = api.routers.iter().any(|it| it.contains(peer));
    let user_agent = headers.get(USER_AGENT).and_then(|it| it.to_str().ok());
    Origin {
        time: clock::now(),
        address: forwarded_for(headers).filter(|_| is_router).unwrap_or(peer),
        user_agent: user_agent.map(cut),
    }
}

fn verify(api: &Api, login: &PasswordLogin, source: Source, entry: &Entry) -> Result<(), Error> {
    let (mut attempts, now) = (
        api.attempts.lock().unwrap_or_else(PoisonError::into_inner),
        Instant::now(),
    );
    if let Some(wait) = attempts.wait(source, &login.account, now) {
        return Err(Error::too_many(
            "failed logins from your address",
            wait.as_secs() + 1,
        ));
    }
    let verified = api.logins.accounts.verify(&login.account, &login.password);
    verified.map(drop).map_err(|account| {
        attempts.fail(source, &login.account, now);
        entry.rejected(account, &api.accounting.audit_log);
        Error::new(
            StatusCode::UNAUTHORIZED,
            "the account or the password is wrong",
        )
    })
}

/// Starts a login with OpenID Connect
///
/// The provider sends the browser back to `/callback`, with the code and the state.
#[utoipa::path(post, path = "/v1/login/oidc", tag = "login", security(()), request_body = AuthorizationRequest,
    responses((status = 200, body = Authorization), Error))]
pub(super) async fn start_oidc_login(
    State(api): State<Arc<Api>>,
    headers: HeaderMap,
    Body(request): Body<AuthorizationRequest>,
) -> Result<Json<Authorization>, Error> {
    let (
        provider,
        AuthorizationRequest {
            code_challenge,
            state,
        },
    ) = (provider(&api)?, request);
    if code_challenge.len() != CHALLENGE_BYTES || !(1..=MAX_STATE_BYTES).contains(&state.len()) {
        let reason = format!(
            "code_challenge must have {CHALLENGE_BYTES} bytes, and state 1 to {MAX_STATE_BYTES}"
        );
        return Err(Rejection::Invalid(reason).into());
    }
    let url = provider
        .authorization_url(redirect(&headers)?, &code_challenge, &state)
        .await;
    Ok(Json(Authorization {
        url: url.map_err(LoginError::from)?,
    }))
}

/// Completes a login with OpenID Connect
#[utoipa::path(post, path = "/v1/login/code", tag = "login", security(()), request_body = CodeLogin,
    responses((status = 200, body = NewSession), Error))]
pub(super) async fn log_in_with_code(
    State(api): State<Arc<Api>>,
    Extension(entry): Extension<Entry>,
    Extension(Peer(peer)): Extension<Peer>,
    headers: HeaderMap,
    Body(login): Body<CodeLogin>,
) -> Result<Json<NewSession>, Error> {
    provider(&api)?;
    let redirect = redirect(&headers)?;
    let started = api
        .logins
        .start_with_code(&api.broker, redirect, login, origin(&api, peer, &headers))
        .await;
    match &started {
        Err(LoginError::Provider(_)) => entry.rejected(None, &api.accounting.audit_log),
        Err(LoginError::NoAccount { name, .. }) => {
            entry.refused(
                &format!("user {name}"),
                None,
                StatusCode::FORBIDDEN,
                &api.accounting.audit_log,
            );
        }
        Ok(_) | Err(LoginError::NoSession | LoginError::NoApiToken | LoginError::Store(_)) => {}
    }
    let started = started?;
    entry.served(&started.1.who(), StatusCode::OK, &api.accounting.audit_log);
    Ok(new_session(started))
}

/// Reads the session
#[utoipa::path(get, path = "/v1/session", tag = "login", responses((status = 200, body = Session), Error))]
pub(super) async fn get_session(Extension(user): Extension<Arc<User>>) -> Json<Session> {
    Json(user.session())
}

/// Logs out
#[utoipa::path(delete, path = "/v1/session", tag = "login", security(("session" = ["login"])), responses((status = 204, description = "The session has ended"), Error))]
pub(super) async fn log_out(
    State(api): State<Arc<Api>>,
    _: LoggedIn,
    headers: HeaderMap,
) -> Result<StatusCode, Error> {
    api.logins
        .log_out(&api.broker, bearer_token(&headers)?)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Lists the user's sessions
#[utoipa::path(get, path = "/v1/sessions", tag = "login", security(("session" = ["login"])), responses((status = 200, body = Sessions), Error))]
pub(super) async fn list_sessions(
    State(api): State<Arc<Api>>,
    LoggedIn(user): LoggedIn,
) -> Result<Json<Sessions>, Error> {
    Ok(Json(Sessions {
        sessions: user.sessions(&api.broker).await?,
    }))
}

/// Ends one of the user's sessions
#[utoipa::path(delete, path = "/v1/sessions/{id}", tag = "login", security(("session" = ["login"])),
    params(("id" = String, Path, description = "The session's ID", example = "3f9a1c07be52")),
    responses((status = 204, description = "The session has ended"), Error))]
pub(super) async fn end_session(
    State(api): State<Arc<Api>>,
    LoggedIn(user): LoggedIn,
    id: Result<Path<String>, PathRejection>,
) -> Result<StatusCode, Error> {
    let Path(id) = id.map_err(|error| Rejection::Invalid(error.body_text()))?;
    if !user.end_session(&api.broker, &id).await? {
        return Err(Rejection::NotFound(
            "you have no session with this ID: list your sessions again".to_owned(),
        )
        .into());
    }
    Ok(StatusCode::NO_CONTENT)
}

fn new_session((token, user): (String, User)) -> Json<NewSession> {
    Json(NewSession {
        token,
        session: user.session(),
    })
}

fn provider(api: &Api) -> Result<&Provider, Rejection> {
    let missing = || {
        Rejection::NotFound(
            "this broker has no OIDC provider: log in with an account's password".to_owned(),
        )
    };
    api.logins.provider.as_ref().ok_or_else(missing)
}

/// The broker does not know its public name. A false one is harmless: the provider accepts only registered URIs.
fn redirect(headers: &HeaderMap) -> Result<RedirectUrl, Rejection> {
    let host = headers
        .get(HOST)
        .and_then(|it| it.to_str().ok())
        .unwrap_or_default();
    let url = format!("https://{}{CALLBACK}", host.trim_end_matches(":443"));
    RedirectUrl::new(url).map_err(|_| Rejection::Invalid("the Host header is invalid".to_owned()))
}
