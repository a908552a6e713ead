//! One client for all three versions of HTTP.

use std::net::SocketAddr;

use anyhow::Result;
use bytes::Bytes;
use http::header::HOST;
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::http1::TlsClient;
use super::http3::{H3Connection, Quic};
use crate::ca::Ca;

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
}

/// A request or response body.
pub type Body = UnsyncBoxBody<Bytes, anyhow::Error>;

/// An open connection.
pub enum Client {
    /// Of HTTP/1.1.
    H1(http1::SendRequest<Body>),
    /// Of HTTP/2.
    H2(http2::SendRequest<Body>),
    /// Of HTTP/3.
    H3(H3Connection),
}

/// A body of known length.
pub fn body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(Into::into).boxed_unsync()
}

impl Client {
    /// Connects.
    ///
    /// # Errors
    /// If a handshake fails.
    pub async fn open(version: Version, ca: &Ca, address: SocketAddr, name: &str) -> Result<Self> {
        let tls = |alpn| TlsClient::new(ca, &[alpn]);
        let tcp = async |alpn| {
            let tcp = TcpStream::connect(address).await?;
            tcp.set_nodelay(true)?;
            let stream =
                TlsConnector::from(tls(alpn).config()).connect(name.to_owned().try_into()?, tcp);
            anyhow::Ok(TokioIo::new(stream.await?))
        };
        Ok(match version {
            Version::H1 => {
                let (sender, connection) = http1::handshake(tcp("http/1.1").await?).await?;
                tokio::spawn(connection);
                Self::H1(sender)
            }
            Version::H2 => {
                let (sender, connection) =
                    http2::handshake(TokioExecutor::new(), tcp("h2").await?).await?;
                tokio::spawn(connection);
                Self::H2(sender)
            }
            Version::H3 => Self::H3(
                H3Connection::new(Quic::connect(&tls("h3"), address, name, 1 << 20).await?).await?,
            ),
        })
    }

    /// Sends a request with an absolute URL, and returns with the response head.
    ///
    /// # Errors
    /// If there is none.
    pub async fn send(&mut self, mut request: Request<Body>) -> Result<Response<Body>> {
        let boxed = |it: hyper::body::Incoming| it.map_err(Into::into).boxed_unsync();
        Ok(match self {
            Self::H1(sender) => {
                let url = std::mem::take(request.uri_mut()).into_parts();
                if let (Some(authority), Some(path)) = (url.authority, url.path_and_query) {
                    request
                        .headers_mut()
                        .insert(HOST, authority.as_str().parse()?);
                    *request.uri_mut() = path.into();
                }
                sender.ready().await?;
                sender.send_request(request).await?.map(boxed)
            }
            Self::H2(sender) => sender.send_request(request).await?.map(boxed),
            Self::H3(connection) => connection
                .send(request)
                .await?
                .map(|it| it.map_err(Into::into).boxed_unsync()),
        })
    }

    /// As [`Self::send`], with the whole body.
    ///
    /// # Errors
    /// If the response is incomplete.
    pub async fn exchange(&mut self, request: Request<Body>) -> Result<Response<Bytes>> {
        let (head, body) = self.send(request).await?.into_parts();
        Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
    }

    /// As [`Self::exchange`], for a GET.
    ///
    /// # Errors
    /// If the response is incomplete.
    pub async fn get(&mut self, url: &str) -> Result<Response<Bytes>> {
        self.exchange(Request::get(url).body(body(""))?).await
    }
}
