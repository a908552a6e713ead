//! `router.yaml`: the edge's own settings.

mod acme;
mod cdn;
mod dns;
mod error_page;
mod fields;
mod registry;
mod static_record;
mod tcp;
mod tracing;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use acme::{AcmeConfig, AcmeDns, AcmeFallback, AcmeLimits, ChallengeKind, ExternalAccount};
pub use cdn::TrustedCdn;
pub(crate) use dns::TTL_RANGE;
pub use dns::{ServedZone, ZoneRouter, is_in_zone};
pub use error_page::ErrorPage;
pub use registry::{EtcdStore, EtcdTls, RegistryApi, RegistryConfig, RegistryStore};
pub(crate) use registry::{StoreKind, StoreUser};
pub use static_record::{CaaProperty, RecordKind, StaticRecord};
pub use tcp::TcpPorts;
pub use tracing::Tracing;

pub use self::fields::Certificates;
use crate::error::ConfigErrors;
use crate::limits::TenantLimits;
use crate::net::IpRange;
use crate::reader;
use crate::reader::kinds::{FilePath, list};

/// Everything in `router.yaml`. Relative paths are resolved against the file's folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouterConfig {
    /// The plain-HTTP listener: redirects, never forwards.
    pub http: HttpListener,
    /// The HTTPS listener.
    pub https: HttpsListener,
    /// Where PostgreSQL clients reach passthrough routes. Empty by default.
    pub postgres: Vec<SocketAddr>,
    /// The ports for `tcp:PORT` routes. None by default.
    pub tcp: TcpPorts,
    /// Certificate files. May be absent only with `acme`.
    pub certificates: Option<Certificates>,
    /// Automatic certificates.
    pub acme: Option<AcmeConfig>,
    /// The zone that the routers serve as its name servers.
    pub dns: Option<ServedZone>,
    /// Route files: paths, or folders whose `*.yaml` and `*.yml` are all read.
    pub routes: Vec<PathBuf>,
    /// Peers whose `X-Forwarded-*` and `Forwarded` are kept and appended to. Empty by default.
    pub trusted_proxies: Vec<IpRange>,
    /// Peers that report the client's address in a header. Empty by default.
    pub trusted_cdns: Vec<TrustedCdn>,
    /// Bodies for the router's own error responses. Empty by default.
    pub error_pages: Vec<ErrorPage>,
    /// Peers that begin each connection with a PROXY protocol header. Empty by default.
    pub proxy_protocol: Vec<IpRange>,
    /// DNS servers for endpoints that are given by name. Empty by default: those of the system.
    pub name_servers: Vec<SocketAddr>,
    /// Data-plane threads; one per available core when absent.
    pub workers: Option<NonZeroUsize>,
    /// Address of the admin page (metrics, health, routes); loopback only. Absent: none.
    pub admin: Option<SocketAddr>,
    /// Address that serves only `/readyz` and `/healthz`, for load balancers. Absent: none.
    pub readiness: Option<SocketAddr>,
    /// How long things may take.
    pub timeouts: Timeouts,
    /// How large things may be.
    pub limits: Limits,
    /// Protocols besides HTTP that a request may switch to (`Upgrade`), compared without case.
    pub upgrades: Vec<String>,
    /// Whether each request is logged.
    pub access_log: bool,
    /// File of the access log. Absent: standard output.
    pub access_log_file: Option<PathBuf>,
    /// Request IDs and trace context.
    pub tracing: Tracing,
    /// The route registry; absent: routes come from files alone.
    pub registry: Option<RegistryConfig>,
    /// Folder for what was last good of each file. [`RouterConfig::state`] has it when absent.
    pub state: Option<PathBuf>,
}

impl RouterConfig {
    /// Reads `router.yaml`. Pure: `file` only names the text in errors and gives the folder that
    /// relative paths are resolved against.
    ///
    /// # Errors
    /// Everything that is wrong with the file, at once.
    pub fn parse(text: &str, file: &Path) -> Result<Self, ConfigErrors> {
        reader::read(text, file)
    }

    /// The route files and folders that a refused `router.yaml` names, so that their mistakes can be told of with its own.
    #[must_use]
    pub fn routes_of_refused(text: &str, file: &Path) -> Vec<PathBuf> {
        reader::read_field(text, file, "routes", &list(FilePath)).unwrap_or_default()
    }

    /// Each of the `tcp` ports, on each IP address of the HTTPS listener.
    #[must_use]
    pub fn tcp_addresses(&self) -> BTreeSet<SocketAddr> {
        let on_all = |port| {
            self.https
                .addresses
                .iter()
                .map(move |it| SocketAddr::new(it.ip(), port))
        };
        self.tcp.all().into_iter().flat_map(on_all).collect()
    }

    /// Where what was last good of each file is kept: `state`, or else that of the registry.
    #[must_use]
    pub fn state(&self) -> &Path {
        let registry = self.registry.as_ref().map(|it| it.state.as_path());
        let own = self.state.as_deref();
        own.or(registry).unwrap_or(Path::new(DEFAULT_STATE))
    }
}

