//! Writes and verifies bodies, for clients and endpoints alike.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{self, Poll};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::HeaderMap;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use super::model::{Flow, Pace};

/// A prime, so that no lost or repeated buffer lines up with the pattern again.
const PERIOD: usize = 1_000_003;

/// Two periods of noise, so that a slice can start anywhere in the first.
static PATTERN: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut noise = vec![0; PERIOD];
    fastrand::Rng::with_seed(0).fill(&mut noise);
    noise.repeat(2)
});

pub(super) type Sender = mpsc::Sender<Frame<Bytes>>;

/// A body that is read.
pub(super) trait Received:
    Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static> + Unpin
{
}

impl Received for hyper::body::Incoming {}
impl Received for crate::clients::http3::H3Body {}

/// A body that ends when its [`Sender`] is dropped. The default is no body.
#[derive(Default)]
pub(super) struct Outgoing(Option<mpsc::Receiver<Frame<Bytes>>>);

impl Outgoing {
    pub(super) fn channel() -> (Sender, Self) {
        let (sender, receiver) = mpsc::channel(1);
        (sender, Self(Some(receiver)))
    }
}

impl Body for Outgoing {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match &mut self.0 {
            Some(frames) => frames.poll_recv(context).map(|it| it.map(Ok)),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}

/// A position in the bytes of one flow.
pub(super) struct Payload {
    id: u32,
    flow: Flow,
    offset: usize,
    pauses: usize,
}

impl Payload {
    pub(super) fn new(id: u32, flow: Flow) -> Self {
        Self {
            id,
            flow,
            offset: 0,
            pauses: 0,
        }
    }

    /// Stops early if the exchange has ended. The reader reports that.
    pub(super) async fn send(mut self, body: &Sender) {
        while let Some(piece) = self.next_piece().await {
            if body.send(Frame::data(piece.into())).await.is_err() {
                return;
            }
        }
    }

    /// Reads the flow's bytes, but not the end of the body.
    pub(super) async fn receive(mut self, body: &mut impl Received) -> Result<()> {
        while self.offset < self.flow.bytes {
            self.pause(self.flow.reader).await;
            let frame = body.frame().await.with_context(|| self.cut())?;
            let frame = frame.with_context(|| self.cut())?;
            self.verify(frame.data_ref().with_context(|| self.cut())?)?;
        }
        Ok(())
    }

    /// Reads the whole body, and returns its trailers.
    pub(super) async fn receive_to_end(self, mut body: impl Received) -> Result<Option<HeaderMap>> {
        self.receive(&mut body).await?;
        let rest = body.collect().await.context("read the end of the body")?;
        let trailers = rest.trailers().cloned();
        ensure!(rest.to_bytes().is_empty(), "the body is too long");
        Ok(trailers)
    }

    /// Sends this payload while it receives another.
    pub(super) async fn swap(
        mut self,
        mut incoming: Self,
        tunnel: &mut TokioIo<Upgraded>,
    ) -> Result<()> {
        let (mut reader, mut writer) = tokio::io::split(tunnel);
        let send = async {
            while let Some(piece) = self.next_piece().await {
                writer.write_all(piece).await?;
                writer.flush().await?;
            }
            anyhow::Ok(())
        };
        let receive = async {
            let mut buffer = vec![0; 65_536];
            while incoming.offset < incoming.flow.bytes {
                incoming.pause(incoming.flow.reader).await;
                let wanted = buffer.len().min(incoming.flow.bytes - incoming.offset);
                let count = reader.read(&mut buffer[..wanted]).await?;
                ensure!(count > 0, incoming.cut());
                incoming.verify(&buffer[..count])?;
            }
            Ok(())
        };
        tokio::try_join!(send, receive).map(drop)
    }

    async fn next_piece(&mut self) -> Option<&'static [u8]> {
        self.pause(self.flow.writer).await;
        let piece = self.advance(self.flow.piece_bytes);
        (!piece.is_empty()).then_some(piece)
    }

    fn verify(&mut self, received: &[u8]) -> Result<()> {
        let offset = self.offset;
        ensure!(
            received == self.advance(received.len()),
            "wrong bytes after offset {offset}"
        );
        Ok(())
    }

    fn advance(&mut self, most_bytes: usize) -> &'static [u8] {
        let start = (self.id as usize * 7_919 + self.offset) % PERIOD;
        let length = most_bytes.min(self.flow.bytes - self.offset);
        self.offset += length;
        &PATTERN[start..][..length]
    }

    async fn pause(&mut self, pace: Pace) {
        if self.pauses < pace.pauses && self.offset * pace.pauses >= self.pauses * self.flow.bytes {
            self.pauses += 1;
            tokio::time::sleep(Duration::from_millis(pace.each_ms)).await;
        }
    }

    fn cut(&self) -> String {
        format!("cut after {} of {} bytes", self.offset, self.flow.bytes)
    }
}
