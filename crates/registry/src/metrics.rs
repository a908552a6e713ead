//! What is counted of the route registry: its API, and how well it is followed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use daemon::prometheus::Page;
use daemon::timestamp::unix_seconds;
use daemon::{declare_metrics, write_metrics};

/// Everything that is counted of the registry. Any thread may write.
#[derive(Debug, Default)]
pub struct RegistryMetrics {
    /// The numbers of the API.
    pub api: ApiMetrics,
    /// How well the store is followed.
    pub follow: FollowMetrics,
    /// What etcd says of itself.
    pub etcd: EtcdMetrics,
}

impl RegistryMetrics {
    /// Puts everything on a page.
    pub fn render(&self, page: &mut Page, now: SystemTime) {
        let requests = self.api.requests.lock();
        write_metrics! { page,
            /// Registry API requests, by status code.
            router_registry_requests_total{code: code} = *count,
                for (code, count) in requests.unwrap_or_else(PoisonError::into_inner).iter();
        }
        ApiMetrics::write_sums(&[&self.api], page);
        if self.follow.configured.load(Relaxed) != 0 {
            let stale = self.follow.stale_for(now);
            write_metrics! { page,
                /// 1 while the router is watching the registry's store; 0 while it serves the last known routes.
                router_registry_connected = stale.is_none();
                /// Seconds for which the registry's store has been unreachable; 0 while it is reachable.
                router_registry_stale_seconds = stale.unwrap_or(0);
            }
            FollowMetrics::write_sums(&[&self.follow], page);
        }
        if self.etcd.seen.load(Relaxed) != 0 {
            EtcdMetrics::write_sums(&[&self.etcd], page);
        }
    }

    /// A page with nothing else.
    #[cfg(test)]
    pub(crate) fn text(&self) -> String {
        let mut page = Page::default();
        self.render(&mut page, SystemTime::now());
        page.finish()
    }
}

declare_metrics! {
    /// How well the registry is followed. Any thread may write.
    pub struct FollowMetrics {
        /// 1 if there is a registry to follow.
        configured: AtomicU64,
        /// Latest revision of the registry's store that this router has applied.
        revision: AtomicU64 = router_registry_revision,
        /// Unix seconds since when the store is out of reach; 0: it is not.
        lost: AtomicU64,
        /// 1 while the router ignores the store because it is not the one that the active routes came from.
        foreign: AtomicU64 = router_registry_foreign_store,
    }
}

impl FollowMetrics {
    /// There is a registry to follow; it has not been reached yet.
    pub fn begin(&self, now: SystemTime) {
        self.lost.store(unix_seconds(now), Relaxed);
        self.configured.store(1, Relaxed);
    }

    /// Everything up to this revision was taken in.
    pub fn followed(&self, revision: i64) {
        self.revision
            .store(u64::try_from(revision).unwrap_or(0), Relaxed);
    }

    /// The store answers, or it does not any more.
    pub fn reachable(&self, reachable: bool, now: SystemTime) {
        let lost = if reachable { 0 } else { unix_seconds(now) };
        self.lost.store(lost, Relaxed);
    }

    /// What answers is another store than the routes in force came from, or is not any more.
    pub fn foreign(&self, foreign: bool) {
        self.foreign.store(u64::from(foreign), Relaxed);
    }

    /// See [`FollowMetrics::foreign`].
    pub fn is_foreign(&self) -> bool {
        self.foreign.load(Relaxed) != 0
    }

    /// For how many seconds the store has been out of reach; `None` while it is not.
    pub fn stale_for(&self, now: SystemTime) -> Option<u64> {
        match self.lost.load(Relaxed) {
            0 => None,
            since => Some(unix_seconds(now).saturating_sub(since)),
        }
    }
}

declare_metrics! {
    /// What the registry's etcd says of itself. Any thread may write.
    pub struct EtcdMetrics {
        /// 1 once it has said anything.
        seen: AtomicU64,
        /// Database size of the etcd member that this router uses; etcd's quota applies to this size.
        size_bytes: AtomicU64 = router_registry_etcd_size_bytes,
        /// The part of router_registry_etcd_size_bytes that is in use; defragmentation frees the rest.
        used_bytes: AtomicU64 = router_registry_etcd_used_bytes,
        /// 1 while etcd rejects writes because it has reached its quota (NOSPACE alarm).
        full: AtomicU64 = router_registry_etcd_full,
        /// etcd compactions by this router; only one of several routers compacts.
        compactions: AtomicU64 = router_registry_etcd_compactions_total,
    }
}

impl EtcdMetrics {
    /// How much room there is, and whether it takes no writes for lack of it.
    pub fn room(&self, size_bytes: u64, used_bytes: u64, is_full: bool) {
        self.size_bytes.store(size_bytes, Relaxed);
        self.used_bytes.store(used_bytes, Relaxed);
        self.full.store(u64::from(is_full), Relaxed);
        self.seen.store(1, Relaxed);
    }

    /// This router has compacted it.
    pub fn compacted(&self) {
        self.compactions.fetch_add(1, Relaxed);
    }
}

declare_metrics! {
    /// What the registry's API counts. Any thread may write.
    pub struct ApiMetrics {
        /// By status.
        requests: Mutex<BTreeMap<u16, u64>>,
        /// Open connections to the registry API.
        connections_open: AtomicU64 = router_registry_connections_open,
        /// Registry API connections closed because of the connection limit.
        connections_over_limit: AtomicU64 = router_registry_connections_over_limit_total,
        /// Registry API connections that closed before completing the TLS handshake.
        handshakes_failed: AtomicU64 = router_registry_handshakes_failed_total,
        /// Audit log lines lost because the file could not be written.
        audit_failures: AtomicU64 = router_registry_audit_failures_total,
        /// When the registry API's certificate expires, in Unix seconds; 0 without an API.
        certificate_expiry: AtomicU64 = router_registry_certificate_expiry_timestamp_seconds,
    }
}

impl ApiMetrics {
    /// A request was answered with `status`.
    pub fn request(&self, status: u16) {
        // A count is whole at every moment, so a panic elsewhere cannot have torn it.
        let requests = self.requests.lock();
        let mut requests = requests.unwrap_or_else(PoisonError::into_inner);
        *requests.entry(status).or_default() += 1;
    }

    /// A connection was accepted. Call [`ApiMetrics::connection_closed`] once for it.
    pub fn connection(&self) {
        self.connections_open.fetch_add(1, Relaxed);
    }

    /// A connection that was counted by [`ApiMetrics::connection`] is gone.
    pub fn connection_closed(&self) {
        self.connections_open.fetch_sub(1, Relaxed);
    }

    /// A connection was closed because there were too many: a new one at once, or one without a
    /// credential for a new one.
    pub fn connection_over_limit(&self) {
        self.connections_over_limit.fetch_add(1, Relaxed);
    }

    /// A connection ended before there was TLS.
    pub fn handshake_failed(&self) {
        self.handshakes_failed.fetch_add(1, Relaxed);
    }

    /// The active certificate expires at this Unix time.
    pub fn certificate_loaded(&self, expiry: i64) {
        self.certificate_expiry
            .store(u64::try_from(expiry).unwrap_or(0), Relaxed);
    }

    /// When the active certificate expires, in Unix seconds; `None` without an API.
    pub fn certificate_expiry(&self) -> Option<i64> {
        Some(self.certificate_expiry.load(Relaxed).cast_signed()).filter(|it| *it > 0)
    }

    /// A line of the audit log's file is missing.
    pub fn audit_failed(&self) {
        self.audit_failures.fetch_add(1, Relaxed);
    }
}
