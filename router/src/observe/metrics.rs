//! Every metric of the router, by name.
//!
//! A worker counts in a [`Shard`] of its own. A shard has one writer, so that counting is a plain
//! load and store: no locked instruction, no cache line that two cores fight for. [`Metrics`] sums
//! the shards when somebody asks, in the Prometheus text format (version 0.0.4).

mod control;
mod tenants;
#[cfg(test)]
mod tests;
mod totals;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};

pub use control::{ControlMetrics, RegistrySize, SnapshotSize};
pub use registrar::metrics::{RegistrarMetrics, RouteNumbers};
pub use totals::Totals;

pub use super::counters::{Counter, Gauge, Histogram, Reasons};
use arc_swap::ArcSwap;
use daemon::prometheus::{Kind, Page, Stored};
use daemon::timestamp::unix_seconds;
use daemon::{declare_metrics, write_metrics};
use registry::metrics::RegistryMetrics;

use super::acme::AcmeMetrics;
use super::counters::{HISTOGRAM_BUCKETS, HISTOGRAM_LOW};
use super::name_server::NameServerMetrics;
use crate::limits::Tenants;
use crate::limits::traffic::status_class;

const STATUS_CLASSES: [&str; 6] = ["other", "1xx", "2xx", "3xx", "4xx", "5xx"];

