//! The web console's files. It is a client of the [tenant API](super::tenant), and has no routes of its own besides these.

use axum::Router;
use axum::body::Body;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use daemon::status_page::{Asset, asset};

/// Where the OIDC provider sends a browser after a login.
pub(super) const CALLBACK: &str = "/callback";

const ASSETS: &[Asset] = &[
    ("index", include_str!("console/index.html")),
    ("style.css", include_str!("console/style.css")),
    ("main.js", include_str!("console/main.js")),
    ("api.js", include_str!("console/api.js")),
    ("dom.js", include_str!("console/dom.js")),
    ("login.js", include_str!("console/login.js")),
    ("clusters.js", include_str!("console/clusters.js")),
    ("order.js", include_str!("console/order.js")),
    ("fields.js", include_str!("console/fields.js")),
    ("controls.js", include_str!("console/controls.js")),
    ("access.js", include_str!("console/access.js")),
    ("applications.js", include_str!("console/applications.js")),
    ("cluster.js", include_str!("console/cluster.js")),
    ("sections.js", include_str!("console/sections.js")),
    ("actions.js", include_str!("console/actions.js")),
    ("charts.js", include_str!("console/charts.js")),
];

pub(super) fn routes() -> Router {
    Router::new()
        .route("/", get(async || file("index")))
        .route(CALLBACK, get(async || file("index")))
        .route(
            "/console/{file}",
            get(async |Path(name): Path<String>| file(&name)),
        )
}

/// One of the console's files, or one that it shares with the status pages.
fn file(name: &str) -> Response {
    match asset(ASSETS, name).or_else(|| asset(&[], &format!("/status/{name}"))) {
        Some(response) => response.map(Body::from),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}
