//! Moves bytes both ways between two connections.
//!
//! Small amounts are copied, which takes fewer system calls; bulk without a TLS tunnel goes through a pipe with splice(2). A worker has one
//! buffer and one pipe for all of its connections, and both are empty between calls: what the receiver does not take at
//! once moves to a buffer of that connection. So a connection needs no more descriptors, and no memory while it is idle.
//!
//! A side sees an ordinary close only if the other side has closed in the ordinary way. Every other end is a reset, so that
//! nobody takes half a transfer for the whole. Both sockets are set to reset on close from the start, which also covers
//! a relay that is dropped and a router that is killed.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use config::router::Timeouts;
use nix::fcntl::SpliceFFlags;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

use super::delivery::until_delivered;
use crate::forward::failure::Failure;
use crate::forward::transfer::{Awaited, Probe, Transfer};
use crate::limits::buffers;
use crate::system::fairness;
use crate::upstream::Stream;
use crate::worker::ClientSocket;

/// The most that one read copies. A read that fills it switches to splice.
pub(super) const COPY_BYTES: usize = 16 << 10;

/// The most that one splice moves, and so the most that is kept for a slow receiver.
const SPLICE_BYTES: usize = 64 << 10;

/// A splice that moves less switches back to copying; HAProxy has the same threshold.
const LEAST_SPLICED: usize = 4 << 10;

type Pipe = (PipeReader, PipeWriter);

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; COPY_BYTES]);
    /// Taken out for use, and put back only when it is empty: its bytes can never reach another connection.
    static PIPE: Cell<Option<Pipe>> = const { Cell::new(None) };
}

/// Relays until both directions have ended, a side resets, or nothing moves for too long. `reply` is what the endpoint has
/// sent so far. `count` is given the bytes from the client and from the endpoint as they move, and the endpoint's socket.
pub(super) async fn relay(
    socket: &ClientSocket,
    endpoint: &mut Stream,
    reply: Vec<u8>,
    transfer: &mut Transfer<'_>,
    timeouts: &Timeouts,
    mut count: impl FnMut(u64, u64, &TcpStream),
) -> Result<(), Failure> {
    let (mut up, mut down) = (Direction::new(Vec::new()), Direction::new(reply));
    reset_on_close(&socket.tcp(), true);
    reset_on_close(endpoint.tcp(), true);
    let ended = poll_fn(|cx| {
        if socket.is_reset() {
            return Poll::Ready(Err(Failure::Evicted));
        }
        let client = &mut *socket.tcp();
        loop {
            // One step each, so that neither direction starves the other.
            up.sender_error = down.receiver_error;
            let up_step = match endpoint {
                Stream::Plain(tcp) => up.step(client, tcp, cx),
                Stream::Tls(tls) => up.step_with_tls(client, tls, cx),
            };
            down.sender_error = up.receiver_error;
            let down_step = match endpoint {
                Stream::Plain(tcp) => down.step(tcp, client, cx),
                // Unlike `Stream`, this takes a close without close_notify for an error.
                Stream::Tls(tls) => down.step_with_tls(tls, client, cx),
            };
            if up.bytes > 0 {
                transfer.expect_acknowledgement();
            }
            if up.bytes + down.bytes > 0 {
                transfer.count(up.bytes + down.bytes);
                count(
                    std::mem::take(&mut up.bytes),
                    std::mem::take(&mut down.bytes),
                    endpoint.tcp(),
                );
            }
            match (up_step, down_step) {
                (Poll::Ready(Err(_)), _) => return Poll::Ready(Err(Failure::ClientGone)),
                (_, Poll::Ready(Err(error))) => {
                    return Poll::Ready(Err(Failure::of_upstream(&error)));
                }
                _ if up.ended && down.ended => {
                    return Poll::Ready(match (down.receiver_error, up.receiver_error) {
                        (Some(_), _) => Err(Failure::ClientGone),
                        (None, Some(kind)) => Err(Failure::of_upstream(&kind.into())),
                        (None, None) => Ok(()),
                    });
                }
                (Poll::Pending, Poll::Pending) => break,
                _ => {}
            }
            transfer.moved();
        }
        let awaited = if !down.pending.is_empty() {
            Awaited::Reader
        } else if !up.pending.is_empty() || up.is_flushing {
            Awaited::Endpoint
        } else {
            Awaited::Body
        };
        let timeout = if awaited != Awaited::Body || up.ended || down.ended {
            timeouts.body_idle.min(timeouts.upgraded_idle)
        } else {
            timeouts.upgraded_idle
        };
        let mut sockets = Sockets {
            client,
            endpoint,
            pending: up.pending.len() + down.pending.len(),
        };
        Poll::Ready(Err(
            match ready!(transfer.poll(awaited, timeout, &mut sockets, cx)) {
                Failure::UpstreamStalled if awaited == Awaited::Body => Failure::Idle,
                failure => failure,
            },
        ))
    })
    .await;
    // A reset discards what the kernel has not sent, and that often is the error message that explains it.
    if down.is_complete() {
        reset_on_close(&socket.tcp(), false);
    } else {
        if ended == Err(Failure::UpstreamGone) {
            Box::pin(until_delivered(|| buffers::unsent_bytes(&*socket.tcp()))).await;
        }
        socket.discard_on_close();
    }
    if up.is_complete() {
        reset_on_close(endpoint.tcp(), false);
    } else if ended == Err(Failure::ClientGone) {
        Box::pin(until_delivered(|| buffers::unsent_bytes(endpoint.tcp()))).await;
    }
    ended
}

