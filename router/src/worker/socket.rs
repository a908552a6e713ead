//! A client's socket, shared by the task that serves it and the worker, which measures it and may take it back.

use std::cell::{Cell, RefCell, RefMut};
use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::limits::{Account, buffers};
use crate::timers::Timer;

/// What a closed socket may leave in the kernel, where no tenant pays for it.
pub(super) const MAX_ORPHANED: usize = 16 * 1024;

/// The bytes after which TCP's congestion window has outgrown a full TLS record.
const WARM_UP_BYTES: u32 = 64 << 10;
/// The milliseconds without output after which the kernel may have reset that window.
const COOL_DOWN: u32 = 1_000;

/// A client's connection. Clones are the same connection.
#[derive(Clone)]
pub(crate) struct ClientSocket(Rc<State>);

struct State {
    transport: Transport,
    timer: Rc<Timer>,
    account: RefCell<Rc<Account>>,
    requests: Cell<u32>,
    is_reset: Cell<bool>,
    is_closing: Cell<bool>,
    expects_input: Cell<bool>,
    /// Bytes written.
    sent: Cell<u64>,
    /// The low bits of the worker's clock at the last write, and the bytes written since the last pause.
    sent_at: Cell<u32>,
    sent_since_pause: Cell<u32>,
    /// Bytes that wait in TLS.
    encrypted: Cell<usize>,
    framed: Cell<usize>,
    exempt: Cell<usize>,
    is_discarded: Cell<bool>,
    /// Here and not in the TLS stream, where it would move each connection's task into a larger size class.
    is_batch_full: Cell<bool>,
}

enum Transport {
    Tcp(RefCell<TcpStream>),
    /// Its task reports what the kernel would know: when the client last accepted data, by the worker's clock.
    Quic(Cell<u64>),
}

/// Counts an admitted request on its connection until dropped.
pub(crate) struct Serving(Rc<State>);

impl ClientSocket {
    pub(super) fn new(tcp: Option<TcpStream>, timer: Timer, account: &Rc<Account>) -> Self {
        timer.mark_new();
        Self(Rc::new(State {
            transport: match tcp {
                Some(tcp) => Transport::Tcp(tcp.into()),
                None => Transport::Quic(timer.now().into()),
            },
            timer: Rc::new(timer),
            account: RefCell::new(Rc::clone(account)),
            requests: Cell::new(0),
            is_reset: Cell::new(false),
            is_closing: Cell::new(false),
            expects_input: Cell::new(false),
            sent: Cell::new(0),
            sent_at: Cell::new(0),
            sent_since_pause: Cell::new(0),
            encrypted: Cell::new(0),
            framed: Cell::new(0),
            exempt: Cell::new(0),
            is_discarded: Cell::new(false),
            is_batch_full: Cell::new(false),
        }))
    }

