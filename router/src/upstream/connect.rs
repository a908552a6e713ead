//! Opening a connection to an endpoint.

use std::io;
use std::time::{Duration, Instant};

use config::route::UpstreamProtocol;
use thiserror::Error;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::endpoint::{Endpoint, Upstream};
use super::presence;
use super::read_ahead::ReadAhead;
use super::stream::Stream;
use crate::limits::{Limit, buffers};
use crate::tls::UpstreamTls;
use crate::wire::proxy_protocol;

/// How long an endpoint may take to reject the router's certificate, beyond the time that the handshake took.
const REJECTION_WAIT: Duration = Duration::from_millis(250);

/// How many times `timeouts.connect` the handshake with an upstream's only endpoint may take.
const ONLY_ENDPOINT_FACTOR: u32 = 10;

/// Why an endpoint could not be connected to.
#[derive(Debug, Error)]
pub(crate) enum ConnectError {
    /// TCP or TLS took longer than `timeouts.connect`.
    #[error("timed out")]
    Timeout,
    /// TCP failed.
    #[error("{0}")]
    Tcp(io::Error),
    /// TLS failed; the endpoint's certificate was not accepted, for one.
    #[error("TLS: {0}")]
    Tls(io::Error),
    /// All streams of all connections of HTTP/2 that there may be were in use for as long.
    #[error("timed out waiting for a free stream")]
    Busy,
    /// The tenant or the upstream is at a limit, so no attempt was made.
    #[error("limit exceeded: {}", .0.reason())]
    Limited(Limit),
}

impl ConnectError {
    fn rejected(cause: &dyn std::fmt::Display) -> Self {
        Self::Tls(io::Error::other(format!(
            "the endpoint ended the connection after the handshake ({cause}): check that it trusts the tenant's client CA"
        )))
    }

    pub(super) fn no_http2() -> Self {
        Self::Tls(io::Error::other(
            "the endpoint does not support HTTP/2 (no ALPN h2)",
        ))
    }
}

impl From<Limit> for ConnectError {
    fn from(limit: Limit) -> Self {
        Self::Limited(limit)
    }
}

/// Which HTTP version the connection is for: it decides what ALPN offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    Http1,
    Http2,
}

impl From<UpstreamProtocol> for Wanted {
    fn from(protocol: UpstreamProtocol) -> Self {
        match protocol {
            UpstreamProtocol::Http1 | UpstreamProtocol::Passthrough { .. } => Self::Http1,
            UpstreamProtocol::Http2 => Self::Http2,
        }
    }
}

/// Connects on the router's own behalf, to see whether the endpoint is up.
pub(crate) async fn connect_to_check(
    endpoint: &Endpoint,
    timeout: Duration,
) -> Result<Stream, ConnectError> {
    // A resumed session would skip the verification of the router's certificate.
    let mutual = endpoint
        .tls
        .as_deref()
        .filter(|it| it.has_client_certificate());
    let mutual = mutual.map(UpstreamTls::with_own_sessions);
    let (tls, begun) = (mutual.as_ref().or(endpoint.tls.as_deref()), Instant::now());
    let mut stream = connect_with(
        endpoint,
        tls,
        endpoint.protocol.into(),
        timeout.into(),
        || (),
    )
    .await?;
    if let (Some(_), Stream::Tls(session)) = (&mutual, &mut stream) {
        // In TLS 1.3 the client finishes its handshake before the server has seen its certificate.
        let took = begun.elapsed();
        let wait = (took + REJECTION_WAIT).min(timeout.saturating_sub(took) / 4);
        match tokio::time::timeout(wait, session.fill_buf()).await {
            Ok(Ok([])) => return Err(ConnectError::rejected(&"connection closed")),
            Ok(Err(error)) => return Err(ConnectError::rejected(&error)),
            Ok(Ok(_)) | Err(_) => {}
        }
    }
    if endpoint.protocol.sends_proxy_header() {
        let header = proxy_protocol::write(None);
        stream.write_all(&header).await.map_err(ConnectError::Tcp)?;
    }
    Ok(stream)
}

/// How long a connection may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectTimeouts {
    pub(super) tcp: Duration,
    /// Including the handshakes of TLS and HTTP/2.
    pub(super) total: Duration,
}

impl ConnectTimeouts {
    /// If the only endpoint's host accepts the connection, the endpoint is slow and not gone, and giving up gains nothing.
    pub(super) fn of(upstream: &Upstream, connect: Duration) -> Self {
        let factor = match upstream.endpoints.len() {
            1 => ONLY_ENDPOINT_FACTOR,
            _ => 1,
        };
        Self {
            tcp: connect,
            total: connect.saturating_mul(factor),
        }
    }
}

impl From<Duration> for ConnectTimeouts {
    fn from(timeout: Duration) -> Self {
        Self {
            tcp: timeout,
            total: timeout,
        }
    }
}

/// Connects, TLS included.
pub(crate) async fn connect(
    endpoint: &Endpoint,
    wanted: Wanted,
    timeouts: impl Into<ConnectTimeouts>,
) -> Result<Stream, ConnectError> {
    connect_with(
        endpoint,
        endpoint.tls.as_deref(),
        wanted,
        timeouts.into(),
        || (),
    )
    .await
}

/// Calls `accepted` when the TCP connection is established.
pub(super) async fn connect_with(
    endpoint: &Endpoint,
    tls: Option<&UpstreamTls>,
    wanted: Wanted,
    timeouts: ConnectTimeouts,
    accepted: impl FnOnce(),
) -> Result<Stream, ConnectError> {
    let attempt = async {
        let tcp = tokio::time::timeout(timeouts.tcp, TcpStream::connect(endpoint.address))
            .await
            .map_err(|_| ConnectError::Timeout)?
            .map_err(ConnectError::Tcp)?;
        accepted();
        tcp.set_nodelay(true).map_err(ConnectError::Tcp)?;
        buffers::limit_unsent(&tcp).map_err(ConnectError::Tcp)?;
        // An HTTP/2 connection is always read, and its flow control is the bound.
        if wanted == Wanted::Http1 {
            buffers::limit_unread(&tcp).map_err(ConnectError::Tcp)?;
        }
        presence::watch(&tcp).map_err(ConnectError::Tcp)?;
        let Some(tls) = tls else {
            return Ok(Stream::Plain(tcp));
        };
        let config = match wanted {
            Wanted::Http1 => &tls.http1,
            Wanted::Http2 => &tls.http2,
        };
        let stream = TlsConnector::from(config.clone())
            .connect(tls.server_name.clone(), ReadAhead::new(tcp))
            .await
            .map_err(ConnectError::Tls)?;
        if wanted == Wanted::Http2 && stream.get_ref().1.alpn_protocol() != Some(b"h2") {
            return Err(ConnectError::no_http2());
        }
        Ok(Stream::Tls(Box::new(stream)))
    };
    tokio::time::timeout(timeouts.total, attempt)
        .await
        .unwrap_or(Err(ConnectError::Timeout))
}
