//! HTTP health checks: a GET on a connection that the caller has opened.

use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::Empty;
use hyper::body::Incoming;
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
    read_http1(stream, host, path, user_agent, judge).await?
}

/// Requests `path` over HTTP/1.1, and passes the response to `read`, whatever its status is.
///
/// # Errors
/// There is no response.
pub async fn read_http1<F: Future>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    host: &str,
    path: &str,
    user_agent: &str,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> Result<F::Output, Error> {
    let request = get(path, user_agent)
        .header(header::HOST, host)
        .header(header::CONNECTION, "close")
        .body(Empty::<Bytes>::new())?;
    let (mut sender, connection) = http1::Builder::new()
        .max_buf_size(MAX_HEAD_BYTES as usize)
        .handshake(TokioIo::new(stream))
        .await?;
    let response = sender.send_request(request);
    drive(async { Ok(read(response.await?).await) }, connection).await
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
    judge(drive(sender.send_request(request), connection).await?).await
}

fn get(target: &str, user_agent: &str) -> http::request::Builder {
    Request::get(target)
        .header(header::USER_AGENT, user_agent)
        .header(header::ACCEPT, "*/*")
}

/// Drives the connection until the exchange is complete.
async fn drive<T>(
    exchange: impl Future<Output = hyper::Result<T>>,
    connection: impl Future<Output = hyper::Result<()>>,
) -> Result<T, Error> {
    tokio::pin!(exchange);
    Ok(tokio::select! {
        biased;
        result = &mut exchange => result?,
        // The connection may have delivered the response as it closed.
        closed = connection => exchange.await.map_err(|error| closed.err().unwrap_or(error))?,
    })
}

async fn judge(response: Response<Incoming>) -> Result<(), Error> {
    let status = response.status();
    match status.as_u16() {
        200..=399 => Ok(()),
        _ => Err(Error::Status(status)),
    }
}
