//! The options of `router.yaml` that the request path reads.

pub mod error_pages;

use std::net::{IpAddr, SocketAddr};

use config::net::IpRange;
use config::router::{Limits, RedirectStatus, Timeouts, Tracing, TrustedCdn};

use self::error_pages::ErrorPages;
use crate::wire::http1::head::HeadLimits;

/// A reload can change these settings while connections stay open.
#[derive(Clone, Debug)]
pub struct ReloadableSettings {
    /// Plain HTTP requests are redirected with this status.
    pub redirect: RedirectStatus,
    /// Redirects name this port, unless it is 443.
    pub https_port: u16,
    /// Whether HTTP/2 is offered by ALPN.
    pub http2: bool,
    /// Whether HTTP/3 is switched on.
    pub http3: bool,
    /// The router keeps the forwarding headers of these peers.
    pub trusted_proxies: Vec<IpRange>,
    /// These peers report the client's address in a header.
    pub trusted_cdns: Vec<TrustedCdn>,
    /// The router's own error responses use these bodies.
    pub error_pages: ErrorPages,
    /// These peers send a PROXY protocol header.
    pub proxy_protocol: Vec<IpRange>,
    /// These DNS servers resolve the names of endpoints. If there are none, the system's are used.
    pub name_servers: Vec<SocketAddr>,
    /// A request may upgrade to these protocols, whose names are in lower case.
    pub upgrades: Vec<String>,
    /// The timeouts of client and upstream connections.
    pub timeouts: Timeouts,
    /// The limits on the size and number of requests and connections.
    pub limits: Limits,
    /// Whether requests are logged.
    pub access_log: bool,
    /// Which identifiers requests get.
    pub tracing: Tracing,
}

impl ReloadableSettings {
    /// Returns the limits on a message head in the form that the parser takes.
    pub(crate) fn head_limits(&self) -> HeadLimits {
        HeadLimits {
            bytes: self.limits.head_bytes,
            fields: self.limits.head_fields,
        }
    }

    /// Whether `peer` is a proxy or a CDN, whose clients cannot reach the router directly.
    pub(crate) fn is_proxy(&self, peer: IpAddr) -> bool {
        self.trusts(peer)
            || self
                .trusted_cdns
                .iter()
                .any(|cdn| cdn.addresses.contains(peer))
    }

    /// Whether the forwarding headers of `peer` are kept.
    pub(crate) fn trusts(&self, peer: IpAddr) -> bool {
        self.trusted_proxies
            .iter()
            .any(|range| range.contains(peer))
    }
}
