//! `/v1/zones`: which names and addresses are leased to whom.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use config::route::HostMatch;
use http::{HeaderMap, StatusCode};
use registry_client::types::{Zone, ZonePut, ZoneSpec, ZoneTaken, Zones};
use serde::Serialize;
use serde_json::value::RawValue;

use super::Api;
use super::conditions::{expectation, is_known, tag};
use super::extract::{Json, NoQuery, Path, Query};
use super::pages::Page;
use super::queries::{EvictQuery, ListQuery};
use super::responses::{Always, ForConditions, ForNames};
use super::valid;
use crate::auth::Caller;
use crate::auth::audit::{Change, Consequences};
use crate::change::{self, Evicted, ZoneChange, ZoneChanged, zone_etag};
use crate::problem::Problem;
use crate::record;
use crate::store::Revision;

/// A page as it is answered; [`Zones`] to whoever reads it.
#[derive(Serialize)]
pub(super) struct ZonesPage {
    zones: Vec<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    revision: i64,
}

/// Lists zones
///
/// The order is stable across pages and groups the zones of a tenant.
#[utoipa::path(get, path = "/v1/zones", tag = "zones", params(ListQuery),
    responses((status = 200, body = Zones), Always))]
pub(super) async fn list(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<ListQuery>,
) -> Result<Json<ZonesPage>, Problem> {
    let tenant = valid::limited_to(&caller, query.tenant.as_deref())?;
    let limit = valid::page(query.limit)?;
    let after = query.after.as_deref().map(place).transpose()?;
    let after = after.as_ref().map(|(owner, pattern)| (*owner, pattern));
    let view = api.registry.view();
    let mut page = Page::new(limit);
    let (mut last, mut next) = (None, None);
    for (owner, pattern, zone) in view.zones_after(tenant, after) {
        if page.is_full() {
            next = last;
            break;
        }
        page.push(&shown(owner, pattern, &zone.record, zone.modified));
        last = Some(format!("{owner}/{pattern}"));
    }
    Ok(Json(ZonesPage {
        zones: page.into_entries(),
        next,
        revision: view.revision().0,
    }))
}

/// Shows a zone
#[utoipa::path(get, path = "/v1/zones/{tenant}/{pattern}", tag = "zones",
    params(("tenant" = String, Path, example = "acme"),
        ("pattern" = String, Path, example = "*.acme.example.org"),
        ("If-None-Match" = Option<String>, Header, description = "A cached `ETag`; the response is 304 if the zone is unchanged")),
    responses((status = 200, body = Zone, headers(("ETag" = String))),
        (status = 304, description = "Not modified", headers(("ETag" = String))),
        ForNames, Always))]
pub(super) async fn get(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Path((tenant, pattern)): Path<(String, String)>,
    _: NoQuery,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let tenant = valid::acting_for(&caller, &tenant)?;
    let pattern = valid::host(&pattern)?;
    let view = api.registry.view();
    let Some(zone) = view.zone(tenant, &pattern) else {
        let detail = format!("tenant {tenant} has no zone {pattern}");
        return Err(Problem::not_found(detail));
    };
    let response = if is_known(&headers, &zone_etag(zone.modified)) {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        Json(shown(tenant, &pattern, &zone.record, zone.modified)).into_response()
    };
    Ok(tagged(response, zone.modified))
}

/// Creates or replaces a zone, which leases host names to a tenant
///
/// The tenant's routes that none of its zones allows after the change are deleted immediately. If
/// there are any, `evict` is required.
#[utoipa::path(put, path = "/v1/zones/{tenant}/{pattern}", tag = "zones",
    params(("tenant" = String, Path, example = "acme"),
        ("pattern" = String, Path, description = "Host name or wildcard; the `*` matches any number of labels", example = "*.shop.acme.example.org"),
        EvictQuery,
        ("If-Match" = Option<String>, Header, description = "Apply only if the zone has this `ETag`, or with `*`, if it exists"),
        ("If-None-Match" = Option<String>, Header, description = "`*`: apply only if the zone does not exist")),
    request_body = ZoneSpec,
    responses((status = 200, description = "Replaced", body = ZonePut, headers(("ETag" = String))),
        (status = 201, description = "Created", body = ZonePut, headers(("ETag" = String))),
        ForNames, ForConditions, Always))]
