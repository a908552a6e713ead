//! What the router speaks to endpoints, and the fields of a route file or `registrar.yaml` that set it.

use serde_json::json;

use super::UpstreamTls;
use crate::error::InvalidValue;
use crate::reader::Fields;
use crate::reader::kinds::{Boolean, choice};

/// What the router speaks to the endpoints of an upstream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UpstreamProtocol {
    /// HTTP/1.1, the default.
    #[default]
    Http1,
    /// HTTP/2, with prior knowledge in plain text or by ALPN under TLS. Upgrades still use a
    /// connection of HTTP/1.1.
    Http2,
    /// The client's own TLS connection, which the router does not decrypt.
    Passthrough {
        /// Whether a PROXY protocol version 2 header precedes it.
        proxy_protocol: bool,
    },
}

impl UpstreamProtocol {
    /// Whether the endpoint terminates TLS, and not the router.
    #[inline]
    #[must_use]
    pub fn is_passthrough(self) -> bool {
        matches!(self, Self::Passthrough { .. })
    }

    /// Whether connections to the endpoint begin with a PROXY protocol header.
    #[must_use]
    pub fn sends_proxy_header(self) -> bool {
        matches!(self, Self::Passthrough { proxy_protocol } if proxy_protocol)
    }

    /// Its name in listings.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Http1 => "http1",
            Self::Http2 => "http2",
            Self::Passthrough { .. } => "passthrough",
        }
    }

    /// Declares `protocol`, `passthrough` and `proxy_protocol`.
    pub(crate) fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let http = f.defaulted(
            "protocol",
            "HTTP version used to the endpoints. Protocol upgrades always use http1.",
            choice(&[("http1", Self::Http1), ("http2", Self::Http2)]),
            json!("http1"),
        );
        let passthrough = f.defaulted(
            "passthrough",
            "Relay connections unchanged: TLS by its server name (SNI), or any protocol on a TCP port.",
            Boolean,
            json!(false),
        );
        let proxy_protocol = f.defaulted(
            "proxy_protocol",
            "With `passthrough`: send the client's address in a PROXY protocol version 2 header.",
            Boolean,
            json!(false),
        );
        match (http?, passthrough?, proxy_protocol?) {
            (Self::Http1, true, proxy_protocol) => Some(Self::Passthrough { proxy_protocol }),
            (_, true, _) => {
                f.refuse("protocol", not_with_passthrough());
                None
            }
            (http, false, false) => Some(http),
            (_, false, true) => {
                let help = "other routes send the client's address in X-Forwarded-For";
                let reason = InvalidValue::new("requires `passthrough: true`").help(help);
                f.refuse("proxy_protocol", reason);
                None
            }
        }
    }
}

/// The error for a field that only applies where the router terminates TLS.
pub(crate) fn not_with_passthrough() -> InvalidValue {
    InvalidValue::new("cannot be used with `passthrough`")
        .help("remove it: the client and the endpoint negotiate TLS and HTTP themselves")
}

/// The error for a TCP port that leads to an HTTP upstream.
pub(crate) fn needs_passthrough() -> InvalidValue {
    InvalidValue::new("a TCP port needs `passthrough: true`")
}

/// With passthrough, `tls` is a tunnel around the client's bytes. It must be mutual, so that nobody takes it for the client's TLS.
pub(crate) fn refuse_terminated_tls(f: &mut Fields<'_>, tls: Option<&UpstreamTls>) {
    if tls.is_some_and(|it| !it.client_certificate) {
        let help = "remove it, or set `client_certificate: true` to tunnel the connection through mutual TLS";
        f.refuse("tls", not_with_passthrough().help(help));
    }
}
