//! The API under `gatehouse` and the console. It changes clusters through the same transactions as the Open Service Broker API.
//!
//! A handler gets an account only from the extractors in [`access`], which check the user's role.

mod access;
mod access_log;
mod api_tokens;
mod clusters;
mod credentials;
mod error;
mod redaction;
mod reports;
mod sessions;
mod user_tokens;

use std::sync::{Arc, Mutex};

use ::listener::Place;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{any, get};
use axum::{Json, Router};
use config::broker::parse_settings;
use config::net::IpRange;
use utoipa::OpenApi;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use self::error::Error;
use super::admission::Accounting;
use super::audit_log::{Entry, is_credential};
use super::audited::unavailable;
use super::login::attempts::Attempts;
use super::login::{GroupCheck, LoginError, Logins, User, UserKind};
use super::{MAX_BODY_BYTES, REQUEST_TIMEOUT};
use crate::decisions::api_shares::Demand;
use crate::shared::Broker;
use crate::state::auditor::Auditor;

/// What the handlers share.
struct Api {
    broker: Arc<Broker>,
    auditor: Arc<Auditor>,
    logins: Arc<Logins>,
    attempts: Mutex<Attempts>,
    accounting: Arc<Accounting>,
    /// The only peers whose `X-Forwarded-For` is trusted.
    routers: Vec<IpRange>,
    log_readers: access_log::Readers,
}

/// The account that a user's request is charged to: the one in its path if the user belongs to that, or else the user's first.
fn charged_account<'a>(user: &'a User, path: &str) -> Option<&'a str> {
    let named = path
        .strip_prefix("/v1/accounts/")
        .and_then(|rest| rest.split('/').next());
    let names = || {
        user.accounts
            .iter()
            .map(|(account, _)| account.name.as_str())
    };
    names()
        .find(|name| Some(*name) == named)
        .or_else(|| names().next())
}

/// Marks the response to a request that could have changed the store, and has not.
#[derive(Clone, Copy)]
struct StoreUnchanged;

pub(super) fn routes(
    broker: &Arc<Broker>,
    auditor: &Arc<Auditor>,
    logins: Arc<Logins>,
    accounting: Arc<Accounting>,
) -> Router {
    let routers = parse_settings(&broker.plans.cluster).map(|it| it.routers);
    let api = Arc::new(Api {
        broker: Arc::clone(broker),
        auditor: Arc::clone(auditor),
        logins,
        attempts: Mutex::default(),
        log_readers: access_log::Readers::default(),
        accounting,
        routers: routers
            .into_iter()
            .flatten()
            .flat_map(|it| it.addresses)
            .collect(),
    });
    let layer = || Arc::clone(&api);
    let authenticate = |check| from_fn_with_state((layer(), check), authenticated);
    let document = document();
    Router::from(of_accounts())
        .route_layer(from_fn_with_state(layer(), audited))
        .merge(of_users())
        .route_layer(authenticate(GroupCheck::Current))
        .merge(Router::from(logout()).route_layer(authenticate(GroupCheck::Stored)))
        .merge(public())
        .route("/v1/openapi.json", get(async || Json(document)))
        .route(
            "/v1/{*path}",
            any(async || Error::new(StatusCode::NOT_FOUND, "unknown path: see /v1/openapi.json")),
        )
        .method_not_allowed_fallback(async || {
            Error::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "this path does not support the method",
            )
        })
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(from_fn_with_state(layer(), every_request))
        .with_state(api)
}

/// The tenant API's OpenAPI description, as `/v1/openapi.json` serves it.
#[must_use]
pub fn document() -> serde_json::Value {
    #[derive(OpenApi)]
    #[openapi(
        info(
            title = "Gatehouse tenant API",
            description = "Orders and manages an account's clusters. Requests for an account are safe to repeat, except that a volume backup or restore that has finished runs again, and that an API token is created and shown only once. The bearer token is that of a session, or an API token. Only an administrator may use an operation whose security requirement has the scope `admin`, no member may use one with the scope `viewer`, and no API token may use one with the scope `login`.",
            license(name = "Apache-2.0")
        ),
        components(schemas(tenant_api::Problem, tenant_api::TrafficRange))
    )]
    struct Document;

    let mut document = Document::openapi();
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    document
        .components
        .get_or_insert_default()
        .add_security_scheme("session", bearer);
    document.security = Some(vec![SecurityRequirement::new("session", [""; 0])]);
    let all = OpenApiRouter::with_openapi(document)
        .merge(public())
        .merge(of_users())
        .merge(logout())
        .merge(of_accounts());
    serde_json::to_value(all.into_openapi()).expect("the document is JSON")
}

