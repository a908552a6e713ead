//! The registry's HTTP API: what may be asked under `/v1`, and what is answered.
//!
//! A handler reads ([`valid`]), asks the view or makes a change
//! ([`change`](crate::change)), and answers; who calls was found out before it
//! ([`auth`](crate::auth)). The OpenAPI document is made of the handlers themselves.

mod client_ca;
mod conditions;
mod document;
mod endpoints;
pub mod extract;
mod health;
mod hosts;
mod instances;
mod limits;
mod owners;
mod pages;
mod ports;
mod queries;
mod responses;
mod routes;
pub mod stale;
mod tenant_page;
mod tokens;
mod traffic;
mod valid;
mod watch;
mod zones;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::middleware::{from_fn_with_state, map_response_with_state};
use axum::response::Response;
use axum::routing::get;
use config::router::TcpPorts;
use utoipa::OpenApi;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub use self::endpoints::Endpoints;
use super::auth::audit::Change;
use super::change::{FileNames, Queue, Quota};
use super::shared::RouteRegistry;

/// How long an answer waits for the view to have the change it tells of.
const PATIENCE: Duration = Duration::from_secs(1);

/// What handlers work with.
pub struct Api {
    /// The registry.
    pub registry: Arc<RouteRegistry>,
    /// Names that stand in files.
    pub files: Arc<dyn FileNames>,
    /// This router's access to endpoints.
    pub endpoints: Arc<dyn Endpoints>,
    /// What one tenant may have.
    pub quota: Quota,
    /// This router's TCP ports.
    pub tcp: TcpPorts,
    /// The port of its PostgreSQL listener.
    pub postgres: Option<u16>,
    /// Announcements that wait.
    pub queue: Queue,
}

/// Every call, without whoever finds out who calls.
pub fn app(api: Arc<Api>) -> Router {
    // Anybody may ask for it: the answers share one piece of memory.
    let document = bytes::Bytes::from(document().to_string());
    let json = [(http::header::CONTENT_TYPE, "application/json")];
    let (router, _) = parts().split_for_parts();
    router
        .route(
            "/v1/openapi.json",
            get(move |_: extract::NoQuery| std::future::ready((json, document.clone()))),
        )
        .layer(from_fn_with_state(Arc::clone(&api), stale::mark))
        .layer(from_fn_with_state(Arc::clone(&api), tokens::renew))
        .layer(map_response_with_state(Arc::clone(&api), once_seen))
        .with_state(api)
}

/// Whoever has changed something finds it so when it asks this router next: the answer waits until
/// the view has it. Not for ever, and not where the store is out of reach: the change is made.
async fn once_seen(State(api): State<Arc<Api>>, response: Response) -> Response {
    let change = response.extensions().get::<Change>();
    if let Some(revision) = change.and_then(|change| change.revision)
        && api.registry.is_reachable()
    {
        let _ = api.registry.has_followed(revision, PATIENCE).await;
    }
    response
}

/// The OpenAPI document, as `/v1/openapi.json` answers it.
pub fn document() -> serde_json::Value {
    let document = parts().split_for_parts().1;
    let mut document = serde_json::to_value(document).expect("the document is JSON");
    document::refine(&mut document);
    document
}

fn parts() -> OpenApiRouter<Arc<Api>> {
    #[derive(OpenApi)]
    #[openapi(
        info(
            title = "Gatehouse route registry",
            description = "Manages dynamically announced routes and the host names leased to tenants.",
            license(name = "Apache-2.0")
        ),
        components(schemas(crate::problem::ProblemBody)),
        tags(
            (name = "instances", description = "Announcements from registrars"),
            (name = "routes", description = "Routes that the routers serve"),
            (name = "zones", description = "Host names and addresses that operators lease to tenants"),
            (name = "ports", description = "TCP ports that tenants lease"),
            (name = "limits", description = "Traffic limits that operators set for tenants"),
            (name = "owners", description = "Which tenants have one share of the routers together"),
            (name = "tokens", description = "Tenant credentials"),
            (name = "client-ca", description = "The CAs of the certificates that routers present to endpoints"),
            (name = "endpoints", description = "Endpoints as this router sees them"),
            (name = "about", description = "Registry health"),
        )
    )]
    struct Document;

    let mut document = Document::openapi();
    let bearer = HttpBuilder::new()
        .scheme(HttpAuthScheme::Bearer)
        .description(Some(
            "A tenant token (`gatehouse_...`) or an operator token (`gatehouse-operator_...`). A \
             client certificate can be used instead",
        ))
        .build();
    let components = document.components.get_or_insert_default();
    components.add_security_scheme("token", SecurityScheme::Http(bearer));
    document.security = Some(vec![SecurityRequirement::new(
        "token",
        Vec::<String>::new(),
    )]);
    OpenApiRouter::with_openapi(document)
        .routes(routes!(routes::list))
        .routes(routes!(routes::get, routes::put, routes::delete))
        .routes(routes!(hosts::coverage))
        .routes(routes!(watch::watch))
        .routes(routes!(instances::list))
        .routes(routes!(instances::put, instances::delete))
        .routes(routes!(zones::list))
        .routes(routes!(zones::get, zones::put, zones::delete))
        .routes(routes!(ports::list, ports::lease))
        .routes(routes!(limits::list))
        .routes(routes!(limits::put, limits::delete))
        .routes(routes!(owners::list))
        .routes(routes!(owners::put, owners::delete))
        .routes(routes!(traffic::traffic))
        .routes(routes!(traffic::access_log))
        .routes(routes!(tokens::list, tokens::create))
        .routes(routes!(tokens::revoke))
        .routes(routes!(client_ca::get))
        .routes(routes!(client_ca::rotate))
        .routes(routes!(endpoints::routes))
        .routes(routes!(endpoints::probe))
        .routes(routes!(health::health))
}
