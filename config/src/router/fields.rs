//! The fields of `router.yaml`: names, defaults, bounds, and what must fit together.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use super::acme::AcmeConfig;
use super::registry::ReadRegistry;
use super::{
    ErrorPage, HttpListener, HttpsListener, Limits, RedirectStatus, RouterConfig, ServedZone,
    TcpPorts, Timeouts, TlsVersion, Tracing, TrustedCdn,
};
use crate::error::{InvalidValue, quoted};
use crate::limits::{TenantLimits, body_size};
use crate::net::kinds::{
    LABEL_PATTERN, check_label, duration, ip_range, port, size, socket_address,
};
use crate::net::{DAY, SECOND};
use crate::reader::kinds::{
    Boolean, Integer, List, PathKind, Placed, PlacedKind, Text, choice, integer, list, mapping,
    named, number_choice, placed, refuse_twice, text, values,
};
use crate::reader::{Fields, Mapping, declare_mapping};

/// When NGINX closes a connection that is not used (its `keepalive_timeout`, by default). Closing
/// first is the only way never to send a request into a connection that is being closed.
const INGRESS_CLOSES_AFTER: Duration = Duration::from_secs(75);

/// Whoever waits longer waits for something that does not come.
const LONGEST_DRAIN_DELAY: Duration = Duration::from_secs(5 * 60);

impl Mapping for RouterConfig {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let http = f.defaulted(
            "http",
            "The plain HTTP listener. It redirects to HTTPS and never forwards requests.",
            mapping::<ReadHttp>(),
            json!({}),
        );
        let https = f.defaulted(
            "https",
            "The HTTPS listener.",
            mapping::<ReadHttps>(),
            json!({}),
        );
        let postgres = f.defaulted(
            "postgres",
            "The PostgreSQL listener. It relays each client to the passthrough route of its server name (SNI).",
            mapping::<ReadPostgres>(),
            json!({}),
        );
        let tcp = f.defaulted(
            "tcp",
            "TCP ports for routes whose host is `tcp:PORT`. The router listens on them at the IP addresses of `https`.",
            mapping::<TcpPorts>(),
            json!({}),
        );
        let acme = f.optional(
            "acme",
            "Automatic certificates from an ACME CA, for routes that no certificate file covers.",
            mapping::<AcmeConfig>(),
        );
        let dns = f.optional(
            "dns",
            "A zone that the routers serve as its authoritative name servers. Default: none.",
            mapping::<ServedZone>(),
        );
        let certificates = f.required_if(
            matches!(acme, Some(None)),
            "certificates",
            "The TLS certificate files to serve. Required unless `acme` is set.",
            mapping::<Certificates>(),
        );
        let routes = f.required(
            "routes",
            "Route files, or directories from which every *.yaml and *.yml file is read. May be \
             empty if `registry` is set.",
            list(placed(PathKind::FileOrDirectory)),
        );
        let trusted_proxies = f.defaulted(
            "trusted_proxies",
            "Proxies (addresses or ranges) whose X-Forwarded-* and Forwarded headers are kept \
             and appended to.",
            list(placed(ip_range())),
            json!([]),
        );
        let trusted_cdns = f.defaulted(
            "trusted_cdns",
            "CDNs that report the client's address in a header. The first that matches counts.",
            list(mapping::<TrustedCdn>()),
            json!([]),
        );
        let error_pages = ErrorPage::list(f);
        let proxy_protocol = f.defaulted(
            "proxy_protocol",
            "Load balancers (addresses or ranges) that pass the client address with the PROXY \
             protocol, version 1 or 2. They must send the header on every connection; no other \
             peer may send it.",
            list(placed(ip_range())),
            json!([]),
        );
        let name_servers = f.defaulted(
            "name_servers",
            "DNS servers, as IP address and port, for endpoints that are given by name. Default: \
             those in /etc/resolv.conf.",
            list(socket_address()).of_length(0..=8),
            json!([]),
        );
        let workers = f.optional(
            "workers",
            "Number of data plane threads. Default: one per available core.",
            integer(1..=1024),
        );
        let admin = f.optional(
            "admin",
            "Listen address for the admin page (metrics, health, routes); loopback only. \
             Default: disabled.",
            placed(socket_address()),
        );
        let readiness = f.optional(
            "readiness",
            "Listen address for health checks from other hosts. It serves only /readyz and \
             /healthz, over plain HTTP. Default: disabled.",
            placed(socket_address()),
        );
        let timeouts = f.defaulted(
            "timeouts",
            "Timeouts for clients, upstreams and shutdown.",
            mapping::<Timeouts>(),
            json!({}),
        );
        let limits = f.defaulted(
            "limits",
            "Limits on sizes, connections and requests.",
            mapping::<Limits>(),
            json!({}),
        );
        let upgrades = f.defaulted(
            "upgrades",
            "Protocols that a request may upgrade to.",
            list(placed(upgrade())),
            json!(["websocket", "SPDY/3.1"]),
        );
        let access_log = f.defaulted(
            "access_log",
            "Whether to log every request.",
            Boolean,
            json!(true),
        );
        let access_log_file = f.optional(
            "access_log_file",
            "File for the access log, reopened on SIGUSR1 and after it is renamed. Default: standard \
             output.",
            PathKind::LogFile,
        );
        let tracing = f.defaulted(
            "tracing",
            "Identifiers that are sent to the endpoint, returned to the client and logged.",
            mapping::<Tracing>(),
            json!({}),
        );
        let registry = f.optional(
            "registry",
            "The route registry that this router watches, and also serves if `api` is set. \
             Default: routes come only from files.",
            mapping::<ReadRegistry>(),
        );
        let state = f.optional(
            "state",
            "Directory for the last good copy of each certificate and route file, including \
             private keys. After a restart, the copy replaces a file that is invalid. Default: \
             `registry.state`, or /var/lib/gatehouse/router.",
            PathKind::StateDirectory,
        );

