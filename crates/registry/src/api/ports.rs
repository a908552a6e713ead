//! `/v1/ports`: TCP ports that tenants lease themselves.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use config::route::HostMatch;
use registry_client::ports::{PortLease, Ports};

use super::conditions::Unconditional;
use super::extract::{Json, NoQuery, Path};
use super::responses::{Always, ForNames};
use super::{Api, valid};
use crate::auth::Caller;
use crate::auth::audit::Change;
use crate::change::{self, Lease};
use crate::problem::{Problem, reason};

/// Lists a tenant's TCP ports
#[utoipa::path(get, path = "/v1/ports/{tenant}", tag = "ports",
    params(("tenant" = String, Path, example = "acme")),
    responses((status = 200, body = Ports), ForNames, Always))]
pub(super) async fn list(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Path(tenant): Path<String>,
    _: NoQuery,
) -> Result<Json<Ports>, Problem> {
    let tenant = valid::acting_for(&caller, &tenant)?;
    let view = api.registry.view();
    let mut ports = Vec::from_iter(view.zones_of(tenant).filter_map(|it| it.0.port()));
    ports.retain(|it| api.tcp.contains(*it));
    ports.sort_unstable();
    Ok(shown(&api, ports))
}

/// Leases a TCP port from the pool
///
/// It becomes the zone `tcp:PORT`, and stays the tenant's until an operator deletes that. A credential with a scope cannot lease.
#[utoipa::path(post, path = "/v1/ports/{tenant}", tag = "ports",
    params(("tenant" = String, Path, example = "acme")),
    request_body = PortLease,
    responses((status = 200, body = Ports), ForNames, Always))]
pub(super) async fn lease(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Path(tenant): Path<String>,
    _: Unconditional,
    _: NoQuery,
    Json(request): Json<PortLease>,
) -> Result<(Extension<Change>, Json<Ports>), Problem> {
    let tenant = valid::acting_for(&caller, &tenant)?;
    if caller.scope.is_some() {
        let detail = "a credential with a scope cannot lease ports";
        return Err(Problem::forbidden(reason::OUTSIDE_SCOPE, detail));
    }
    if request.port == Some(0) {
        return Err(Problem::invalid(
            "port: must be 1 to 65535; leave it out for any free port".to_owned(),
        ));
    }
    let lease = Lease {
        tenant,
        like: &valid::host(&request.like)?,
        port: request.port,
        up_to: request.up_to,
    };
    let (revision, (ports, new)) =
        change::lease_port(&api.registry, &*api.files, &api.tcp, lease).await?;
    let change = Change {
        tenant: Some(tenant.into()),
        action: Some("lease-port"),
        object: new.map(|it| HostMatch::of_port(it).to_string()),
        revision: new.map(|_| revision),
        ..Change::default()
    };
    Ok((Extension(change), shown(&api, ports)))
}

fn shown(api: &Api, ports: Vec<u16>) -> Json<Ports> {
    Json(Ports {
        ports,
        quota: api.tcp.pool.map_or(0, |_| api.tcp.ports_per_tenant),
        postgres: api.postgres,
    })
}
