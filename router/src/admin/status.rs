//! The status page: its static files, and the JSON that its script polls.
//!
//! The JSON is private to the page and may change with any version. Tables are searched, sorted and paged here, so a
//! response has the same size for ten routes and for a million.

mod certificates;
mod overview;
mod problems;
mod routes;
mod table;
mod tenants;

use std::collections::HashSet;
use std::sync::Arc;

use axum::extract::Query;
use daemon::page::{JSON, Request, Response, TEXT, answer};
use daemon::status_page::{Asset, asset, with_security_headers};
use http::StatusCode;
use serde::Serialize;
use serde_json::Value;

use super::Admin;
use crate::route::snapshot::Snapshot;
use crate::upstream::Upstream;
use table::Selection;

const ASSETS: &[Asset] = &[
    ("/", include_str!("assets/index.html")),
    ("/status/style.css", include_str!("assets/style.css")),
    ("/status/main.js", include_str!("assets/main.js")),
    ("/status/overview.js", include_str!("assets/overview.js")),
    ("/status/tables.js", include_str!("assets/tables.js")),
    ("/status/format.js", include_str!("assets/format.js")),
];

/// What one response is made from.
struct View<'a> {
    admin: &'a Admin,
    snapshot: Arc<Snapshot>,
    ejected: HashSet<u64>,
}

/// The state of an endpoint, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Health {
    /// It fails its health check.
    Unhealthy,
    /// Requests to it failed on at least one worker.
    Ejected,
    /// It passes its health check.
    Healthy,
    /// It has no health check, and is not ejected.
    Unchecked,
}

/// Endpoints by [`Health`].
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct EndpointCounts {
    healthy: usize,
    unchecked: usize,
    failing: usize,
}

/// The response, if the path belongs to the status page.
pub(super) fn respond(admin: &Admin, request: &Request) -> Option<Response> {
    let path = request.uri().path();
    asset(ASSETS, path)
        .or_else(|| data(admin, path.strip_prefix("/status/")?, request))
        .map(with_security_headers)
}

fn data(admin: &Admin, name: &str, request: &Request) -> Option<Response> {
    let make: fn(&View<'_>, &Selection) -> Value = match name {
        "overview" => |view, _| overview::overview(view),
        "routes" => routes::table,
        "tenants" => tenants::table,
        "certificates" => certificates::table,
        "problems" => problems::table,
        _ => return None,
    };
    let selection = Query::try_from_uri(request.uri()).map_err(|error| error.body_text());
    Some(match selection.and_then(|Query(it)| Selection::new(it)) {
        Err(error) => answer(StatusCode::BAD_REQUEST, TEXT, error + "\n"),
        Ok(selection) => {
            let view = View {
                admin,
                snapshot: admin.control.published().load_full(),
                ejected: admin.metrics.ejected_endpoints(),
            };
            answer(StatusCode::OK, JSON, make(&view, &selection).to_string())
        }
    })
}

impl View<'_> {
    /// The state of each endpoint of an upstream, in its order.
    fn health(&self, upstream: &Upstream) -> impl Iterator<Item = Health> {
        let endpoints = upstream.endpoints.iter().enumerate();
        endpoints.map(move |(index, endpoint)| {
            if upstream.is_unhealthy(index) {
                Health::Unhealthy
            } else if self.ejected.contains(&endpoint.id) {
                Health::Ejected
            } else if upstream.unhealthy.get().is_some() {
                Health::Healthy
            } else {
                Health::Unchecked
            }
        })
    }
}

impl Health {
    fn is_failing(self) -> bool {
        self < Self::Healthy
    }
}

impl EndpointCounts {
    fn add(&mut self, health: Health) {
        *match health {
            Health::Healthy => &mut self.healthy,
            Health::Unchecked => &mut self.unchecked,
            Health::Unhealthy | Health::Ejected => &mut self.failing,
        } += 1;
    }
}