/// Where a router keeps what outlives a restart, unless its file says otherwise.
const DEFAULT_STATE: &str = "/var/lib/gatehouse/router";

/// `http:`, the plain-HTTP listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpListener {
    /// Addresses to listen on; may be empty.
    pub addresses: Vec<SocketAddr>,
    /// Status of the redirect.
    pub redirect: RedirectStatus,
    /// Port written into the redirect's target; 443, the default, is left out of it.
    pub https_port: u16,
}

/// Which redirect a plain-HTTP request gets (RFC 9110, sections 15.4.2 and 15.4.9).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RedirectStatus {
    /// 301: clients may turn a POST into a GET.
    MovedPermanently,
    /// 308: the method stays. The default.
    #[default]
    PermanentRedirect,
}

impl RedirectStatus {
    /// The status code.
    pub const fn code(self) -> u16 {
        match self {
            Self::MovedPermanently => 301,
            Self::PermanentRedirect => 308,
        }
    }
}

/// `https:`, the HTTPS listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpsListener {
    /// Addresses to listen on; at least one.
    pub addresses: Vec<SocketAddr>,
    /// Oldest TLS version accepted.
    pub minimum_tls: TlsVersion,
    /// Whether HTTP/2 is offered by ALPN.
    pub http2: bool,
    /// Whether the addresses also serve HTTP/3, over UDP.
    pub http3: bool,
}

/// A TLS version the router can speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2, the default minimum.
    #[default]
    V1_2,
    /// TLS 1.3.
    V1_3,
}

/// `timeouts:`, how long things may take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// A TLS handshake. 10 s.
    pub handshake: Duration,
    /// From the first byte of a request head to its last. 10 s.
    pub request_head: Duration,
    /// A client connection without a request. 60 s.
    pub client_idle: Duration,
    /// Silence on a client connection before TCP keepalive probes it. 30 s.
    pub client_keepalive: Duration,
    /// A body, in either direction, without progress. 60 s.
    pub body_idle: Duration,
    /// From the request's end to the answer's head. 0 is none; long polls need that. 0.
    pub response_head: Duration,
    /// An answer's body without a byte from the upstream. Long, since a watch may be silent. 1 h.
    pub response_idle: Duration,
    /// A connection attempt to an endpoint, TLS included; and how long its host may leave a request
    /// unacknowledged. 3 s.
    pub connect: Duration,
    /// An unused upstream connection; must stay below the ingress' own (75 s). 55 s.
    pub upstream_idle: Duration,
    /// An upgraded connection without a byte. 1 h.
    pub upgraded_idle: Duration,
    /// A connection to a TCP port or to the PostgreSQL listener without a byte. 24 h.
    pub tcp_idle: Duration,
    /// How long an endpoint that failed is ejected the first time. 5 s.
    pub ejection: Duration,
    /// How long an endpoint takes to get its full share of requests after an ejection. 10 s.
    pub slow_start: Duration,
    /// How long the router goes on as before at the end while it says that it is not ready, so that
    /// health checks send clients elsewhere before the drain begins. Up to 5 min. 0.
    pub drain_delay: Duration,
    /// How long a drain may take. 30 s.
    pub drain: Duration,
    /// How long the old process keeps busy connections after a binary upgrade. `drain` if that is set, or else 24 h.
    pub upgrade_drain: Duration,
}

impl Timeouts {
    /// The timeouts of a TCP session, in which a pause is normal whichever side makes it.
    #[must_use]
    pub fn for_tcp(&self) -> Self {
        Self {
            upgraded_idle: self.tcp_idle,
            body_idle: self.tcp_idle,
            ..self.clone()
        }
    }
}

/// `limits:`, how large things may be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of a request or response head. 32 KiB.
    pub head_bytes: usize,
    /// Fields in a head. 100.
    pub head_fields: usize,
    /// Bytes of a request body. No limit.
    pub max_body_size: Option<u64>,
    /// Client connections per worker. 20,000.
    pub connections: usize,
    /// Unused upstream connections kept per worker and endpoint. Fewer than the usual number of
    /// requests at once would mean a new connection for each one beyond it. 256.
    pub idle_per_endpoint: usize,
    /// Bytes that may wait for slow receivers, over all workers. Absent: an eighth of the host's memory.
    pub buffer_memory: Option<u64>,
    /// Streams a client may have open on one HTTP/2 connection. 128.
    pub h2_streams: u32,
    /// `per_tenant` and `per_upstream`: the limits of a tenant for which the operator set no others.
    pub default_tenant: TenantLimits,
    /// The limits for all tenants of one owner together.
    pub per_owner: crate::limits::TrafficLimits,
    /// Limits of single tenants, by name.
    pub tenants: BTreeMap<String, TenantLimits>,
}
