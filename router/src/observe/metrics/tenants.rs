//! Metrics by tenant. A tenant has a sample only where its value is not zero.

use daemon::prometheus::{Kind, Page};

use crate::limits::{Limit, Tenants};

pub(super) fn render(page: &mut Page, tenants: Option<&Tenants>) {
    let tenants = tenants.map(Tenants::all).unwrap_or_default();
    page.family(
        "router_tenant_limited_total",
        Kind::Counter,
        "Requests rejected with 429 or 503 because of a limit, by tenant and limit.",
    );
    for tenant in &tenants {
        for limit in Limit::ALL.into_iter().filter(|it| tenant.rejected(*it) > 0) {
            let labels = [("tenant", tenant.name()), ("limit", limit.reason())];
            page.sample(&labels, tenant.rejected(limit));
        }
    }
    page.family(
        "router_tenant_upstream_connections_open",
        Kind::Gauge,
        "Open upstream connections, active or pooled, by tenant.",
    );
    for tenant in tenants.iter().filter(|it| it.sockets() > 0) {
        page.sample(&[("tenant", tenant.name())], tenant.sockets() as u64);
    }
}