        if let (Some(routes), Some(None)) = (&routes, &registry)
            && routes.is_empty()
        {
            let reason = InvalidValue::new("needs at least 1 item, found 0");
            f.refuse(
                "routes",
                reason.help("`routes` may be empty only if `registry` is set"),
            );
        }
        if let (Some(Some(acme)), Some(http), Some(registry)) = (&acme, &http, &registry) {
            let registry = registry.as_ref().map(|read| &read.config);
            acme.check_beside(f, !http.addresses.is_empty(), registry);
        }
        if let (Some(Some(acme)), Some(dns)) = (&acme, &dns)
            && let Some(reason) = acme.missing_hook(dns.as_ref().map(|it| &it.zone))
        {
            f.refuse("acme", reason);
        }
        if let (Some(Some(dns)), Some(tcp)) = (&dns, &tcp)
            && let Some(address) = dns.addresses.iter().find(|it| tcp.contains(it.port()))
        {
            let message = format!("port {} is also in `tcp`", address.port());
            f.refuse("dns", InvalidValue::new(message).help("remove it there"));
        }
        if let Some(routes) = &routes {
            refuse_twice(f, routes, "this path", Clone::clone);
        }
        if let Some(upgrades) = &upgrades {
            refuse_twice(f, upgrades, "this protocol", |name| {
                name.to_ascii_lowercase()
            });
        }
        for ranges in [&trusted_proxies, &proxy_protocol].into_iter().flatten() {
            refuse_twice(f, ranges, "this range", |range| *range);
        }
        if let Some(Some(admin)) = &admin
            && !admin.value.ip().is_loopback()
        {
            let message = format!("{} is not a loopback address", admin.value.ip());
            let help = "the admin page has no access control: use 127.0.0.1 or [::1]";
            f.refuse_item(admin, InvalidValue::new(message).help(help));
        }
        let listeners = http
            .iter()
            .flat_map(|http| &http.addresses)
            .chain(https.iter().flat_map(|https| &https.addresses))
            .chain(postgres.iter().flat_map(|postgres| &postgres.addresses))
            .chain(admin.iter().flatten())
            .chain(readiness.iter().flatten())
            .chain(registry.iter().flatten().flat_map(|read| &read.listeners));
        let listeners = Vec::from_iter(listeners);
        for &listener in &listeners {
            if tcp
                .as_ref()
                .is_some_and(|it| it.contains(listener.value.port()))
            {
                let message = format!("port {} is also in `tcp`", listener.value.port());
                f.refuse_item(listener, InvalidValue::new(message).help("remove it there"));
            }
        }
        refuse_overlaps(f, listeners);

