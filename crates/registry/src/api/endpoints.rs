//! `/v1/endpoints` and `/v1/probes`: how this router uses an endpoint, and whether it can reach it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use registry_client::access_log::{AccessLogQuery, RecentRequests};
use registry_client::mutual_tls::{EndpointRoute, EndpointRoutes, ProbeSpec, Probed};
use registry_client::traffic::TenantTraffic;

use super::conditions::Unconditional;
use super::extract::{Json, NoQuery, Path};
use super::responses::{Always, ForNames};
use super::{Api, valid};
use crate::auth::Caller;
use crate::auth::audit::Unchanged;
use crate::problem::Problem;

const MAX_ROUTES: usize = 1000;

/// What the API needs from the router's proxy.
pub trait Endpoints: Send + Sync {
    /// The active routes with an endpoint at this address. It may read the whole route table.
    fn routes_to(&self, address: IpAddr) -> Vec<EndpointRoute>;

    /// The counters of every tenant that has had traffic.
    fn traffic(&self) -> Vec<TenantTraffic>;

    /// A tenant's recent lines of the access log.
    fn recent_requests(&self, tenant: &str, query: &AccessLogQuery) -> RecentRequests;

    /// Requests `/healthz` from an endpoint, with a timeout.
    fn probe(&self, spec: ProbeSpec) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;
}

/// Lists the routes that lead to an address
///
/// For operators. Lists the routes that are active on this router, including those from route files.
#[utoipa::path(get, path = "/v1/endpoints/{address}", tag = "endpoints",
    params(("address" = String, Path, description = "IP address", example = "10.0.7.21")),
    responses((status = 200, body = EndpointRoutes), ForNames, Always))]
pub(super) async fn routes(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Path(address): Path<String>,
    _: NoQuery,
) -> Result<Json<EndpointRoutes>, Problem> {
    valid::operator(&caller)?;
    let address: IpAddr = address
        .parse()
        .map_err(|_| Problem::invalid("address: is not an IP address"))?;
    let routes = tokio::task::spawn_blocking(move || {
        let mut routes = api.endpoints.routes_to(address.to_canonical());
        routes
            .sort_by(|a, b| (a.client_certificate, &a.host).cmp(&(b.client_certificate, &b.host)));
        routes.truncate(MAX_ROUTES);
        routes
    });
    let routes = routes.await.map_err(|_| Problem::internal())?;
    let source = source_for(address.to_canonical());
    Ok(Json(EndpointRoutes { routes, source }))
}

/// The source address that the kernel chooses for a destination. Connecting a UDP socket sends nothing.
fn source_for(destination: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match destination {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket
        .connect((destination, config::ports::INGRESS_HTTPS))
        .ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Checks whether this router can reach an endpoint over TLS
///
/// For operators. The router requests `/healthz` over HTTP/1.1 and expects status 200 to 399 within 3 seconds. The endpoint needs
/// no route.
#[utoipa::path(post, path = "/v1/probes", tag = "endpoints", request_body = ProbeSpec,
    responses((status = 200, body = Probed), ForNames, Always))]
pub(super) async fn probe(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    _: Unconditional,
    _: NoQuery,
    Json(spec): Json<ProbeSpec>,
) -> Result<(Extension<Unchanged>, Json<Probed>), Problem> {
    valid::operator(&caller)?;
    let tenant = valid::label("tenant", &spec.tenant)?.to_owned();
    let endpoint = valid::endpoint("endpoint", spec.endpoint)?;
    let tls = valid::tls("tls", spec.tls)?;
    let is_leased = api
        .registry
        .view()
        .zones_of(&tenant)
        .flat_map(|(_, it)| &it.record.addresses)
        .any(|it| it.contains(endpoint.ip()));
    if !is_leased {
        return Err(Problem::invalid(format!(
            "endpoint: {endpoint} is in no zone of tenant {tenant}"
        )));
    }
    let error = api
        .endpoints
        .probe(ProbeSpec {
            tenant,
            endpoint,
            tls,
        })
        .await
        .err();
    Ok((Extension(Unchanged), Json(Probed { error })))
}
