//! An HTTP/2 client by the h2 crate, for what curl and h2load cannot do.

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{self, Poll, ready};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{Reason, RecvStream, SendStream};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Frame};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;

use crate::clients::http1::TlsClient;
use crate::clients::message::{Body, Interim};

/// An open connection.
#[derive(Debug)]
pub struct H2Connection {
    /// Opens streams.
    pub requests: SendRequest<Bytes>,
    /// Ends with the connection, `Ok` after an orderly GOAWAY.
    pub driver: JoinHandle<Result<(), h2::Error>>,
}

/// An answer with its whole body.
#[derive(Clone, Debug)]
pub struct H2Response {
    /// The status code.
    pub status: u16,
    /// The fields of its head.
    pub headers: http::HeaderMap,
    /// Its body.
    pub body: Vec<u8>,
    /// Its trailers.
    pub trailers: Option<http::HeaderMap>,
}

/// A response body. Dropping it cancels the request.
pub struct H2Body(RecvStream);

/// Whether the server's orderly GOAWAY excludes the request (RFC 9113, section 8.7).
#[must_use]
pub fn is_unprocessed(error: &anyhow::Error) -> bool {
    let mut errors = error
        .chain()
        .filter_map(|it| it.downcast_ref::<h2::Error>());
    errors.any(|it| it.is_go_away() && it.is_remote() && it.reason() == Some(Reason::NO_ERROR))
}

/// Runs a conversation to its end, within two minutes.
///
/// # Errors
/// Those of the conversation, and when it takes too long.
pub fn run<T>(conversation: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        match tokio::time::timeout(Duration::from_secs(120), conversation).await {
            Ok(result) => result,
            Err(_) => bail!("the HTTP/2 conversation did not end within two minutes"),
        }
    })
}

impl H2Connection {
    /// Connects, and insists that ALPN chooses h2.
    ///
    /// # Errors
    /// If the connection or a handshake fails.
    pub async fn open(tls: &TlsClient, address: SocketAddr, name: &str) -> Result<Self> {
        Self::open_as(&Builder::new(), tls, address, name).await
    }

    /// As [`H2Connection::open`], with settings of its own.
    ///
    /// # Errors
    /// If the connection or a handshake fails.
    pub async fn open_as(
        settings: &Builder,
        tls: &TlsClient,
        address: SocketAddr,
        name: &str,
    ) -> Result<Self> {
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        let name = ServerName::try_from(name.to_owned())?;
        let stream = TlsConnector::from(tls.config()).connect(name, tcp).await?;
        let chosen = stream.get_ref().1.alpn_protocol();
        if chosen != Some(b"h2") {
            bail!("ALPN chose {chosen:?} instead of h2");
        }
        let (requests, connection) = settings.handshake(stream).await?;
        let driver = async {
            match connection.await {
                // The server closed first, so the client's own GOAWAY and close_notify had no reader.
                Err(error)
                    if error
                        .get_io()
                        .is_some_and(|it| it.kind() == std::io::ErrorKind::BrokenPipe) =>
                {
                    Ok(())
                }
                result => result,
            }
        };
        Ok(Self {
            requests,
            driver: tokio::spawn(driver),
        })
    }

    /// Starts a request without a body.
    ///
    /// # Errors
    /// If the connection is closing.
    pub async fn start(&mut self, request: Request<()>) -> Result<ResponseFuture> {
        let mut ready = self.requests.clone().ready().await?;
        Ok(ready.send_request(request, true)?.0)
    }

    /// Returns with the final response head, while the upload continues.
    ///
    /// # Errors
    /// If the stream or the connection ends before.
    pub fn send(
        &self,
        request: Request<Body>,
    ) -> impl Future<Output = Result<Response<H2Body>>> + use<> {
        let requests = self.requests.clone();
        async move {
            let (mut head, body) = request.into_parts();
            let interim = head.extensions.remove::<Interim>();
            let request = Request::from_parts(head, ());
            let (mut response, mut stream) = requests
                .ready()
                .await?
                .send_request(request, body.is_end_stream())?;
            if !body.is_end_stream() {
                tokio::spawn(async move {
                    if upload(body, &mut stream).await.is_err() {
                        stream.send_reset(Reason::CANCEL);
                    }
                });
            }
            while let Some(Interim(interim)) = &interim
                && let Some(head) = poll_fn(|cx| response.poll_informational(cx)).await
            {
                let _ = interim.send(head?);
            }
            Ok(response.await?.map(H2Body))
        }
    }

    /// Asks for `https://HOST/PATH` and reads the answer.
    ///
    /// # Errors
    /// If the stream or the connection ends early.
    pub async fn get(&mut self, host: &str, path: &str) -> Result<H2Response> {
        let request = Request::get(format!("https://{host}{path}")).body(())?;
        read(self.start(request).await?).await
    }
}

/// Reads an answer to its end.
///
/// # Errors
/// If the stream ends early.
pub async fn read(response: ResponseFuture) -> Result<H2Response> {
    let (head, stream) = response
        .await
        .context("read the head of an answer")?
        .into_parts();
    let body = H2Body(stream).collect().await?;
    Ok(H2Response {
        status: head.status.as_u16(),
        headers: head.headers,
        trailers: body.trailers().cloned(),
        body: body.to_bytes().into(),
    })
}

async fn upload(mut body: Body, stream: &mut SendStream<Bytes>) -> Result<()> {
    while let Some(frame) = body.frame().await {
        let mut data = match frame?.into_data() {
            Ok(data) => data,
            Err(frame) => {
                return Ok(stream.send_trailers(frame.into_trailers().unwrap_or_default())?);
            }
        };
        while !data.is_empty() {
            stream.reserve_capacity(data.len());
            while stream.capacity() == 0 {
                poll_fn(|cx| stream.poll_capacity(cx))
                    .await
                    .context("the stream is closed")??;
            }
            stream.send_data(data.split_to(stream.capacity().min(data.len())), false)?;
        }
    }
    Ok(stream.send_data(Bytes::new(), true)?)
}

impl hyper::body::Body for H2Body {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if let Some(data) = ready!(self.0.poll_data(cx)).transpose()? {
            self.0.flow_control().release_capacity(data.len())?;
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        Poll::Ready(ready!(self.0.poll_trailers(cx))?.map(|it| Ok(Frame::trailers(it))))
    }
}