        Some(Self {
            http: http?.into(),
            https: https?.into(),
            postgres: values(postgres?.addresses),
            tcp: tcp?,
            certificates: certificates?,
            acme: acme?,
            dns: dns?,
            routes: values(routes?),
            trusted_proxies: values(trusted_proxies?),
            trusted_cdns: trusted_cdns?,
            error_pages: error_pages?,
            proxy_protocol: values(proxy_protocol?),
            name_servers: name_servers?,
            workers: workers?.and_then(|count| NonZeroUsize::new(usize::try_from(count).ok()?)),
            admin: admin?.map(|admin| admin.value),
            readiness: readiness?.map(|readiness| readiness.value),
            timeouts: timeouts?,
            limits: limits?,
            upgrades: values(upgrades?),
            access_log: access_log?,
            access_log_file: access_log_file?,
            tracing: tracing?,
            registry: registry?.map(|read| read.config),
            state: state?,
        })
    }
}

declare_mapping! {
    /// `http:` with the places of its addresses, which the check for overlaps needs.
    struct ReadHttp {
        /// Addresses to listen on; may be empty. List IPv4 and IPv6 separately: [::] does not accept IPv4.
        addresses: Vec<Placed<SocketAddr>> = defaulted(addresses(0), json!(["0.0.0.0:80", "[::]:80"])),
        /// Status code of the redirect. 308 preserves the method; 301 lets clients turn a POST into a GET.
        redirect: RedirectStatus =
            defaulted(number_choice(&[(301, RedirectStatus::MovedPermanently), (308, RedirectStatus::PermanentRedirect)]), json!(308)),
        /// Port in the redirect's target URL. 443 is omitted from the URL.
        https_port: u16 = defaulted(port(), json!(443)) => u16::try_from(https_port?).ok()?,
    }
}

impl From<ReadHttp> for HttpListener {
    fn from(read: ReadHttp) -> Self {
        Self {
            addresses: values(read.addresses),
            redirect: read.redirect,
            https_port: read.https_port,
        }
    }
}

declare_mapping! {
    /// `https:` with the places of its addresses.
    struct ReadHttps {
        /// Addresses to listen on; at least one. List IPv4 and IPv6 separately: [::] does not accept IPv4.
        addresses: Vec<Placed<SocketAddr>> = defaulted(addresses(1), json!(["0.0.0.0:443", "[::]:443"])),
        /// Minimum TLS version.
        minimum_tls: TlsVersion = defaulted(choice(&[("1.2", TlsVersion::V1_2), ("1.3", TlsVersion::V1_3)]), json!("1.2")),
        /// Whether HTTP/2 is offered by ALPN.
        http2: bool = defaulted(Boolean, json!(true)),
        /// Whether the addresses also serve HTTP/3. Open their UDP ports in your firewall.
        http3: bool = defaulted(Boolean, json!(false)),
    }
}

declare_mapping! {
    /// `postgres:` with the places of its addresses.
    struct ReadPostgres {
        /// Addresses to listen on, such as 0.0.0.0:5432. List IPv4 and IPv6 separately.
        addresses: Vec<Placed<SocketAddr>> = defaulted(addresses(0), json!([])),
    }
}