pub(super) fn reset_on_close(socket: &TcpStream, resets: bool) {
    let _ = SockRef::from(socket).set_linger(resets.then_some(Duration::ZERO));
}

struct Sockets<'a> {
    client: &'a TcpStream,
    endpoint: &'a mut Stream,
    pending: usize,
}

impl Probe for Sockets<'_> {
    fn buffered_bytes(&mut self) -> usize {
        self.pending + self.endpoint.buffered_bytes()
    }

    fn client_idle_time(&self) -> Option<Duration> {
        buffers::idle_time(self.client)
    }

    fn endpoint_idle_time(&self) -> Option<Duration> {
        buffers::idle_time(self.endpoint.tcp())
    }

    fn is_endpoint_lost(&self, timeout: Duration) -> bool {
        self.endpoint.is_unacknowledged(timeout)
    }

    fn has_data_for_endpoint(&self) -> bool {
        buffers::unsent_bytes(self.endpoint.tcp()) > 0
    }

    fn shrink(&mut self) {
        buffers::shrink_window(self.endpoint.tcp());
    }
}

struct Direction {
    /// Read, and not yet taken by the receiver.
    pending: Bytes,
    is_bulk: bool,
    /// TLS holds bytes that the socket has not taken.
    is_flushing: bool,
    /// The sender has closed, and TLS has yet to pass that on.
    is_closing: bool,
    ended: bool,
    /// The first error of a write.
    receiver_error: Option<io::ErrorKind>,
    /// The other direction's `receiver_error`. A socket reports a reset only once, and after that reads as closed.
    sender_error: Option<io::ErrorKind>,
    /// Not counted yet.
    bytes: u64,
}

impl Direction {
    fn new(pending: Vec<u8>) -> Self {
        Self {
            bytes: pending.len() as u64,
            pending: pending.into(),
            is_bulk: false,
            is_flushing: false,
            is_closing: false,
            ended: false,
            receiver_error: None,
            sender_error: None,
        }
    }

    /// Whether the sender has closed, and the receiver was given everything.
    fn is_complete(&self) -> bool {
        self.ended && self.receiver_error.is_none()
    }

