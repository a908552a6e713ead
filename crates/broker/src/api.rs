//! What the broker serves over HTTPS: the Open Service Broker API, version 2.17, under `/v2`; the [`tenant`] API under `/v1`;
//! and the [`console`].

pub(crate) mod accounts;
mod admission;
mod audit_log;
mod audited;
mod bindings;
mod catalog;
mod console;
mod instances;
pub(crate) mod listener;
pub(crate) mod login;
mod request;
mod response;
pub(crate) mod tenant;

use std::sync::Arc;
use std::time::Duration;

use ::listener::Place;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::header::{AUTHORIZATION, CACHE_CONTROL, CONNECTION, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, put};
use axum::{Json, Router};
use daemon::status_page::with_security_headers;

use self::accounts::Accounts;
use self::admission::Accounting;
use self::audit_log::{AuditLog, Entry};
use self::login::Logins;
use self::response::error;
use crate::decisions::api_shares::Demand;
use crate::model::rejection::MAX_BODY_BYTES;
use crate::shared::Broker;
use crate::state::auditor::Auditor;

/// Platforms give up after 60 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const VERSION: &str = "x-broker-api-version";
const REQUEST_IDENTITY: &str = "x-broker-api-request-identity";

pub(crate) fn routes(
    broker: &Arc<Broker>,
    auditor: &Arc<Auditor>,
    logins: Arc<Logins>,
) -> std::io::Result<Router> {
    let accounts = Arc::clone(&logins.accounts);
    let accounting = Arc::new(Accounting::new(AuditLog::start(broker)?));
    Ok(
        tenant::routes(broker, auditor, logins, Arc::clone(&accounting))
            .merge(console::routes())
            .layer(from_fn(for_browsers))
            .fallback_service(service_broker(broker, auditor, accounts, accounting)),
    )
}

/// Tenants' applications share the broker's parent domain, so browsers treat them as the same site unless told otherwise.
async fn for_browsers(request: Request, next: Next) -> Response {
    let place = request.extensions().get::<Arc<Place>>().cloned();
    let mut response = with_security_headers(next.run(request).await);
    let headers = response.headers_mut();
    for (name, value) in [
        ("cache-control", "no-store"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("origin-agent-cluster", "?1"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    // The listener would close the connection soon, perhaps while a router reuses it.
    if place.is_some_and(|it| it.is_strangers()) {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

fn service_broker(
    broker: &Arc<Broker>,
    auditor: &Arc<Auditor>,
    accounts: Arc<Accounts>,
    accounting: Arc<Accounting>,
) -> Router {
    let instance = "/v2/service_instances/{instance}";
    let binding = format!("{instance}/service_bindings/{{binding}}");
    let catalog = async |State(broker): State<Arc<Broker>>| {
        Json(catalog::catalog(&broker.plans, broker.latest_features()))
    };
    Router::new()
        .route(
            instance,
            put(instances::provision)
                .get(instances::fetch)
                .patch(instances::update)
                .delete(instances::deprovision),
        )
        .route(
            &format!("{instance}/last_operation"),
            get(instances::last_operation),
        )
        .route(
            &format!("{instance}/restore_points"),
            get(instances::restore_points),
        )
        .route(
            &binding,
            put(bindings::bind)
                .get(bindings::fetch)
                .delete(bindings::unbind),
        )
        .route(
            &format!("{binding}/last_operation"),
            get(bindings::last_operation),
        )
        .route_layer(from_fn_with_state(
            (Arc::clone(broker), Arc::clone(auditor)),
            audited::audited,
        ))
        .route("/v2/catalog", get(catalog))
        .fallback(async || error(StatusCode::NOT_FOUND, "unknown path: the API is under /v2/"))
        .method_not_allowed_fallback(async || {
            error(
                StatusCode::METHOD_NOT_ALLOWED,
                "this path does not support the method",
            )
        })
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(from_fn_with_state(
            (Arc::clone(broker), accounts, accounting),
            every_request,
        ))
        .with_state(Arc::clone(broker))
}

async fn every_request(
    State((broker, accounts, accounting)): State<(Arc<Broker>, Arc<Accounts>, Arc<Accounting>)>,
    request: Request,
    next: Next,
) -> Response {
    let identity = request.headers().get(REQUEST_IDENTITY).cloned();
    let mut response = admit(&accounts, &accounting, request, next).await;
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(identity) = identity {
        headers.insert(REQUEST_IDENTITY, identity);
    }
    broker.responses.increment(response.status().as_u16());
    response
}

async fn admit(
    accounts: &Arc<Accounts>,
    accounting: &Accounting,
    mut request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    let header = |name| headers.get(name).and_then(|it| it.to_str().ok());
    let entry = Entry::of(&request);
    let login = header(AUTHORIZATION.as_str()).map(|it| accounts.authenticate(it));
    if let Some(Err(account)) = login {
        entry.rejected(account, &accounting.audit_log);
    }
    let Some(Ok(account)) = login else {
        let headers = [
            (WWW_AUTHENTICATE, "Basic realm=\"gatehouse\""),
            (CONNECTION, "close"),
        ];
        return (
            headers,
            error(
                StatusCode::UNAUTHORIZED,
                "the user name or password is missing or wrong",
            ),
        )
            .into_response();
    };
    if let Some(place) = request.extensions().get::<Arc<Place>>() {
        place.is_known();
    }
    // Minor versions only add to the API.
    match header(VERSION).map(|it| it.strip_prefix("2.").map(str::parse::<u16>)) {
        Some(Some(Ok(_))) => {}
        Some(_) => {
            return error(
                StatusCode::PRECONDITION_FAILED,
                "unsupported X-Broker-API-Version: send 2.17",
            );
        }
        None => {
            return error(
                StatusCode::BAD_REQUEST,
                "the header X-Broker-API-Version is missing: send 2.17",
            );
        }
    }
    let demand = Demand {
        account: &account.name,
        user: None,
        is_marketplace: accounts.is_marketplace(&account),
        is_change: entry.is_audited(),
    };
    request.extensions_mut().insert(Arc::clone(&account));
    request.extensions_mut().insert(Arc::clone(accounts));
    let who = format!("account {}", account.name);
    let served = accounting.serve(demand, &entry, &who, next.run(request));
    let response = tokio::time::timeout(REQUEST_TIMEOUT, served).await;
    response.unwrap_or_else(|_| {
        error(
            StatusCode::SERVICE_UNAVAILABLE,
            "the request timed out: repeat it",
        )
    })
}