impl From<ReadHttps> for HttpsListener {
    fn from(read: ReadHttps) -> Self {
        Self {
            addresses: values(read.addresses),
            minimum_tls: read.minimum_tls,
            http2: read.http2,
            http3: read.http3,
        }
    }
}

declare_mapping! {
    /// `certificates:`, the folder of PEM pairs.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Certificates {
        /// Directory of NAME.crt (chain) and NAME.key (private key) pairs, or with one subdirectory per certificate as written
        /// by certbot, acme.sh and Kubernetes.
        pub directory: PathBuf = required(PathKind::Directory),
        /// The certificate to serve when the server name (SNI) is unknown or missing: NAME without an extension, or the name of
        /// its subdirectory. Default: reject such handshakes.
        pub default: Option<String> = optional(text("a certificate name", Some("^[^/]+$"), pair_name)),
    }
}

impl Mapping for Timeouts {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let handshake = f.defaulted(
            "handshake",
            "Timeout for a TLS handshake.",
            duration(),
            json!("10s"),
        );
        let request_head = f.defaulted(
            "request_head",
            "Timeout for reading the request line and headers, from their first byte.",
            duration(),
            json!("10s"),
        );
        let client_idle = f.defaulted(
            "client_idle",
            "How long a client connection may stay idle between requests.",
            duration().usually(SECOND, DAY),
            json!("60s"),
        );
        let client_keepalive = f.defaulted(
            "client_keepalive",
            "Idle time on a client connection before TCP keepalive probes start, 1s to 2h. A \
             dead client is disconnected after about twice this time.",
            duration().within(Duration::from_secs(1), Duration::from_secs(2 * 3600)),
            json!("30s"),
        );
        let body_idle = f.defaulted(
            "body_idle",
            "How long a body transfer, in either direction, may make no progress.",
            duration().usually(SECOND, DAY),
            json!("60s"),
        );
        let response_head = f.defaulted(
            "response_head",
            "Timeout from the end of the request to the response headers. 0 disables it, which \
             long polling requires.",
            duration().usually(SECOND, DAY).or_zero(),
            json!(0),
        );
        let connect = f.defaulted(
            "connect",
            "Timeout for connecting to an endpoint, including TLS. An upstream's only endpoint gets ten times as long for its handshake. It also limits how long the \
             endpoint's host may leave a request unacknowledged (at least 1 s) before the \
             attempt fails and, where safe, is retried on another endpoint.",
            duration(),
            json!("3s"),
        );
        let upstream_idle = f.defaulted(
            "upstream_idle",
            "How long an idle upstream connection is kept. Must be below the ingress \
             controller's own timeout (75 s).",
            duration().usually(SECOND, DAY),
            json!("55s"),
        );
        let response_idle = f.defaulted(
            "response_idle",
            "How long the upstream may send nothing in a response body. The default is long \
             because watches can be silent.",
            duration().usually(10 * SECOND, DAY),
            json!("1h"),
        );
        let upgraded_idle = f.defaulted(
            "upgraded_idle",
            "Idle timeout of an upgraded connection, and of a TLS passthrough connection.",
            duration().usually(10 * SECOND, DAY),
            json!("1h"),
        );
        let tcp_idle = f.defaulted(
            "tcp_idle",
            "Idle timeout of a connection to a TCP port or to the PostgreSQL listener.",
            duration()
                .within(SECOND, 30 * DAY)
                .usually(60 * SECOND, 30 * DAY),
            json!("24h"),
        );
        let ejection = f.defaulted(
            "ejection",
            "How long a failed endpoint is ejected. Each further failure doubles the time, up to a \
             minute.",
            duration(),
            json!("5s"),
        );
        f.refuse_renamed("endpoint_rest", "ejection");
        let slow_start = f.defaulted(
            "slow_start",
            "How long an endpoint takes to ramp up to its full share of requests after an \
             ejection. 0 disables slow start.",
            duration().or_zero(),
            json!("10s"),
        );
        let drain_delay = f.defaulted(
            "drain_delay",
            "How long the router keeps serving after a shutdown signal, while reporting not \
             ready, before it starts to drain. Set it to the time that health checks need to \
             move clients elsewhere. At most 5m.",
            duration()
                .within(Duration::from_millis(1), LONGEST_DRAIN_DELAY)
                .usually(SECOND, LONGEST_DRAIN_DELAY)
                .or_zero(),
            json!(0),
        );
        let drain = f.inherited(
            "drain",
            "Timeout for draining connections during a graceful shutdown.",
            duration().usually(SECOND, DAY),
            &json!("30s"),
        );
        let upgrade_drain = f.optional(
            "upgrade_drain",
            "How long the old process keeps serving WebSockets, streams and downloads after a \
             binary upgrade. Default: `drain` if that is set, otherwise 24h.",
            duration().usually(SECOND, DAY),
        );

