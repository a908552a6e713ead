//! What the request path reads of `router.yaml`.

pub mod error_pages;

use std::net::{IpAddr, SocketAddr};

use config::net::IpRange;
use config::router::{Limits, RedirectStatus, Timeouts, Tracing, TrustedCdn};

use self::error_pages::ErrorPages;
use crate::wire::http1::head::HeadLimits;

/// Settings that may change while connections live.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Status of the plain-HTTP redirect.
    pub redirect: RedirectStatus,
    /// Port written into redirects; 443 is left out.
    pub https_port: u16,
    /// Whether HTTP/2 is offered by ALPN.
    pub http2: bool,
    /// Whether HTTP/3 is switched on.
    pub http3: bool,
    /// Peers whose forwarding headers are kept.
    pub trusted_proxies: Vec<IpRange>,
    /// Peers that report the client's address in a header.
    pub trusted_cdns: Vec<TrustedCdn>,
    /// Bodies for the router's own error responses.
    pub error_pages: ErrorPages,
    /// Peers that send a PROXY protocol header.
    pub proxy_protocol: Vec<IpRange>,
    /// DNS servers for endpoints that are given by name; empty for those of the system.
    pub name_servers: Vec<SocketAddr>,
    /// Protocols a request may switch to, lower case.
    pub upgrades: Vec<String>,
    /// How long things may take.
    pub timeouts: Timeouts,
    /// How large things may be.
    pub limits: Limits,
    /// Whether requests are logged.
    pub access_log: bool,
    /// Which identifiers requests get.
    pub tracing: Tracing,
}

impl Settings {
    /// Limits of a head, as the parser takes them.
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
                .any(|it| it.addresses.contains(peer))
    }

    /// Whether the forwarding headers of `peer` are kept.
    pub(crate) fn trusts(&self, peer: IpAddr) -> bool {
        self.trusted_proxies
            .iter()
            .any(|range| range.contains(peer))
    }
}
