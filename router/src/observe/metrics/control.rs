//! What the control plane counts: loads, and what is in force.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::SystemTime;

use arc_swap::ArcSwap;
use config::net::HostName;
use daemon::prometheus::Page;
use daemon::timestamp::unix_seconds;
use daemon::{declare_metrics, write_metrics};

declare_metrics! {
    /// What the control plane counts. Any thread may write.
    pub struct ControlMetrics {
        reloads_ok: AtomicU64,
        reloads_failed: AtomicU64,
        /// Generation of the active configuration.
        generation: AtomicU64 = router_snapshot_generation,
        /// Time of the last successful configuration load, in Unix seconds.
        last_success: AtomicU64 = router_last_reload_success_timestamp_seconds,
        /// 1 while the active configuration differs from the files on disk because some or all were rejected.
        last_failed: AtomicU64 = router_last_reload_failed,
        /// Certificate pairs and route files whose current version was rejected; see /config.
        files_refused: AtomicU64 = router_files_refused,
        /// Active host rules that no certificate covers; see /readyz.
        routes_uncovered: AtomicU64 = router_routes_without_certificate,
        /// Active server certificates.
        certificates: AtomicU64 = router_certificates,
        /// Unix seconds; 0 is no certificate.
        soonest_expiry: AtomicU64,
        /// Replaced generations of the configuration that are still in memory.
        snapshots_retained: AtomicU64 = router_snapshots_retained,
        /// Active host rules.
        routes: AtomicU64 = router_routes,
        /// Active upstreams, plus those of skipped registry routes.
        upstreams: AtomicU64 = router_upstreams,
        /// Endpoints that fail this router's health checks and are skipped.
        endpoints_unhealthy: AtomicU64 = router_endpoints_unhealthy,
        /// DNS names of endpoints whose last lookup failed, with the errors.
        pub names_failing: ArcSwap<Vec<(HostName, String)>>,
        /// Epoch of the shared secret that encrypts session tickets; 0 if there is none.
        ticket_epoch: AtomicU64 = router_ticket_epoch,
        /// Active host rules from the registry.
        registry_routes: AtomicU64 = router_registry_routes,
        /// Registry routes that are skipped; see /config.
        registry_left_out: AtomicU64 = router_registry_routes_skipped,
        /// Batches of changes received from the registry.
        registry_batches: AtomicU64 = router_registry_batches_total,
        /// Registry routes added, changed or removed.
        registry_changes: AtomicU64 = router_registry_changes_total,
    }
}

/// What a published snapshot holds, for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotSize {
    /// The snapshot's generation.
    pub generation: u64,
    /// Host rules.
    pub routes: u64,
    /// Upstreams.
    pub upstreams: u64,
    /// Server certificates.
    pub certificates: u64,
    /// When the first of them expires; `None` without certificates.
    pub soonest_expiry: Option<SystemTime>,
}

/// What is in force after a change of the registry, for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RegistrySize {
    /// The snapshot's generation.
    pub generation: u64,
    /// Host rules, those of files included.
    pub routes: u64,
    /// Upstreams, those of files included.
    pub upstreams: u64,
    /// Host rules of the registry.
    pub registry_routes: u64,
    /// Routes that the registry announces and that are not in force.
    pub left_out: u64,
}

impl ControlMetrics {
    /// A configuration was loaded and is in force as of `now`, changed or not, but for so many pairs of
    /// certificates and route files that are refused.
    pub fn reload_succeeded(&self, now: SystemTime, size: SnapshotSize, refused: usize) {
        let outcome = match refused {
            0 => &self.reloads_ok,
            _ => &self.reloads_failed,
        };
        outcome.fetch_add(1, Relaxed);
        self.last_failed.store(u64::from(refused > 0), Relaxed);
        self.files_refused.store(refused as u64, Relaxed);
        self.last_success.store(unix_seconds(now), Relaxed);
        self.generation.store(size.generation, Relaxed);
        self.routes.store(size.routes, Relaxed);
        self.upstreams.store(size.upstreams, Relaxed);
        self.certificates.store(size.certificates, Relaxed);
        self.soonest_expiry
            .store(size.soonest_expiry.map_or(0, unix_seconds), Relaxed);
    }

    /// So many routes in force have no certificate.
    pub fn routes_uncovered(&self, count: u64) {
        self.routes_uncovered.store(count, Relaxed);
    }

    /// Sets the number of replaced snapshots that are still in memory.
    pub fn snapshots_retained(&self, count: u64) {
        self.snapshots_retained.store(count, Relaxed);
    }

    /// So many endpoints fail their checks now.
    pub fn endpoints_unhealthy(&self, count: u64) {
        self.endpoints_unhealthy.store(count, Relaxed);
    }

    /// The epoch whose key encrypts session tickets from now on.
    pub fn ticket_epoch(&self, epoch: u64) {
        self.ticket_epoch.store(epoch, Relaxed);
    }

    /// What the registry said was taken in, and with it so many routes came, changed or went.
    pub fn registry_applied(&self, changes: u64, size: RegistrySize) {
        self.registry_batches.fetch_add(1, Relaxed);
        self.registry_changes.fetch_add(changes, Relaxed);
        self.registry_size(size);
    }

    /// What is in force of the registry, after a change of the files.
    pub fn registry_size(&self, size: RegistrySize) {
        self.generation.store(size.generation, Relaxed);
        self.routes.store(size.routes, Relaxed);
        self.upstreams.store(size.upstreams, Relaxed);
        self.registry_routes.store(size.registry_routes, Relaxed);
        self.registry_left_out.store(size.left_out, Relaxed);
    }

    /// A configuration was refused; the one before stays in force.
    pub fn reload_failed(&self) {
        self.reloads_failed.fetch_add(1, Relaxed);
        self.last_failed.store(1, Relaxed);
    }
}

pub(super) fn render(page: &mut Page, control: &ControlMetrics) {
    ControlMetrics::write_sums(&[control], page);
    let reloads = [
        ("ok", &control.reloads_ok),
        ("failed", &control.reloads_failed),
    ];
    write_metrics! { page,
        /// Configuration loads, including the first, by outcome; failed means that some or all files were rejected.
        router_reloads_total{outcome: outcome} = count.load(Relaxed), for (outcome, count) in reloads;
        /// DNS names of endpoints whose last lookup failed.
        router_endpoint_names_failing = control.names_failing.load().len();
    }
    if let expiry @ 1.. = control.soonest_expiry.load(Relaxed) {
        write_metrics! { page,
            /// Earliest expiry time of the server certificates, in Unix seconds.
            router_certificate_soonest_expiry_timestamp_seconds = expiry;
        }
    }
}