        if upstream_idle.is_some_and(|idle| idle >= INGRESS_CLOSES_AFTER) {
            let reason = InvalidValue::new("must be below 75s").help(
                "the ingress controller closes idle connections after 75s, and a request sent on \
                 a closing connection is lost",
            );
            f.refuse("upstream_idle", reason);
        }
        Some(Self {
            handshake: handshake?,
            request_head: request_head?,
            client_idle: client_idle?,
            client_keepalive: client_keepalive?,
            body_idle: body_idle?,
            response_head: response_head?,
            connect: connect?,
            upstream_idle: upstream_idle?,
            response_idle: response_idle?,
            upgraded_idle: upgraded_idle?,
            tcp_idle: tcp_idle?,
            ejection: ejection?,
            slow_start: slow_start?,
            drain_delay: drain_delay?,
            drain: drain?.unwrap_or(30 * SECOND),
            upgrade_drain: upgrade_drain?.or(drain?).unwrap_or(DAY),
        })
    }
}

impl Mapping for Limits {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let head_bytes = f.defaulted(
            "head_bytes",
            "Maximum size of the headers of a request or response, including the first line; \
             4KiB to 1MiB.",
            size(4 << 10, 1 << 20),
            json!("32KiB"),
        );
        let head_fields = f.defaulted(
            "head_fields",
            "Maximum number of header fields in a request or response.",
            count(256),
            json!(100),
        );
        let max_body_size = f.optional(
            "max_body_size",
            "Maximum size of a request body. Over the limit: 413. Default: no limit.",
            body_size(),
        );
        let connections = f.defaulted(
            "connections",
            "Client connections per worker thread. At the limit, a connection without a request is \
             closed; if there is none, the new one is.",
            count(1_000_000),
            json!(20_000),
        );
        let idle_per_endpoint = f.defaulted(
            "idle_per_endpoint",
            "Idle upstream connections to keep per worker thread and endpoint. 0 keeps none.",
            integer(0..=10_000),
            json!(256),
        );
        let buffer_memory = f.optional(
"buffer_memory",
"Memory for data that waits for slow clients and endpoints, kernel buffers included. Near it, \
             the largest holder's transfers slow down, and stalled ones end. Defaults to an eighth of the host's memory.",
size(8 << 20, 1 << 40),
);
        let h2_streams = f.defaulted(
            "h2_streams",
            "Concurrent streams that a client may open on one HTTP/2 or HTTP/3 connection.",
            count(10_000),
            json!(128),
        );
        let default_tenant = TenantLimits::fields(f);
        let per_owner = f.optional(
            "per_owner",
            "Limits for all tenants of one owner together, such as the clusters of one customer of the broker.",
            mapping::<crate::limits::TrafficLimits>(),
        );
        let tenants = f.optional(
            "tenants",
            "`per_tenant` and `per_upstream` for individual tenants, by name. They override the \
             general limits and those in the registry.",
            named(LABEL_PATTERN, check_label, mapping::<TenantLimits>()),
        );
        Some(Self {
            head_bytes: usize::try_from(head_bytes?).ok()?,
            head_fields: usize::try_from(head_fields?).ok()?,
            max_body_size: max_body_size?,
            connections: usize::try_from(connections?).ok()?,
            idle_per_endpoint: usize::try_from(idle_per_endpoint?).ok()?,
            buffer_memory: buffer_memory?,
            h2_streams: u32::try_from(h2_streams?).ok()?,
            default_tenant: default_tenant?,
            per_owner: per_owner?.unwrap_or_default(),
            tenants: tenants?.into_iter().flatten().collect(),
        })
    }
}