    /// It must not be held across a wait.
    pub(crate) fn tcp(&self) -> RefMut<'_, TcpStream> {
        self.tcp_if_any()
            .expect("only the code for TCP clients calls this")
    }

    /// `None` for a QUIC connection.
    pub(super) fn tcp_if_any(&self) -> Option<RefMut<'_, TcpStream>> {
        match &self.0.transport {
            Transport::Tcp(tcp) => Some(tcp.borrow_mut()),
            Transport::Quic(_) => None,
        }
    }

    /// Updates the measurements of a QUIC connection.
    pub(crate) fn report(&self, unacknowledged_bytes: usize, accepted_at: u64) {
        if let Transport::Quic(last) = &self.0.transport {
            last.set(accepted_at);
            self.0.framed.set(unacknowledged_bytes);
        }
    }

    /// The connection's timer in every phase.
    pub(crate) fn timer(&self) -> Rc<Timer> {
        Rc::clone(&self.0.timer)
    }

    /// Who pays for the connection: the tenant of its last request or, before that, of its server name.
    pub(crate) fn account(&self) -> Rc<Account> {
        self.0.account.borrow().clone()
    }

    pub(crate) fn charge_to(&self, account: &Rc<Account>) {
        self.0.account.borrow_mut().clone_from(account);
    }

    /// Protects the connection from eviction. Requests have a share of their own.
    pub(crate) fn serving(&self) -> Serving {
        self.0.requests.update(|it| it + 1);
        Serving(Rc::clone(&self.0))
    }

    /// Whether it has no admitted request, and has not been told to close.
    pub(super) fn is_spare(&self) -> bool {
        self.0.requests.get() == 0 && !self.0.is_reset.get() && !self.0.timer.is_evicted()
    }

    /// What waits in the kernel, and above it on behalf of no request.
    pub(super) fn queued_bytes(&self) -> usize {
        let in_kernel = self
            .tcp_if_any()
            .map_or(0, |it| buffers::queued_bytes(&*it));
        in_kernel.saturating_sub(self.0.exempt.get()) + self.0.encrypted.get() + self.0.framed.get()
    }

    /// Leaves out so many bytes, which are charged elsewhere.
    pub(crate) fn exempt_unread(&self, bytes: usize) {
        self.0.exempt.set(bytes);
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.0.framed.get() > 0 || self.is_behind()
    }

    /// Bytes of finished HTTP/2 streams that are not encrypted yet.
    #[inline]
    pub(crate) fn framed_bytes(&self) -> &Cell<usize> {
        &self.0.framed
    }

    /// TLS holds these bytes until they are written.
    #[inline]
    pub(crate) fn count_encrypted(&self, bytes: usize) {
        self.0.encrypted.update(|it| it + bytes);
    }

    /// Whether a full batch of TLS records is still being sent.
    pub(crate) fn is_batch_full(&self) -> bool {
        self.0.is_batch_full.get()
    }

    pub(crate) fn set_batch_full(&self, is_full: bool) {
        self.0.is_batch_full.set(is_full);
    }

    /// How long ago the client last accepted data.
    pub(crate) fn idle_time(&self) -> Option<Duration> {
        match &self.0.transport {
            Transport::Tcp(tcp) => buffers::idle_time(&*tcp.borrow()),
            Transport::Quic(last) => Some(Duration::from_millis(self.0.timer.now() - last.get())),
        }
    }

    /// Whether the worker has ended it.
    pub(crate) fn is_reset(&self) -> bool {
        self.0.is_reset.get()
    }

    /// Whoever writes to [`Self::tcp`] directly must call this.
    pub(crate) fn count_sent(&self, bytes: u64) {
        self.0.sent.update(|it| it + bytes);
        let recent_bytes = self
            .bytes_since_pause()
            .saturating_add(u32::try_from(bytes).unwrap_or(u32::MAX));
        self.0.sent_since_pause.set(recent_bytes);
        self.0.sent_at.set(self.0.timer.now() as u32);
        self.0
            .encrypted
            .update(|it| it.saturating_sub(bytes as usize));
    }

    /// Whether the connection is new or has paused, so that the client may get little in the next round trip.
    #[inline]
    pub(crate) fn is_window_small(&self) -> bool {
        self.bytes_since_pause() as usize + self.0.encrypted.get() < WARM_UP_BYTES as usize
    }

    #[inline]
    fn bytes_since_pause(&self) -> u32 {
        let silence = (self.0.timer.now() as u32).wrapping_sub(self.0.sent_at.get());
        if silence < COOL_DOWN {
            self.0.sent_since_pause.get()
        } else {
            0
        }
    }

    /// Whether closing it now would leave too much in the kernel. Takes no system call after a short response.
    pub(crate) fn is_behind(&self) -> bool {
        !self.0.is_discarded.get()
            && self.0.sent.get() > MAX_ORPHANED as u64
            && self.unsent_bytes() >= MAX_ORPHANED
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        buffers::unsent_bytes(&*self.tcp())
    }

    /// Notes that the client may still send while it reads the last responses.
    pub(crate) fn expect_input(&self) {
        self.0.expects_input.set(true);
    }

    pub(crate) fn expects_input(&self) -> bool {
        self.0.expects_input.get() && !self.0.is_discarded.get()
    }

    /// Reads once without waiting, and returns the number of bytes. `None` if the client has closed.
    pub(super) fn discard_input(&self) -> Option<usize> {
        match self.tcp().try_read(&mut [0; 32 << 10]) {
            Ok(bytes @ 1..) => Some(bytes),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Some(0),
            Ok(0) | Err(_) => None,
        }
    }

    /// The connection is dropped right after its shutdown, which then needs no system call.
    pub(crate) fn mark_closing(&self) {
        self.0.is_closing.set(true);
    }

    pub(super) fn end_output(&self) {
        let _ = SockRef::from(&*self.tcp()).shutdown(Shutdown::Write);
    }

    /// Ends the connection in any state, and discards what is queued.
    pub(super) fn reset(&self) {
        self.0.is_reset.set(true);
        self.discard_on_close();
        if let Some(tcp) = self.tcp_if_any() {
            // Wakes whoever waits for the socket.
            let _ = SockRef::from(&*tcp).shutdown(Shutdown::Both);
        }
        self.0.timer.evict();
    }

    /// Otherwise the kernel keeps unsent bytes after the close, and no tenant pays for them.
    pub(crate) fn discard_on_close(&self) {
        self.0.is_discarded.set(true);
        if let Some(tcp) = self.tcp_if_any() {
            let _ = SockRef::from(&*tcp).set_linger(Some(Duration::ZERO));
        }
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.requests.update(|it| it - 1);
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.0.is_reset.get() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut *self.tcp()).poll_read(cx, buf)
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut *self.tcp()).poll_write(cx, buf))?;
        self.count_sent(written as u64);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut *self.tcp()).poll_write_vectored(cx, bufs))?;
        self.count_sent(written as u64);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.0.is_closing.get() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut *self.tcp()).poll_shutdown(cx)
    }
}
