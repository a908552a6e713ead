//! `/v1/hosts`: what there is for a name beside its route.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use registry_client::types::HostCoverage;

use super::Api;
use super::extract::{Json, NoQuery, Path};
use super::responses::{Always, ForNames};
use super::valid;
use crate::auth::Caller;
use crate::change::refuse_outside;
use crate::problem::Problem;

/// Checks whether a certificate covers a host
///
/// Checks this router's certificates for the host or, for a wildcard, for at least one name that it
/// matches. Without a certificate, clients get a TLS error regardless of the route. A tenant can
/// query hosts in its own zones.
#[utoipa::path(get, path = "/v1/hosts/{host}", tag = "routes",
    params(("host" = String, Path, description = "Host name or wildcard", example = "www.acme.example.org")),
    responses((status = 200, body = HostCoverage), ForNames, Always))]
pub(super) async fn coverage(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Path(host): Path<String>,
    _: NoQuery,
) -> Result<Json<HostCoverage>, Problem> {
    let host = valid::host(&host)?;
    if let Some(tenant) = caller.tenant() {
        refuse_outside(&api.registry.view(), tenant, &host)?;
    }
    Ok(Json(HostCoverage {
        has_certificate: api.files.has_certificate(&host),
        // It may quote the DNS hook.
        error: caller
            .tenant()
            .is_none()
            .then(|| api.files.certificate_error(&host.to_string()))
            .flatten(),
        host: host.to_string(),
    }))
}