/// Addresses that a listener is given: so many at least.
pub(super) fn addresses(least: usize) -> List<PlacedKind<Text<SocketAddr>>> {
    list(placed(socket_address())).of_length(least..=64)
}

fn count(most: u64) -> Integer {
    integer(1..=most)
}

/// Two listeners cannot share a port on one address, and a wildcard takes all of its family.
fn refuse_overlaps(f: &mut Fields<'_>, listeners: Vec<&Placed<SocketAddr>>) {
    let mut faults = Vec::new();
    for (index, later) in listeners.iter().enumerate() {
        let earlier = listeners[..index]
            .iter()
            .find(|earlier| overlap(earlier.value, later.value));
        if let Some(earlier) = earlier {
            let message = format!(
                "{} overlaps {} ({} in line {})",
                later.value, earlier.value, earlier.field, earlier.position.line
            );
            faults.push((*later, InvalidValue::new(message)));
        }
    }
    for (item, reason) in faults {
        f.refuse_item(item, reason);
    }
}

fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() == b.port()
        && a.is_ipv4() == b.is_ipv4()
        && (a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified())
}

fn pair_name(name: &str) -> Result<String, InvalidValue> {
    if name.is_empty() || name.contains('/') {
        return Err(
            InvalidValue::new(format!("{} is not a certificate name", quoted(name)))
                .help("write the file name without its directory and extension"),
        );
    }
    if let Some(stem) = name
        .strip_suffix(".crt")
        .or_else(|| name.strip_suffix(".key"))
    {
        return Err(
            InvalidValue::new(format!("{} includes a file extension", quoted(name)))
                .help(format!("write {}", quoted(stem))),
        );
    }
    Ok(name.to_owned())
}

/// A protocol name with an optional version, both tokens (RFC 9110, section 7.8).
fn upgrade() -> Text<String> {
    const TOKEN: &str = "^[A-Za-z0-9!#$%&'*+.^_`|~-]+(/[A-Za-z0-9!#$%&'*+.^_`|~-]+)?$";
    text("a protocol name", Some(TOKEN), |value| {
        let (name, version) = match value.split_once('/') {
            Some((name, version)) => (name, Some(version)),
            None => (value, None),
        };
        let token = |part: &str| {
            let allowed = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
            !part.is_empty() && part.bytes().all(allowed)
        };
        if !token(name) || !version.is_none_or(token) {
            return Err(
                InvalidValue::new(format!("{} is not a protocol name", quoted(value)))
                    .help("write for example `websocket` or `SPDY/3.1`"),
            );
        }
        if ["h2c", "h2", "http"]
            .iter()
            .any(|refused| name.eq_ignore_ascii_case(refused))
        {
            return Err(InvalidValue::new(format!(
                "upgrading to {} is not allowed",
                quoted(value)
            ))
            .help(
                "requests inside such a connection would reach the upstream unchecked; for \
                     HTTP/2 to an upstream set `protocol: http2` in its route file",
            ));
        }
        Ok(value.to_owned())
    })
}
