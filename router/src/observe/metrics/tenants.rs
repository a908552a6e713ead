//! Metrics by tenant.

use std::cmp::Reverse;

use daemon::prometheus::{Kind, Page};
use daemon::write_metrics;

use super::STATUS_CLASSES;
use crate::limits::traffic::{LATENCY_BOUNDS, TrafficCounts, TrafficReading};
use crate::limits::{Limit, Tenant, Tenants};

/// Tenants whose traffic is listed, for each of the [`RANKINGS`].
const TOP: usize = 50;
const RANKINGS: [fn(&TrafficCounts) -> u64; 4] = [
    TrafficCounts::server_errors,
    |it| it.dropped.iter().sum(),
    TrafficCounts::bytes,
    TrafficCounts::requests,
];

pub(super) fn render(page: &mut Page, tenants: Option<&Tenants>) {
    let tenants = tenants.map(Tenants::all).unwrap_or_default();
    let by_limit = |count: fn(&Tenant, Limit) -> u64| {
        let all = tenants.iter().flat_map(move |tenant| {
            Limit::ALL.map(|limit| (tenant.name(), limit.reason(), count(tenant, limit)))
        });
        all.filter(|(_, _, count)| *count > 0)
    };
    write_metrics! { page,
        /// Requests rejected with 429 or 503 because of a limit, by tenant and limit.
        router_tenant_limited_total{tenant: tenant, limit: limit} = count, for (tenant, limit, count) in by_limit(Tenant::rejected);
        /// Requests delayed or throttled because of a limit, by tenant and limit.
        router_tenant_slowed_total{tenant: tenant, limit: limit} = count, for (tenant, limit, count) in by_limit(Tenant::slowed);
        /// Open upstream connections, active or pooled, by tenant.
        router_tenant_upstream_connections_open{tenant: tenant.name()} = tenant.sockets(),
            for tenant in tenants.iter().filter(|tenant| tenant.sockets() > 0);
    }
    let mut readings = Vec::from_iter(
        tenants
            .iter()
            .filter_map(|it| Some((it.name(), it.traffic.read()?))),
    );
    keep_top(&mut readings);
    render_traffic(page, &readings);
}

/// Keeps the leaders of each ranking by recent traffic. Totals break ties, so that the choice is stable.
fn keep_top(readings: &mut Vec<(&str, TrafficReading)>) {
    for (index, count) in RANKINGS.iter().enumerate() {
        if let Some(rest) = readings.get_mut(index * TOP..).filter(|it| it.len() > TOP) {
            rest.select_nth_unstable_by_key(TOP, |(name, it)| {
                (Reverse((count(&it.recent), it.total.requests())), *name)
            });
        }
    }
    readings.truncate(RANKINGS.len() * TOP);
    readings.sort_unstable_by_key(|(name, _)| *name);
}

/// Zeros are included, because Prometheus sees no increase in a series' first sample.
fn render_traffic(page: &mut Page, readings: &[(&str, TrafficReading)]) {
    let each = |labels: &'static [&str]| {
        readings.iter().flat_map(move |(tenant, reading)| {
            (0..labels.len()).map(move |index| (tenant, &reading.total, index, labels[index]))
        })
    };
    write_metrics! { page,
        /// Completed requests of the top tenants, by status class.
        router_tenant_requests_total{tenant: tenant, status: status} = total.statuses[index],
            for (tenant, total, index, status) in each(&STATUS_CLASSES);
        /// Payload bytes of the top tenants, received from or sent to clients.
        router_tenant_bytes_total{tenant: tenant, direction: direction} = [total.received, total.sent][index],
            for (tenant, total, index, direction) in each(&["received", "sent"]);
        /// Connections, transfers and access log records that the top tenants lost because a shared resource ran out.
        router_tenant_dropped_total{tenant: tenant, kind: kind} = total.dropped[index],
            for (tenant, total, index, kind) in each(&["connection", "transfer", "log_record"]);
    }
    page.family(
        "router_tenant_request_duration_seconds",
        Kind::Histogram,
        "Time until the response head, of the top tenants' completed requests.",
    );
    for (tenant, TrafficReading { total, .. }) in readings {
        page.histogram(
            &[("tenant", tenant)],
            &LATENCY_BOUNDS,
            &total.durations,
            total.microseconds,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_and_the_failing_of_ten_thousand_tenants_are_among_a_bounded_number() {
        let tenants = Tenants::default();
        let all = Vec::from_iter((0..10_000).map(|it| tenants.tenant(&format!("t{it}").into())));
        for (tenant, index) in all.iter().zip(0..) {
            let statuses = [0, 0, index, 0, 0, u64::from(index == 7)];
            tenant.traffic.add(&TrafficCounts {
                statuses,
                sent: u64::from(index == 9),
                ..TrafficCounts::default()
            });
        }
        let mut page = Page::default();
        render(&mut page, Some(&tenants));
        let page = page.finish();
        assert_eq!(
            page.lines().filter(|it| !it.starts_with('#')).count(),
            200 * 20
        );
        for sample in [
            r#""t7",status="5xx"} 1"#,
            r#""t9",direction="sent"} 1"#,
            r#""t9999",status="2xx"} 9999"#,
        ] {
            assert!(page.contains(sample), "{sample}");
        }
    }
}
