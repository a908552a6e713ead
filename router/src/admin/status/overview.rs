//! The top of the status page: traffic, and one summary for each table.

use std::time::SystemTime;

use daemon::timestamp::unix_seconds;
use serde_json::{Value, json};

use super::problems::{Severity, problems};
use super::{EndpointCounts, View, certificates, tenants};
use crate::control::Outcome;
use crate::limits::traffic::TrafficCounts;
use crate::observe::acme::NameState;

pub(super) fn overview(view: &View<'_>) -> Value {
    let admin = view.admin;
    let tenants = tenants::summaries(view);
    let mut endpoints = EndpointCounts::default();
    for tenant in &tenants {
        endpoints.healthy += tenant.endpoints.healthy;
        endpoints.unchecked += tenant.endpoints.unchecked;
        endpoints.failing += tenant.endpoints.failing;
    }
    let certificates: Vec<_> = certificates::entries(view).collect();
    let acme = admin.metrics.acme.status();
    let orders = |state| acme.names.iter().filter(|it| it.state == state).count();
    let problems = problems(view);
    let status = admin.control.status();
    let rejected = match &status.outcome {
        Outcome::Loaded(report) => report.refused.len(),
        Outcome::Refused(_) => 1,
    };
    let state = if admin.control.is_draining() {
        "draining"
    } else if admin.ready("").status().is_success() {
        "serving"
    } else {
        "not ready"
    };
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "state": state,
        "now": unix_seconds(SystemTime::now()),
        "started": unix_seconds(admin.metrics.started()),
        "host": nix::sys::utsname::uname().ok().map(|it| it.nodename().to_string_lossy().into_owned()),
        "most_requests": tenants::leader(&tenants, TrafficCounts::requests),
        "most_errors": tenants::leader(&tenants, TrafficCounts::server_errors),
        "traffic": admin.history.points(),
        "counts": {
            "routes": view.snapshot.routes.len(),
            "tenants": tenants.len(),
            "certificates": certificates.len(),
            "problems": problems.len(),
        },
        "has_errors": problems.iter().any(|it| it.severity == Severity::Error),
        "endpoints": endpoints,
        "certificates": {
            "first_expiry": certificates.iter().map(|it| it.expires).min(),
            "expired": certificates.iter().filter(|it| it.state == "expired").count(),
            "expiring": certificates.iter().filter(|it| it.state == "expires soon").count(),
            "missing": admin.control.uncovered().total(),
            "failed": orders(NameState::Failed),
            "limited": orders(NameState::Limited),
            "acme_unavailable": acme.error.is_some(),
        },
        "files": { "rejected": rejected, "loaded": unix_seconds(status.loaded_at) },
        "registry": registry(view),
    })
}

fn registry(view: &View<'_>) -> Option<Value> {
    let admin = view.admin;
    let registry = admin.routes.as_ref()?;
    let stale_for = registry.stale_for();
    let state = match stale_for {
        None => "connected",
        Some(_) if admin.metrics.registry.follow.is_foreign() => "wrong store",
        Some(_) => "unreachable",
    };
    let store = match registry.store {
        registry::store::Store::Embedded(_) => "embedded",
        registry::store::Store::Etcd(_) => "etcd",
    };
    let revision = registry.subscribe().borrow().0;
    Some(json!({
        "state": state,
        "store": store,
        "stale_seconds": stale_for.map(|it| it.as_secs()),
        "routes": admin.control.registry_status(0).routes,
        "revision": revision,
    }))
}
