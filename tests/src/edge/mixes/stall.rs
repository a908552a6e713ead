//! A client's socket that can stall, so that what was sent over some time arrives at once.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use crate::stopwatch::Stopwatch;

/// Must be read and written by one task, because the timer wakes only one.
pub(super) struct StallingStream {
    pub(super) tcp: TcpStream,
    pub(super) stall: Stall,
}

/// Stalls a [`StallingStream`], and notices when its peer stalls. Clones share their state.
#[derive(Clone)]
pub(super) struct Stall(Arc<Mutex<State>>);

struct State {
    timer: Pin<Box<Sleep>>,
    last_read: Stopwatch,
}

impl Stall {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(State {
            timer: Box::pin(sleep(Duration::ZERO)),
            last_read: Stopwatch::start(),
        })))
    }

    pub(super) fn start(&self, duration: Duration) {
        self.state().timer.as_mut().reset(Instant::now() + duration);
    }

    pub(super) fn note_input(&self) {
        self.state().last_read = Stopwatch::start();
    }

    /// The time since something was received.
    pub(super) fn silence(&self) -> Duration {
        self.state().last_read.elapsed()
    }

    fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        self.state().timer.as_mut().poll(context)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }
}

impl AsyncRead for StallingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.stall.poll(context));
        let result = ready!(Pin::new(&mut self.tcp).poll_read(context, buffer));
        self.stall.state().last_read = Stopwatch::start();
        Poll::Ready(result)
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