pub(super) async fn put(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Path((tenant, pattern)): Path<(String, String)>,
    Query(query): Query<EvictQuery>,
    headers: HeaderMap,
    Json(spec): Json<ZoneSpec>,
) -> Result<Response, Problem> {
    valid::operator(&caller)?;
    let tenant = valid::label("tenant", &tenant)?;
    let pattern = valid::host(&pattern)?;
    let zone = valid::zone(&spec)?;
    if zone.shared && pattern.port().is_some() {
        return Err(Problem::invalid("shared: a TCP port cannot be shared"));
    }
    let change = ZoneChange {
        tenant,
        pattern: &pattern,
        expect: &expectation(&headers)?,
        evict: query.evict == Some(true),
    };
    let done = change::put_zone(&api.registry, change, &zone, &api.tcp).await?;
    let status = if done.created {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let put = ZonePut {
        zone: shown(tenant, &pattern, &zone, done.revision),
        evicted: done.evicted.len(),
    };
    let response = (
        status,
        recorded(
            tenant,
            "lease-zone",
            "evicted-by-lease-zone",
            &pattern,
            &done,
        ),
        Json(put),
    );
    Ok(tagged(response.into_response(), done.revision))
}

/// Deletes a zone
///
/// The tenant's routes that none of its other zones allows are deleted immediately. If there are
/// any, `evict` is required. If the zone is already deleted, the request completes an interrupted
/// eviction.
#[utoipa::path(delete, path = "/v1/zones/{tenant}/{pattern}", tag = "zones",
    params(("tenant" = String, Path, example = "acme"),
        ("pattern" = String, Path, example = "*.shop.acme.example.org"),
        EvictQuery,
        ("If-Match" = Option<String>, Header, description = "Delete only if the zone has this `ETag`")),
    responses((status = 200, description = "Deleted", body = ZoneTaken), ForNames, ForConditions, Always))]
pub(super) async fn delete(
    State(api): State<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Path((tenant, pattern)): Path<(String, String)>,
    Query(query): Query<EvictQuery>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    valid::operator(&caller)?;
    let tenant = valid::label("tenant", &tenant)?;
    let pattern = valid::host(&pattern)?;
    let change = ZoneChange {
        tenant,
        pattern: &pattern,
        expect: &expectation(&headers)?,
        evict: query.evict == Some(true),
    };
    let done = change::delete_zone(&api.registry, change).await?;
    let taken = ZoneTaken {
        tenant: tenant.to_owned(),
        pattern: pattern.to_string(),
        evicted: done.evicted.len(),
    };
    let (action, consequence) = ("take-zone-back", "evicted-by-take-zone-back");
    let recorded = recorded(tenant, action, consequence, &pattern, &done);
    Ok((recorded, Json(taken)).into_response())
}

/// What a page gave as `next`.
fn place(text: &str) -> Result<(&str, HostMatch), Problem> {
    let parts = text.split_once('/');
    let parts = parts.and_then(|(owner, pattern)| Some((owner, HostMatch::parse(pattern).ok()?)));
    parts.ok_or_else(|| Problem::malformed("query: after: is not the `next` value of a page"))
}

fn shown(tenant: &str, pattern: &HostMatch, zone: &record::Zone, modified: Revision) -> Zone {
    Zone {
        tenant: tenant.to_owned(),
        pattern: pattern.to_string(),
        addresses: zone.addresses.iter().map(ToString::to_string).collect(),
        shared: zone.shared,
        options: zone.options.clone(),
        revision: modified.0,
    }
}

fn tagged(mut response: Response, modified: Revision) -> Response {
    tag(&mut response, &zone_etag(modified));
    response
}

/// What the audit log tells of a zone, and of each route that went with it.
fn recorded(
    tenant: &str,
    action: &'static str,
    consequence: &'static str,
    pattern: &HostMatch,
    done: &ZoneChanged,
) -> (Extension<Change>, Extension<Consequences>) {
    let tenant: Arc<str> = tenant.into();
    let change = |action, object| Change {
        tenant: Some(Arc::clone(&tenant)),
        action: Some(action),
        object: Some(object),
        revision: Some(done.revision),
        ..Change::default()
    };
    let evicted = done.evicted.iter();
    let consequences = evicted.map(|it: &Evicted| Change {
        hosts: vec![it.host.to_string()],
        ..change(consequence, it.source.to_string())
    });
    (
        Extension(change(action, pattern.to_string())),
        Extension(Consequences(consequences.collect())),
    )
}
