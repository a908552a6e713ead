//! The table of tenants, by name.

use std::collections::{HashMap, HashSet};

use serde_json::{Value, json};

use super::table::Selection;
use super::{EndpointCounts, View, routes};
use crate::limits::{Limit, Tenant};

/// The routes of one tenant, counted.
pub(super) struct Summary<'a> {
    tenant: &'a Tenant,
    routes: usize,
    failing_routes: usize,
    pub(super) endpoints: EndpointCounts,
}

/// Every tenant that has a route. An endpoint counts once for each upstream that lists it.
pub(super) fn summaries<'a>(view: &'a View<'_>) -> Vec<Summary<'a>> {
    let mut tenants = HashMap::<&str, Summary<'_>, foldhash::fast::RandomState>::default();
    let mut upstreams = HashSet::<u64, foldhash::fast::RandomState>::default();
    for route in view.snapshot.routes.iter() {
        let upstream = &route.upstream;
        let summary = tenants.entry(&upstream.tenant).or_insert_with(|| Summary {
            tenant: &upstream.owner,
            routes: 0,
            failing_routes: 0,
            endpoints: EndpointCounts::default(),
        });
        summary.routes += 1;
        summary.failing_routes += usize::from(routes::state(view, route) != "ok");
        if upstreams.insert(upstream.id) {
            view.health(upstream)
                .for_each(|it| summary.endpoints.add(it));
        }
    }
    tenants.into_values().collect()
}

pub(super) fn table(view: &View<'_>, selection: &Selection) -> Value {
    let mut rows = summaries(view);
    rows.retain(|it| {
        let name = it.tenant.name();
        selection.allows_tenant(Some(name))
            && selection.matches(&[name])
            && (!selection.failing || it.failing_routes > 0)
    });
    selection.page(rows, |it| it.tenant.name(), row)
}

fn row(summary: &Summary<'_>) -> Value {
    let tenant = summary.tenant;
    json!({
        "name": tenant.name(),
        "routes": summary.routes,
        "failing_routes": summary.failing_routes,
        "endpoints": summary.endpoints,
        "connections": tenant.sockets(),
        "limited": Limit::ALL.iter().map(|it| tenant.rejected(*it)).sum::<u64>(),
    })
}
