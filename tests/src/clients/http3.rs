//! An HTTP/3 client by the quinn and h3 crates.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use anyhow::{Result, anyhow};
use bytes::{Buf as _, Bytes};
use h3::client::{RequestStream, SendRequest};
use h3::error::{Code, StreamError};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Endpoint, TransportConfig};
use tokio::task::JoinHandle;

use super::http1::TlsClient;
use super::message::Interim;

/// A QUIC connection on a socket of its own, without HTTP.
#[derive(Clone, Debug)]
pub struct Quic {
    /// Rebind it to change the client's address.
    pub endpoint: Endpoint,
    /// The connection.
    pub connection: quinn::Connection,
}

/// An open connection. Clones share it.
#[derive(Clone)]
pub struct H3Connection {
    /// Its transport.
    pub quic: Quic,
    requests: SendRequest<h3_quinn::OpenStreams, Bytes>,
}

/// A response body. Dropping it cancels the request.
pub struct H3Body {
    stream: RequestStream<h3_quinn::RecvStream, Bytes>,
    upload: Option<JoinHandle<()>>,
    has_data_ended: bool,
    has_ended: bool,
}

/// Resets an upload that is dropped before its end; quinn would finish it.
struct Upload(Option<RequestStream<h3_quinn::SendStream<Bytes>, Bytes>>);

/// Whether [`H3Connection::send`] failed before it sent anything, because the server had announced the connection's end.
#[must_use]
pub fn is_unsent(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(StreamError::RemoteClosing { .. })
    )
}

impl Quic {
    /// Connects. `tls` must offer `h3`.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn connect(
        tls: &TlsClient,
        address: SocketAddr,
        name: &str,
        stream_window: u32,
    ) -> Result<Self> {
        let mut transport = TransportConfig::default();
        transport
            .stream_receive_window(stream_window.into())
            .max_idle_timeout(Some(Duration::from_secs(60).try_into()?));
        let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls.config())?));
        config.transport_config(transport.into());
        let own: IpAddr = match address {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let endpoint = Endpoint::client((own, 0).into())?;
        let connection = endpoint.connect_with(config, address, name)?.await?;
        Ok(Self {
            endpoint,
            connection,
        })
    }

    /// Closes the connection, and waits until the server has been told.
    pub async fn close(self) {
        self.connection.close(0_u8.into(), b"");
        self.endpoint.wait_idle().await;
    }
}

impl H3Connection {
    /// Starts HTTP/3.
    ///
    /// # Errors
    /// If the connection has ended.
    pub async fn new(quic: Quic) -> Result<Self> {
        let (mut driver, requests) =
            h3::client::new(h3_quinn::Connection::new(quic.connection.clone())).await?;
        tokio::spawn(async move { driver.wait_idle().await });
        Ok(Self { quic, requests })
    }

    /// Returns with the final response head, while the upload continues.
    ///
    /// # Errors
    /// If the stream or the connection ends before.
    pub async fn send<B>(&mut self, request: Request<B>) -> Result<Response<H3Body>>
    where
        B: Body<Data = Bytes, Error: Send> + Send + 'static,
    {
        let (mut head, body) = request.into_parts();
        let interim = head.extensions.remove::<Interim>();
        let (output, stream) = self
            .requests
            .send_request(Request::from_parts(head, ()))
            .await?
            .split();
        let upload = Upload(Some(output));
        let upload = Some(tokio::spawn(async { drop(upload.send(body).await) }));
        let mut body = H3Body {
            stream,
            upload,
            has_data_ended: false,
            has_ended: false,
        };
        loop {
            let response = body.stream.recv_response().await?;
            if !response.status().is_informational() {
                return Ok(response.map(|()| body));
            }
            if let Some(Interim(interim)) = &interim {
                let _ = interim.send(response);
            }
        }
    }
}

impl Upload {
    async fn send(mut self, body: impl Body<Data = Bytes>) -> Result<()> {
        let (stream, mut body) = (self.0.as_mut().expect("it is taken at the end"), pin!(body));
        while let Some(frame) = body.frame().await {
            match frame.map_err(|_| anyhow!("the body failed"))?.into_data() {
                Ok(data) => stream.send_data(data).await?,
                Err(frame) => {
                    stream
                        .send_trailers(frame.into_trailers().unwrap_or_default())
                        .await?
                }
            }
        }
        stream.finish().await?;
        self.0 = None;
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(stream) = &mut self.0 {
            stream.stop_stream(Code::H3_REQUEST_CANCELLED);
        }
    }
}

impl Body for H3Body {
    type Data = Bytes;
    type Error = StreamError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StreamError>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        if !self.has_data_ended
            && let Some(mut data) = ready!(self.stream.poll_recv_data(cx))?
        {
            return Poll::Ready(Some(Ok(Frame::data(data.copy_to_bytes(data.remaining())))));
        }
        self.has_data_ended = true;
        let trailers = ready!(self.stream.poll_recv_trailers(cx))?;
        // A complete response does not end the upload.
        (self.has_ended, self.upload) = (true, None);
        Poll::Ready(trailers.map(|it| Ok(Frame::trailers(it))))
    }
}

impl Drop for H3Body {
    fn drop(&mut self) {
        if let Some(upload) = &self.upload {
            upload.abort();
        }
    }
}