/// A closed set of label values, usable as an index into an array of counters.
macro_rules! labels {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident = $label:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum $name { $($(#[$vdoc])* $variant,)+ }

        impl $name {
            /// Every value, in the order of the index.
            pub const ALL: [Self; [$($label),+].len()] = [$(Self::$variant),+];

            /// The label's value as metrics and logs write it.
            pub const fn label(self) -> &'static str {
                match self { $(Self::$variant => $label,)+ }
            }
        }
    };
}

labels! {
    /// Which listener took a connection.
    Listener {
        /// The plain-HTTP listener that only redirects.
        Http = "http",
        /// The HTTPS listener.
        Https = "https",
        /// The PostgreSQL listener.
        Postgres = "postgres",
        /// A TCP port.
        Tcp = "tcp",
    }
}

labels! {
    /// How a TLS handshake with a client ended.
    Handshake {
        /// Completed.
        Ok = "ok",
        /// Not done within `timeouts.handshake`.
        Timeout = "timeout",
        /// No certificate for the name, and no default.
        UnknownName = "unknown_name",
        /// The first bytes are not TLS, plain HTTP for instance.
        NotTls = "not_tls",
        /// No common version or cipher, a bad message, an alert.
        Failed = "failed",
        /// The connection broke.
        Io = "io",
    }
}

labels! {
    /// The HTTP version a client speaks.
    ClientProtocol {
        /// HTTP/1.0 or HTTP/1.1.
        Http1 = "h1",
        /// HTTP/2.
        Http2 = "h2",
        /// HTTP/3.
        Http3 = "h3",
        /// TLS or TCP that is relayed to the endpoint; a connection counts as a request.
        Passthrough = "passthrough",
    }
}

labels! {
    /// How an attempt to connect to an endpoint ended.
    Connect {
        /// Connected, TLS included.
        Ok = "ok",
        /// Refused, unreachable, or TLS failed.
        Failed = "failed",
        /// Not done within `timeouts.connect`.
        Timeout = "timeout",
    }
}

labels! {
    /// Which connection carried a request upstream.
    UpstreamConnection {
        /// A connection made for it.
        New = "new",
        /// A connection out of the pool.
        Reused = "reused",
    }
}

declare_metrics! {
    /// What one worker counts. Its worker is the only writer.
    #[repr(align(128))]
    pub struct Shard {
        /// Client connections accepted; see [`Shard::connection`].
        connections: [Counter; Listener::ALL.len()],
        connections_open: [Gauge; Listener::ALL.len()],
        /// Connections closed immediately because limits.connections was reached.
        pub connections_over_limit: Counter = router_connections_over_limit_total,
        /// Connections without a request that were closed to make room for new ones at limits.connections.
        pub connections_evicted: Counter = router_connections_evicted_total,
        /// Workers that are currently rejecting new connections.
        pub at_connection_limit: Gauge = router_workers_at_connection_limit,
        /// Memory that counts against limits.buffer_memory.
        pub buffered_bytes: Gauge = router_buffered_bytes,
        /// Connections that could not be accepted.
        pub accept_errors: Counter = router_accept_errors_total,
        handshakes: [Counter; Handshake::ALL.len()],
        /// Completed TLS handshakes that resumed a session.
        pub handshakes_resumed: Counter = router_tls_handshakes_resumed_total,
        /// QUIC clients that had to prove their address first, because many handshakes were open or limits.connections was reached.
        pub quic_retries: Counter = router_quic_retries_total,
        /// By protocol, then by status class; index 0 is a status outside of 100 to 599.
        requests: [[Counter; 6]; ClientProtocol::ALL.len()],
        /// From a request's first byte to its answer's last.
        pub request_duration: Histogram,
        /// Requests in flight.
        pub requests_open: Gauge = router_requests_open,
        /// Redirects from HTTP to HTTPS.
        pub redirects: Counter = router_redirects_total,
        /// Requests refused before anything was forwarded, by reason.
        pub refusals: Reasons,
        upstream_connects: [Counter; Connect::ALL.len()],
        /// Open upstream connections, active or pooled.
        pub upstream_connections_open: Gauge = router_upstream_connections_open,
        upstream_requests: [Counter; UpstreamConnection::ALL.len()],
        /// Requests retried because a pooled connection closed without a response.
        pub retries: Counter = router_upstream_retries_total,
        /// Times an endpoint was ejected after failed connections or requests.
        pub endpoint_rests: Counter = router_upstream_endpoint_ejections_total,
        /// Answers 502, 503 or 504 of the router's own making, by reason.
        pub upstream_faults: Reasons,
        /// Payload bytes received from clients, excluding TLS overhead.
        pub bytes_from_clients: Counter = router_client_bytes_received_total,
        /// Payload bytes sent to clients, excluding TLS overhead.
        pub bytes_to_clients: Counter = router_client_bytes_sent_total,
        /// Connections that switched protocols.
        pub upgrades: Counter = router_upgrades_total,
        /// Open connections that switched protocols.
        pub upgrades_open: Gauge = router_upgrades_open,
        /// Open TLS passthrough connections.
        pub passthrough_open: Gauge = router_passthrough_connections_open,
        /// HTTP/2 streams reset by either side.
        pub h2_streams_reset: Counter = router_h2_streams_reset_total,
        /// Access log records that were dropped because the log thread could not keep up.
        pub access_log_dropped: Counter,
        /// The IDs of the endpoints that the worker has ejected, as of the last second.
        pub ejected_endpoints: ArcSwap<Vec<u64>>,
    }
}

impl Shard {
    /// A connection was accepted. Call [`Shard::connection_closed`] once for it.
    #[inline]
    pub fn connection(&self, listener: Listener) {
        self.connections[listener as usize].increment();
        self.connections_open[listener as usize].increment();
    }

    /// A connection that was counted by [`Shard::connection`] is gone.
    #[inline]
    pub fn connection_closed(&self, listener: Listener) {
        self.connections_open[listener as usize].decrement();
    }

    /// Client connections open now, over all listeners.
    #[inline]
    pub fn open_connections(&self) -> u64 {
        self.connections_open.iter().map(Gauge::value).sum()
    }

    /// A handshake ended.
    #[inline]
    pub fn handshake(&self, outcome: Handshake) {
        self.handshakes[outcome as usize].increment();
    }

    /// A request was answered with `status`, by an upstream or by the router.
    #[inline]
    pub fn request(&self, protocol: ClientProtocol, status: u16, duration: Duration) {
        self.requests[protocol as usize][status_class(status)].increment();
        // The length of a connection is no latency.
        if protocol != ClientProtocol::Passthrough {
            self.request_duration.record(duration);
        }
    }

    /// An attempt to connect to an endpoint ended.
    #[inline]
    pub fn upstream_connect(&self, outcome: Connect) {
        self.upstream_connects[outcome as usize].increment();
    }

    /// A request was sent upstream.
    #[inline]
    pub fn upstream_request(&self, connection: UpstreamConnection) {
        self.upstream_requests[connection as usize].increment();
    }
}

/// All shards of the process, and the control plane's own numbers.
#[derive(Debug)]
pub struct Metrics {
    shards: Mutex<Vec<Arc<Shard>>>,
    /// The control plane's numbers.
    pub control: ControlMetrics,
    /// The route registry's numbers.
    pub registry: Arc<RegistryMetrics>,
    /// 1 after a failed binary upgrade. The control thread writes it.
    pub upgrade_failed: Gauge,
    /// Automatic certificates.
    pub acme: AcmeMetrics,
    /// The name server.
    pub name_server: NameServerMetrics,
    tenants: OnceLock<Arc<Tenants>>,
    started: SystemTime,
}

impl Metrics {
    /// Nothing is counted yet of a process that started at `started`.
    pub fn new(started: SystemTime) -> Self {
        Self {
            shards: Mutex::default(),
            control: ControlMetrics::default(),
            registry: Arc::default(),
            upgrade_failed: Gauge::default(),
            acme: AcmeMetrics::default(),
            name_server: NameServerMetrics::default(),
            tenants: OnceLock::new(),
            started,
        }
    }

    /// Adds the counters of these tenants to the page. Only the first call has an effect.
    pub fn include_tenants(&self, tenants: Arc<Tenants>) {
        let _ = self.tenants.set(tenants);
    }

    /// A new shard for a worker that begins. It is counted from now on, also after the worker ends.
    pub fn add_shard(&self) -> Arc<Shard> {
        let shard = Arc::new(Shard::default());
        self.lock().push(Arc::clone(&shard));
        shard
    }

    /// Whether a worker rejects new connections now.
    pub fn is_at_connection_limit(&self) -> bool {
        self.lock()
            .iter()
            .any(|shard| shard.at_connection_limit.value() > 0)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Arc<Shard>>> {
        // A Vec of Arcs is whole at every moment, so a panic elsewhere cannot have torn it.
        self.shards.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Everything in the Prometheus text format.
    pub fn render(&self) -> String {
        let shards = self.lock().clone();
        let mut page = Page::default();
        render_shards(&mut page, &shards);
        tenants::render(&mut page, self.tenants.get().map(Arc::as_ref));
        control::render(&mut page, &self.control);
        self.acme.render(&mut page);
        self.name_server.render(&mut page);
        self.registry.render(&mut page, SystemTime::now());
        write_metrics! { page,
            /// 1 if a binary upgrade of this process has failed.
            router_binary_upgrade_failed = self.upgrade_failed.value();
            /// Data-plane threads started.
            router_workers = shards.len();
            /// Router version, as a label; always 1.
            router_build_info{version: env!("CARGO_PKG_VERSION")} = 1;
            /// Process start time, in Unix seconds.
            process_start_time_seconds = unix_seconds(self.started);
        }
        page.finish()
    }
}

/// One value, summed over the shards.
fn sum(shards: &[Arc<Shard>], value: impl Fn(&Shard) -> u64) -> u64 {
    shards
        .iter()
        .fold(0, |sum, shard| sum.wrapping_add(value(shard)))
}

fn render_shards(page: &mut Page, shards: &[Arc<Shard>]) {
    Shard::write_sums(shards, page);
    let total = |of: &dyn Fn(&Shard) -> &dyn Stored| sum(shards, |shard| of(shard).read());
    let mut requests = Vec::new();
    for protocol in ClientProtocol::ALL {
        for (class, status) in STATUS_CLASSES.into_iter().enumerate() {
            let count = total(&|s| &s.requests[protocol as usize][class]);
            if class != 0 || count != 0 {
                requests.push((protocol.label(), status, count));
            }
        }
    }
    write_metrics! { page,
        /// Client connections accepted.
        router_connections_total{listener: it.label()} = total(&|s| &s.connections[it as usize]), for it in Listener::ALL;
        /// Open client connections.
        router_connections_open{listener: it.label()} = total(&|s| &s.connections_open[it as usize]), for it in Listener::ALL;
        /// TLS handshakes with clients, by outcome.
        router_tls_handshakes_total{outcome: it.label()} = total(&|s| &s.handshakes[it as usize]), for it in Handshake::ALL;
        /// Completed requests, by client protocol and status class.
        router_requests_total{protocol: protocol, status: status} = count, for (protocol, status, count) in requests;
        /// Requests rejected before forwarding, by reason.
        router_refusals_total{reason: reason} = count, for (reason, count) in by_reason(shards, |s| &s.refusals);
        /// Access log records dropped because the log could not keep up or could not be written.
        router_access_log_dropped_total = total(&|s| &s.access_log_dropped) + super::logging::unwritten_records();
        /// Diagnostic log lines dropped because the log could not keep up or could not be written.
        router_log_dropped_total = daemon::logging::dropped_lines();
        /// Attempts to connect to an endpoint, by outcome.
        router_upstream_connects_total{outcome: it.label()} = total(&|s| &s.upstream_connects[it as usize]),
            for it in Connect::ALL;
        /// Requests sent upstream, by whether the connection was reused.
        router_upstream_requests_total{connection: it.label()} = total(&|s| &s.upstream_requests[it as usize]),
            for it in UpstreamConnection::ALL;
        /// 502, 503 and 504 responses generated by the router, by reason.
        router_upstream_faults_total{reason: reason} = count, for (reason, count) in by_reason(shards, |s| &s.upstream_faults);
    }
    page.family(
        "router_request_duration_seconds",
        Kind::Histogram,
        "Time from the first byte of a request to the last byte of its response.",
    );
    render_histogram(page, shards, |s| &s.request_duration);
}

fn by_reason(shards: &[Arc<Shard>], of: fn(&Shard) -> &Reasons) -> BTreeMap<&str, u64> {
    let mut sums = BTreeMap::new();
    for (reason, count) in shards.iter().flat_map(|shard| of(shard).values()) {
        *sums.entry(reason).or_default() += count;
    }
    sums
}

fn render_histogram(page: &mut Page, shards: &[Arc<Shard>], of: fn(&Shard) -> &Histogram) {
    let bounds = Vec::from_iter((0..HISTOGRAM_BUCKETS as u32).map(|it| 1 << (HISTOGRAM_LOW + it)));
    let counts = Vec::from_iter(
        (0..=HISTOGRAM_BUCKETS).map(|it| sum(shards, |s| of(s).buckets[it].value())),
    );
    page.histogram(
        &[],
        &bounds,
        &counts,
        sum(shards, |s| of(s).sum_microseconds.value()),
    );
}
