//! A client's socket that can stall, so that what was sent over some time arrives at once.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

/// Must be read and written by one task, because the timer wakes only one.
pub(super) struct StallingStream {
    pub(super) tcp: TcpStream,
    pub(super) stall: Stall,
}

/// The timer that a [`StallingStream`] waits for. Clones share it.
#[derive(Clone)]
pub(super) struct Stall(Arc<Mutex<Pin<Box<Sleep>>>>);

impl Stall {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Box::pin(sleep(Duration::ZERO)))))
    }

    pub(super) fn start(&self, duration: Duration) {
        let mut timer = self.0.lock().expect("no holder panics");
        timer.as_mut().reset(Instant::now() + duration);
    }

    fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut timer = self.0.lock().expect("no holder panics");
        timer.as_mut().poll(context)
    }
}

impl AsyncRead for StallingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.stall.poll(context));
        Pin::new(&mut self.tcp).poll_read(context, buffer)
    }
}

impl AsyncWrite for StallingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.stall.poll(context));
        Pin::new(&mut self.tcp).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(context)
    }
}
