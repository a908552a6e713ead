//! TLS records of a client's connection, sent in batches.
//!
//! tokio-rustls makes a system call for every write. Here a write only encrypts, and the records
//! leave together on a flush or when the batch is full: a 64 KiB response takes one system call.
//!
//! A client can decrypt only whole records, and a full one exceeds TCP's initial congestion window. So records are small while
//! that window is: at the start of a connection, and after a pause.

use std::io::{self, IoSlice, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use smallvec::SmallVec;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;

use crate::system::fairness;
use crate::worker::{ClientSocket, MOST_BYTES, READ_BYTES};

/// The most ciphertext that waits for a client: one read of a body, and the head before it.
const BATCH_BYTES: usize = MOST_BYTES + READ_BYTES;

/// With TLS's overhead, this fits into one IPv6 packet of 1,500 bytes, so a client can decrypt each packet as it arrives.
const SMALL_RECORD_BYTES: usize = 1369;

/// A TLS stream whose writes wait for a flush.
pub(crate) struct Batched(TlsStream<ClientSocket>);

impl Batched {
    pub(crate) fn new(mut stream: TlsStream<ClientSocket>) -> Self {
        stream.get_mut().1.set_buffer_limit(Some(BATCH_BYTES));
        Self(stream)
    }

    /// Returns how much the batch has taken.
    #[inline]
    fn encrypt(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        let (socket, session) = self.0.get_mut();
        let offered: usize = bufs.iter().map(|buf| buf.len()).sum();
        if offered <= SMALL_RECORD_BYTES || !socket.is_window_small() {
            return session.writer().write_vectored(bufs);
        }
        let mut written = 0;
        let mut record = SmallVec::<IoSlice<'_>, 4>::new();
        let mut record_bytes = 0;
        for mut rest in bufs.iter().map(|buf| &**buf) {
            while !rest.is_empty() {
                let part;
                (part, rest) = rest.split_at(rest.len().min(SMALL_RECORD_BYTES - record_bytes));
                record.push(IoSlice::new(part));
                record_bytes += part.len();
                if record_bytes == SMALL_RECORD_BYTES || written + record_bytes == offered {
                    let taken = session.writer().write_vectored(&record)?;
                    written += taken;
                    if taken < record_bytes {
                        return Ok(written);
                    }
                    record.clear();
                    record_bytes = 0;
                }
            }
        }
        Ok(written)
    }
}

impl AsyncWrite for Batched {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut written = 0;
        // A task that its timer wakes must not refill a full batch before that has left: the timers of many slow downloads
        // fire in one tick, and their work would add up to a pause for every other client.
        if !self.0.get_ref().0.is_batch_full() {
            written = self.encrypt(bufs)?;
        }
        if written == 0 {
            self.0.get_ref().0.set_batch_full(true);
            ready!(self.as_mut().poll_flush(cx))?;
            written = self.encrypt(bufs)?;
        }
        self.0.get_ref().0.count_encrypted(written);
        fairness::charge(written, cx);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.0).poll_flush(cx))?;
        self.0.get_ref().0.set_batch_full(false);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

impl AsyncRead for Batched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncBufRead for Batched {
    fn poll_fill_buf(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        Pin::new(&mut self.get_mut().0).poll_fill_buf(cx)
    }

    fn consume(mut self: Pin<&mut Self>, amount: usize) {
        Pin::new(&mut self.0).consume(amount);
    }
}
