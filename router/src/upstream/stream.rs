//! A connection to an endpoint, in plain text or under TLS.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use super::read_ahead::ReadAhead;
use crate::limits::buffers;
use crate::system::fairness;

/// A connection to an endpoint.
pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<ReadAhead<TcpStream>>>),
}

impl Stream {
    /// Bounds what is read below TLS beyond what the caller asks for.
    #[inline]
    pub(crate) fn limit_read_ahead(&mut self, bytes: usize) {
        if let Self::Tls(tls) = self {
            tls.get_mut().0.limit = bytes;
        }
    }

    /// What waits in the kernel and below TLS, in both directions.
    pub(crate) fn buffered_bytes(&mut self) -> usize {
        let in_kernel = buffers::queued_bytes(self.tcp());
        let Self::Tls(tls) = self else {
            return in_kernel;
        };
        let (io, session) = tls.get_mut();
        // All records that were read have been processed, so this only reports the state.
        let in_tls = session.process_new_packets().map_or(0, |it| {
            it.plaintext_bytes_to_read() + it.tls_bytes_to_write()
        });
        in_kernel + in_tls + io.buffered_bytes()
    }

    /// The connection below TLS.
    pub(crate) fn tcp(&self) -> &TcpStream {
        match self {
            Self::Plain(tcp) => tcp,
            Self::Tls(tls) => &tls.get_ref().0.io,
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let _ = buffers::limit_orphan_time(self.tcp());
    }
}

macro_rules! either {
    ($self:expr, $stream:ident => $call:expr) => {
        match $self.get_mut() {
            Stream::Plain($stream) => $call,
            Stream::Tls($stream) => $call,
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buf.remaining();
        let read = either!(self, s => Pin::new(s).poll_read(cx, buf));
        fairness::charge(room - buf.remaining(), cx);
        match read {
            // Many servers close without close_notify. As in NGINX, that is an ordinary end of the
            // stream: HTTP's own framing tells whether the response is complete.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(()))
            }
            other => other,
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        either!(self, s => Pin::new(s).poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(self, s => Pin::new(s).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, s => Pin::new(s).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, s => Pin::new(s).poll_shutdown(cx))
    }
}
