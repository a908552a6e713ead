//! The client of [`super::any`], for tests without a runtime.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{LazyLock, mpsc};
use std::task::{Context, Poll};
use std::thread;

use anyhow::{Result, anyhow};
use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Frame;
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;

use super::any::{self, Body, body};
use super::http1::TlsClient;
use super::message::Interim;
use crate::wait::PATIENCE;

/// Drives all connections, also between calls.
static RUNTIME: LazyLock<Handle> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a test can start a runtime");
    let handle = runtime.handle().clone();
    thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    handle
});

fn wait<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    RUNTIME.block_on(async { tokio::time::timeout(PATIENCE, future).await? })
}

/// An open connection.
pub struct Client(any::Client);

/// A response body. Dropping it cancels the request.
pub struct Download {
    body: Body,
    unread: Bytes,
    /// An HTTP/3 connection closes with its last client.
    _connection: Option<Client>,
}

/// A request whose final response has not been read. Its client must stay open.
pub struct Pending {
    interim: mpsc::Receiver<Response<()>>,
    response: JoinHandle<Result<Response<Body>>>,
}

impl Client {
    /// Connects with the version that `tls` offers.
    ///
    /// # Errors
    /// If a handshake fails.
    pub fn open(tls: &TlsClient, address: SocketAddr, name: &str) -> Result<Self> {
        wait(any::Client::open(tls, address, name)).map(Self)
    }

    /// Sends the connection's last request, and returns with the response head.
    ///
    /// # Errors
    /// If there is none.
    pub fn download(mut self, url: &str) -> Result<Response<Download>> {
        let response = self.start(Request::get(url).body(body(""))?)?.head()?;
        Ok(response.map(|download| Download {
            _connection: Some(self),
            ..download
        }))
    }

    /// Starts a request with an absolute URL.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn start(&mut self, mut request: Request<Body>) -> Result<Pending> {
        let (sender, interim) = mpsc::channel();
        request.extensions_mut().insert(Interim(sender));
        let response = RUNTIME.spawn(wait(self.0.start(request))?);
        Ok(Pending { interim, response })
    }

    /// Sends a request with an absolute URL, and reads the whole response.
    ///
    /// # Errors
    /// If the response is incomplete.
    pub fn exchange(&mut self, request: Request<Body>) -> Result<Response<Bytes>> {
        wait(self.0.exchange(request))
    }

    /// As [`Self::exchange`], for a GET.
    ///
    /// # Errors
    /// If the response is incomplete.
    pub fn get(&mut self, url: &str) -> Result<Response<Bytes>> {
        wait(self.0.get(url))
    }
}

impl Pending {
    /// The next interim (1xx) response.
    ///
    /// # Errors
    /// If the final response comes instead, or none.
    pub fn interim(&self) -> Result<Response<()>> {
        Ok(self.interim.recv_timeout(PATIENCE)?)
    }

    /// Returns with the head of the final response.
    ///
    /// # Errors
    /// If there is none.
    pub fn head(self) -> Result<Response<Download>> {
        let response = wait(async { self.response.await? })?;
        Ok(response.map(|body| Download {
            body,
            unread: Bytes::new(),
            _connection: None,
        }))
    }

    /// Reads the whole final response.
    ///
    /// # Errors
    /// If it is incomplete.
    pub fn response(self) -> Result<Response<Bytes>> {
        wait(async { any::collect(self.response.await??).await })
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let frame = wait(async { self.body.frame().await.transpose() });
            let Some(frame) = frame.map_err(io::Error::other)? else {
                return Ok(0);
            };
            self.unread = frame.into_data().unwrap_or_default();
        }
        let count = buffer.len().min(self.unread.len());
        buffer[..count].copy_from_slice(&self.unread.split_to(count));
        Ok(count)
    }
}

/// A request body of unknown length. At an empty chunk it stalls for ever.
pub fn upload(chunks: impl IntoIterator<Item = Bytes, IntoIter: Send + Unpin + 'static>) -> Body {
    Upload(chunks.into_iter().peekable()).boxed_unsync()
}

struct Upload<I: Iterator>(std::iter::Peekable<I>);

impl<I: Iterator<Item = Bytes> + Unpin> hyper::body::Body for Upload<I> {
    type Data = Bytes;
    type Error = anyhow::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>>>> {
        if self.0.peek().is_some_and(Bytes::is_empty) {
            return Poll::Pending;
        }
        Poll::Ready(self.0.next().map(|it| Ok(Frame::data(it))))
    }
}

/// Writes a request body while its request runs. Dropping it ends the body.
pub struct Uploader(UnboundedSender<Result<Frame<Bytes>>>);

struct Uploaded(UnboundedReceiver<Result<Frame<Bytes>>>);

/// A request body of unknown length, and its writer. What is written after the request has failed is discarded.
#[must_use]
pub fn uploader() -> (Uploader, Body) {
    let (sender, receiver) = unbounded_channel();
    (Uploader(sender), Uploaded(receiver).boxed_unsync())
}

impl Uploader {
    /// Sends data.
    pub fn send(&self, data: impl Into<Bytes>) {
        let _ = self.0.send(Ok(Frame::data(data.into())));
    }

    /// Sends the last data.
    pub fn finish(self, data: impl Into<Bytes>) {
        self.send(data);
    }

    /// Ends the body with trailers. Over HTTP/1.1, the request's `Trailer` header must name them.
    pub fn trailers(self, trailers: HeaderMap) {
        let _ = self.0.send(Ok(Frame::trailers(trailers)));
    }

    /// Resets the stream, or closes an HTTP/1.1 connection.
    pub fn cancel(self) {
        let _ = self.0.send(Err(anyhow!("the upload was cancelled")));
    }
}

impl hyper::body::Body for Uploaded {
    type Data = Bytes;
    type Error = anyhow::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>>>> {
        self.0.poll_recv(cx)
    }
}
