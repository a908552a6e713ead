//! What an answer says while the store is out of reach: routers tell what they know, and for how
//! long nothing has been heard that may have changed it.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::{HeaderValue, Method};
use registry_client::STALE;

use super::Api;
use crate::auth::guard::OPEN_PATHS;

/// Marks what was read of a view that may be out of date.
pub(super) async fn mark(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    let reads = [Method::GET, Method::HEAD].contains(request.method());
    let of_view = reads && !OPEN_PATHS.contains(&request.uri().path());
    let stale = api.registry.stale_for().filter(|_| of_view);
    let mut response = next.run(request).await;
    if let Some(stale) = stale
        && !response.status().is_client_error()
        && !response.status().is_server_error()
    {
        let seconds = HeaderValue::from(stale.as_secs());
        response.headers_mut().insert(STALE, seconds);
    }
    response
}