fn public() -> OpenApiRouter<Arc<Api>> {
    OpenApiRouter::new()
        .routes(routes!(sessions::list_login_methods))
        .routes(routes!(sessions::log_in_with_password))
        .routes(routes!(sessions::start_oidc_login))
        .routes(routes!(sessions::log_in_with_code))
}

fn of_users() -> OpenApiRouter<Arc<Api>> {
    OpenApiRouter::new()
        .routes(routes!(sessions::get_session))
        .routes(routes!(sessions::list_sessions))
        .routes(routes!(sessions::end_session))
        .routes(routes!(clusters::list_plans))
}

fn logout() -> OpenApiRouter<Arc<Api>> {
    OpenApiRouter::new().routes(routes!(sessions::log_out))
}

fn of_accounts() -> OpenApiRouter<Arc<Api>> {
    OpenApiRouter::new()
        .routes(routes!(clusters::list_clusters))
        .routes(routes!(
            clusters::get_cluster,
            clusters::create_cluster,
            clusters::update_cluster,
            clusters::delete_cluster
        ))
        .routes(routes!(clusters::undelete_cluster))
        .routes(routes!(clusters::add_domain, clusters::remove_domain))
        .routes(routes!(clusters::list_volumes))
        .routes(routes!(clusters::get_traffic))
        .routes(routes!(clusters::cancel_update))
        .routes(routes!(access_log::get_access_log))
        .routes(routes!(api_tokens::list_api_tokens))
        .routes(routes!(
            api_tokens::create_api_token,
            api_tokens::revoke_api_token
        ))
        .routes(routes!(user_tokens::issue_token))
        .routes(routes!(credentials::list_credentials))
        .routes(routes!(
            credentials::get_credential,
            credentials::create_credential,
            credentials::revoke_credential
        ))
}

async fn every_request(State(api): State<Arc<Api>>, mut request: Request, next: Next) -> Response {
    let entry = Entry::of(&request);
    request.extensions_mut().insert(entry);
    let response = tokio::time::timeout(REQUEST_TIMEOUT, next.run(request)).await;
    let response = response.unwrap_or_else(|_| {
        Error::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "the request timed out: repeat it",
        )
        .into_response()
    });
    api.broker.responses.increment(response.status().as_u16());
    response
}

fn bearer_token(headers: &HeaderMap) -> Result<&str, LoginError> {
    let header = headers.get(AUTHORIZATION);
    match header.and_then(|it| it.to_str().ok()?.split_once(' ')) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => Ok(token),
        _ => Err(LoginError::NoSession),
    }
}

async fn authenticated(
    State((api, check)): State<(Arc<Api>, GroupCheck)>,
    mut request: Request,
    next: Next,
) -> Result<Response, Error> {
    let token = bearer_token(request.headers())?.to_owned();
    let user = match token.strip_prefix(tenant_api::API_TOKEN_PREFIX) {
        Some(text) => api.logins.verify_api_token(&api.broker, text).await,
        None => api.logins.resume(&api.broker, &token, check).await,
    };
    if matches!(user, Err(LoginError::NoApiToken)) {
        Entry::of(&request).rejected(None, &api.accounting.audit_log);
    }
    let user = user?;
    if let Some(place) = request.extensions().get::<Arc<Place>>() {
        place.is_known();
    }
    let (entry, who) = (Entry::of(&request), user.who());
    let user = Arc::new(user);
    let account = charged_account(&user, request.uri().path()).unwrap_or_default();
    let demand = Demand {
        account,
        user: (user.kind != UserKind::Account).then_some(who.as_str()),
        is_marketplace: false,
        is_change: entry.is_audited(),
    };
    request.extensions_mut().insert(Arc::clone(&user));
    Ok(api
        .accounting
        .serve(demand, &entry, &who, next.run(request))
        .await)
}

/// Keeps an old store from taking orders, and a broker with old secrets from returning a kubeconfig.
async fn audited(
    State(api): State<Arc<Api>>,
    request: Request,
    next: Next,
) -> Result<Response, Error> {
    let (is_change, store) = (!request.method().is_safe(), &api.broker.store);
    if is_change || is_credential(request.uri().path()) {
        api.auditor.confirm(store).await.map_err(unavailable)?;
    }
    let response = next.run(request).await;
    let is_unchanged = response.extensions().get::<StoreUnchanged>().is_some();
    if is_change && response.status().is_success() && !is_unchanged {
        api.auditor.record_change(store).await;
    }
    Ok(response)
}
