//! One client for all three versions of HTTP.

use std::net::SocketAddr;
use std::pin::Pin;

use anyhow::{Result, bail};
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Body as _;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::http1::TlsClient;
use super::http2::{self, H2Connection};
use super::http3::{self, H3Connection, Quic};
pub use super::message::Body;
use super::message::Interim;
use crate::ca::Ca;

const STREAM_WINDOW: u32 = 1 << 20;

/// A version of HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// HTTP/1.1.
    H1,
    /// HTTP/2.
    H2,
    /// HTTP/3.
    H3,
}

impl Version {
    /// All three.
    pub const ALL: [Self; 3] = [Self::H1, Self::H2, Self::H3];

    /// A TLS client that offers only this version.
    #[must_use]
    pub fn tls(self, ca: &Ca) -> TlsClient {
        let alpn = match self {
            Self::H1 => "http/1.1",
            Self::H2 => "h2",
            Self::H3 => "h3",
        };
        TlsClient::new(ca, &[alpn])
    }
}

/// A response extension with the trailers of a body that was read to its end.
#[derive(Clone, Debug)]
pub struct Trailers(pub HeaderMap);

/// The final response to a request that has been started.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response<Body>>> + Send>>;

/// An open connection.
pub enum Client {
    /// Of HTTP/1.1.
    H1(http1::SendRequest<Body>),
    /// Of HTTP/2.
    H2(H2Connection),
    /// Of HTTP/3.
    H3(H3Connection),
}

/// A body of known length.
pub fn body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(Into::into).boxed_unsync()
}

/// Whether a request failed because of a GOAWAY that excludes it. A browser sends such a request on a new connection.
#[must_use]
pub fn is_unprocessed(error: &anyhow::Error) -> bool {
    http2::is_unprocessed(error) || http3::is_unsent(error)
}

/// Reads the whole body, and adds [`Trailers`] if there are any.
///
/// # Errors
/// If the response is incomplete.
pub async fn collect(response: Response<Body>) -> Result<Response<Bytes>> {
    let (mut head, body) = response.into_parts();
    let body = body.collect().await?;
    if let Some(trailers) = body.trailers() {
        head.extensions.insert(Trailers(trailers.clone()));
    }
    Ok(Response::from_parts(head, body.to_bytes()))
}

impl Client {
    /// Connects with the version that `tls` offers.
    ///
    /// # Errors
    /// If a handshake fails.
    pub async fn open(tls: &TlsClient, address: SocketAddr, name: &str) -> Result<Self> {
        let config = tls.config();
        Ok(match config.alpn_protocols.concat().as_slice() {
            b"http/1.1" => {
                let tcp = TcpStream::connect(address).await?;
                tcp.set_nodelay(true)?;
                let stream = TlsConnector::from(config).connect(name.to_owned().try_into()?, tcp);
                let (sender, connection) = http1::handshake(TokioIo::new(stream.await?)).await?;
                tokio::spawn(connection);
                Self::H1(sender)
            }
            b"h2" => {
                let mut settings = h2::client::Builder::new();
                settings
                    .initial_window_size(STREAM_WINDOW)
                    .initial_connection_window_size(16 * STREAM_WINDOW);
                Self::H2(H2Connection::open_as(&settings, tls, address, name).await?)
            }
            b"h3" => {
                let quic = Quic::connect(tls, address, name, STREAM_WINDOW).await?;
                Self::H3(H3Connection::new(quic).await?)
            }
            _ => bail!("the TLS client must offer exactly one version of HTTP"),
        })
    }

    /// Starts a request with an absolute URL. HTTP/1.1 first waits for the previous one to end.
    ///
    /// # Errors
    /// If the connection is closed.
    pub async fn start(&mut self, mut request: Request<Body>) -> Result<ResponseFuture> {
        if let Some(length @ 1..) = request.body().size_hint().exact() {
            let header = request.headers_mut().entry(CONTENT_LENGTH);
            header.or_insert(length.into());
        }
        Ok(match self {
            Self::H1(sender) => {
                sender.ready().await?;
                let response = sender.send_request(for_http1(request)?);
                Box::pin(async { Ok(response.await?.map(boxed)) })
            }
            Self::H2(connection) => {
                let response = connection.send(request);
                Box::pin(async { Ok(response.await?.map(boxed)) })
            }
            Self::H3(connection) => {
                let mut connection = connection.clone();
                Box::pin(async move { Ok(connection.send(request).await?.map(boxed)) })
            }
        })
    }

    /// Sends a request with an absolute URL, and returns with the response head.
    ///
    /// # Errors
    /// If there is none.
    pub async fn send(&mut self, request: Request<Body>) -> Result<Response<Body>> {
        self.start(request).await?.await
    }

    /// As [`Self::send`], with the whole body.
    ///
    /// # Errors
    /// If the response is incomplete.
    pub async fn exchange(&mut self, request: Request<Body>) -> Result<Response<Bytes>> {
        collect(self.send(request).await?).await
    }

    /// As [`Self::exchange`], for a GET.
    ///
    /// # Errors
    /// If the response is incomplete.
    pub async fn get(&mut self, url: &str) -> Result<Response<Bytes>> {
        self.exchange(Request::get(url).body(body(""))?).await
    }

    /// Call this before the runtime ends. No kernel closes a QUIC connection, so a draining server would wait for it.
    pub async fn close(self) {
        if let Self::H3(connection) = self {
            connection.quic.close().await;
        }
    }
}

fn for_http1(mut request: Request<Body>) -> Result<Request<Body>> {
    let url = std::mem::take(request.uri_mut()).into_parts();
    if let (Some(authority), Some(path)) = (url.authority, url.path_and_query) {
        request
            .headers_mut()
            .insert(HOST, authority.as_str().parse()?);
        *request.uri_mut() = path.into();
    }
    if let Some(Interim(interim)) = request.extensions_mut().remove() {
        hyper::ext::on_informational(&mut request, move |received| {
            let mut response = Response::new(());
            *response.status_mut() = received.status();
            *response.headers_mut() = received.headers().clone();
            let _ = interim.send(response);
        });
    }
    Ok(request)
}

fn boxed<B>(body: B) -> Body
where
    B: hyper::body::Body<Data = Bytes, Error: Into<anyhow::Error>> + Send + 'static,
{
    body.map_err(Into::into).boxed_unsync()
}