    /// The bytes that a write took. After an error the next write fails too, and ends the direction.
    fn written(&mut self, result: io::Result<usize>) -> usize {
        result.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::WouldBlock {
                self.receiver_error.get_or_insert(error.kind());
            }
            0
        })
    }

    /// Fails if the end of the input was a reset. A write fails with a broken pipe if the peer had closed before its reset.
    fn check_end(&self) -> io::Result<()> {
        match self.sender_error {
            None | Some(io::ErrorKind::BrokenPipe) => Ok(()),
            Some(kind) => Err(kind.into()),
        }
    }

    /// Ready if anything happened. An error is the sender's.
    fn step(
        &mut self,
        from: &mut TcpStream,
        to: &mut TcpStream,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ended {
            return Poll::Pending;
        }
        if !self.pending.is_empty() {
            return self.write_pending(to, cx).map(Ok);
        }
        ready!(from.poll_read_ready(cx))?;
        let pipe = || PIPE.take().or_else(|| io::pipe().ok());
        let moved = match self.is_bulk.then(pipe).flatten() {
            Some(pipe) => match self.splice(from, to, pipe) {
                // The next step waits for more.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Poll::Ready(Ok(()));
                }
                moved => moved?,
            },
            None => ready!(self.copy(from, to, cx))?,
        };
        self.is_bulk = moved >= COPY_BYTES || (self.is_bulk && moved >= LEAST_SPLICED);
        self.bytes += moved as u64;
        fairness::charge(moved, cx);
        if moved == 0 {
            self.check_end()?;
            self.ended = true;
            // A receiver that is gone is noticed in the other direction.
            let _ = Pin::new(to).poll_shutdown(cx);
        }
        Poll::Ready(Ok(()))
    }

    /// As [`Direction::step`], if either side is a TLS tunnel.
    fn step_with_tls(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ended {
            return Poll::Pending;
        }
        if !self.pending.is_empty() {
            return self.write_pending(to, cx).map(Ok);
        }
        self.is_flushing = true;
        let flushed = ready!(match self.is_closing {
            true => Pin::new(&mut *to).poll_shutdown(cx),
            false => Pin::new(&mut *to).poll_flush(cx),
        });
        self.is_flushing = false;
        if self.is_closing || flushed.is_err() {
            if !self.is_closing {
                self.written(flushed.map(|()| 0));
            }
            self.ended = true;
            return Poll::Ready(Ok(()));
        }
        BUFFER.with_borrow_mut(|buffer| {
            let mut buffer = ReadBuf::new(buffer);
            ready!(Pin::new(from).poll_read(cx, &mut buffer))?;
            let read = buffer.filled();
            if read.is_empty() {
                self.check_end()?;
                self.is_closing = true;
                return Poll::Ready(Ok(()));
            }
            self.bytes += read.len() as u64;
            fairness::charge(read.len(), cx);
            let sent = match Pin::new(to).poll_write(cx, read) {
                Poll::Ready(result) => self.written(result),
                Poll::Pending => 0,
            };
            self.pending = Bytes::copy_from_slice(&read[sent..]);
            Poll::Ready(Ok(()))
        })
    }

    fn write_pending(
        &mut self,
        to: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        match ready!(Pin::new(to).poll_write(cx, &self.pending)) {
            Ok(sent) if sent == self.pending.len() => self.pending = Bytes::new(),
            Ok(sent) => self.pending.advance(sent),
            // The other direction goes on: the receiver may have sent something before it closed.
            Err(error) => {
                self.receiver_error.get_or_insert(error.kind());
                self.ended = true;
            }
        }
        Poll::Ready(())
    }

    fn copy(
        &mut self,
        from: &mut TcpStream,
        to: &TcpStream,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        BUFFER.with_borrow_mut(|buffer| {
            let mut buffer = ReadBuf::new(buffer);
            ready!(Pin::new(from).poll_read(cx, &mut buffer))?;
            let read = buffer.filled();
            if !read.is_empty() {
                let sent = self.written(to.try_write(read));
                self.pending = Bytes::copy_from_slice(&read[sent..]);
            }
            Poll::Ready(Ok(read.len()))
        })
    }

    fn splice(&mut self, from: &TcpStream, to: &TcpStream, mut pipe: Pipe) -> io::Result<usize> {
        let read = from.try_io(Interest::READABLE, || splice(from, &pipe.1, SPLICE_BYTES));
        if let Ok(read @ 1..) = read {
            let sent = to.try_io(Interest::WRITABLE, || splice(&pipe.0, to, read));
            let mut rest = vec![0; read - self.written(sent)];
            pipe.0.read_exact(&mut rest)?;
            self.pending = rest.into();
        }
        PIPE.set(Some(pipe));
        read
    }
}

fn splice(from: impl AsFd, to: impl AsFd, most: usize) -> io::Result<usize> {
    let flags = SpliceFFlags::SPLICE_F_NONBLOCK;
    Ok(nix::fcntl::splice(from, None, to, None, most, flags)?)
}
