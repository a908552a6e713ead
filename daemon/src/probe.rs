//! HTTP health checks: a GET on a connection that the caller has opened. The response's body is not read.

use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::Empty;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

const MAX_HEAD_BYTES: u32 = 32 << 10;

/// Why a server is not healthy.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The path or the host cannot be put into a request.
    #[error("invalid health check path: {0}")]
    Request(#[from] http::Error),
    /// The connection failed, or the response is not HTTP.
    #[error("no response: {0}")]
    Http(#[from] hyper::Error),
    /// The status is not between 200 and 399.
    #[error("responded with {0}")]
    Status(StatusCode),
}

/// Requests `path` over HTTP/1.1.
///
/// # Errors
/// The server is not healthy.
pub async fn http1(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    host: &str,
    path: &str,
    user_agent: &str,
) -> Result<(), Error> {
    let request = get(path, user_agent)
        .header(header::HOST, host)
        .header(header::CONNECTION, "close")
        .body(Empty::<Bytes>::new())?;
    let (mut sender, connection) = http1::Builder::new()
        .max_buf_size(MAX_HEAD_BYTES as usize)
        .handshake(TokioIo::new(stream))
        .await?;
    check(sender.send_request(request), connection).await
}

/// Requests `url` over HTTP/2.
///
/// # Errors
/// The server is not healthy.
pub async fn http2(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    url: &str,
    user_agent: &str,
) -> Result<(), Error> {
    let request = get(url, user_agent).body(Empty::<Bytes>::new())?;
    let (mut sender, connection) = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .max_header_list_size(MAX_HEAD_BYTES)
        .handshake(TokioIo::new(stream))
        .await?;
    check(sender.send_request(request), connection).await
}

fn get(target: &str, user_agent: &str) -> http::request::Builder {
    Request::get(target)
        .header(header::USER_AGENT, user_agent)
        .header(header::ACCEPT, "*/*")
}

/// Drives the connection until the response's head has arrived.
async fn check<B>(
    response: impl Future<Output = hyper::Result<http::Response<B>>>,
    connection: impl Future<Output = hyper::Result<()>>,
) -> Result<(), Error> {
    tokio::pin!(response);
    let status = tokio::select! {
        biased;
        response = &mut response => response?.status(),
        closed = connection => {
            closed?;
            // The connection may have delivered the response as it closed.
            response.await?.status()
        }
    };
    match status.as_u16() {
        200..=399 => Ok(()),
        _ => Err(Error::Status(status)),
    }
}
