//! What the control plane says of loads and of the registry's changes.

use std::collections::HashSet;
use std::time::Duration;

use config::ConfigErrors;

use super::publish::ReloadReport;
use super::registry::EditOutcome;
use crate::limits::may_log;
use crate::observe::metrics::{RegistrySize, SnapshotSize};

/// Lines of one kind that are logged at once, before the rest is only counted.
const MAX_LOGGED: usize = 50;

/// `told`: warnings that were logged with the load before; once is enough.
pub(super) fn report(report: &ReloadReport, told: &[String], size: &SnapshotSize) {
    for refused in report.refused.iter().take(MAX_LOGGED) {
        let (file, stays) = (refused.file.display(), refused.stays);
        let errors = refused.errors.errors();
        for error in errors.iter().take(MAX_LOGGED) {
            tracing::error!("{error}");
        }
        match stays {
            true => tracing::error!(%file, "file rejected: serving its last good version"),
            false => tracing::error!(%file, "file rejected: serving {}", refused.served()),
        }
    }
    let more = report.refused.len().saturating_sub(MAX_LOGGED);
    if more > 0 {
        tracing::error!(more, "more files were rejected: see `router check`");
    }
    let told: HashSet<&String> = told.iter().collect();
    let new = report.warnings.iter().filter(|it| !told.contains(it));
    for warning in new.clone().take(MAX_LOGGED) {
        tracing::warn!("{warning}");
    }
    let more = new.count().saturating_sub(MAX_LOGGED);
    if more > 0 {
        tracing::warn!(more, "more warnings: see `router check`");
    }
    if !report.needs_restart.is_empty() {
        let fields = report.needs_restart.join(", ");
        tracing::warn!(
            fields,
            "these settings take effect only after a restart or a binary upgrade"
        );
    }
    tracing::info!(
        generation = report.generation,
        changed = report.changed,
        refused = report.refused.len(),
        routes = size.routes,
        upstreams = size.upstreams,
        certificates = size.certificates,
        took_ms = u64::try_from(report.took.as_millis()).unwrap_or(u64::MAX),
        "configuration loaded"
    );
}

pub(super) fn refusal(errors: &ConfigErrors, generation: u64) {
    for error in errors.errors().iter().take(MAX_LOGGED) {
        tracing::error!("{error}");
    }
    tracing::error!(
        errors = errors.errors().len(),
        generation,
        "configuration rejected: the last good configuration stays active"
    );
}

pub(super) fn registry(outcome: &EditOutcome, size: &RegistrySize, took: Duration) {
    left_out(outcome);
    tracing::debug!(
        changes = outcome.changes,
        generation = size.generation,
        routes = size.registry_routes,
        left_out = size.left_out,
        took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
        "registry routes changed"
    );
}

/// Tells of routes that are left out since now, and of those that no longer are.
pub(super) fn left_out(outcome: &EditOutcome) {
    for left_out in outcome.left_out.iter().take(MAX_LOGGED) {
        let (host, tenant, why) = (&left_out.host, &left_out.tenant, &left_out.why);
        if may_log(tenant) {
            tracing::warn!(%host, %tenant, %why, "registry route skipped");
        }
    }
    let more = outcome.left_out.len().saturating_sub(MAX_LOGGED);
    if more > 0 {
        tracing::warn!(more, "more registry routes were skipped: see /config");
    }
    for host in outcome.back.iter().take(MAX_LOGGED) {
        tracing::info!(%host, "registry route is active again");
    }
}
