//! The table of tenants: the busiest first, or of the failing ones those with the most errors.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use serde_json::{Value, json};

use super::table::Selection;
use super::{EndpointCounts, View, routes};
use crate::limits::traffic::{TrafficCounts, TrafficReading};
use crate::limits::{Limit, Tenant};

/// The routes of one tenant, counted.
pub(super) struct Summary<'a> {
    tenant: &'a Tenant,
    traffic: TrafficReading,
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
            traffic: upstream.owner.traffic.read().unwrap_or_default(),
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
            && (!selection.failing || it.state() != "ok")
    });
    let count = if selection.failing {
        TrafficCounts::server_errors
    } else {
        TrafficCounts::requests
    };
    selection.page(
        rows,
        |it| (Reverse(count(&it.traffic.recent)), it.tenant.name()),
        row,
    )
}

/// The tenant with the highest recent count, unless that is zero.
pub(super) fn leader<'a>(
    tenants: &[Summary<'a>],
    count: fn(&TrafficCounts) -> u64,
) -> Option<&'a str> {
    let (most, name) = tenants
        .iter()
        .map(|it| (count(&it.traffic.recent), it.tenant.name()))
        .max()?;
    (most > 0).then_some(name)
}

impl Summary<'_> {
    fn state(&self) -> &'static str {
        let (errors, requests) = (
            self.traffic.recent.server_errors(),
            self.traffic.recent.requests(),
        );
        if 2 * errors > requests {
            "failing"
        } else if 100 * errors > requests || self.failing_routes > 0 {
            "degraded"
        } else {
            "ok"
        }
    }
}

fn row(summary: &Summary<'_>) -> Value {
    let tenant = summary.tenant;
    json!({
        "name": tenant.name(),
        "state": summary.state(),
        "requests": summary.traffic.rate(TrafficCounts::requests),
        "server_errors": summary.traffic.rate(TrafficCounts::server_errors),
        "bytes": summary.traffic.rate(TrafficCounts::bytes),
        "latency": summary.traffic.recent.mean_latency(),
        "routes": summary.routes,
        "failing_routes": summary.failing_routes,
        "endpoints": summary.endpoints,
        "connections": tenant.sockets(),
        "limited": Limit::ALL.iter().map(|it| tenant.rejected(*it)).sum::<u64>(),
    })
}
