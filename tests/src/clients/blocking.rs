//! The client of [`super::any`], for tests without a runtime.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};
use std::thread;

use anyhow::Result;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Frame;
use tokio::runtime::{Builder, Handle};

use super::any::{self, Body, Version, body};
use crate::ca::Ca;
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
    _connection: Client,
}

impl Client {
    /// Connects.
    ///
    /// # Errors
    /// If a handshake fails.
    pub fn open(version: Version, ca: &Ca, address: SocketAddr, name: &str) -> Result<Self> {
        wait(any::Client::open(version, ca, address, name)).map(Self)
    }

    /// Sends the connection's last request, and returns with the response head.
    ///
    /// # Errors
    /// If there is none.
    pub fn download(mut self, url: &str) -> Result<Response<Download>> {
        let response = wait(self.0.send(Request::get(url).body(body(""))?))?;
        Ok(response.map(|body| Download {
            body,
            unread: Bytes::new(),
            _connection: self,
        }))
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
