//! Clients of HTTP/2: one connection, a task for each of its streams.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use h2::server::{Builder, Connection};
use h2::{Ping, PingPong, Reason};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::coop;

use super::abandoned::{Answered, Unended};
use super::adapters::Http2Client;
use super::cancellations::{self, Cancellations, Sanction};
use super::client::Client;
use super::coalesce::{Coalesced, Flusher, coalesce};
use super::h2_request::framing;
use super::linger::linger;
use super::log::Transaction;
use super::peer::ClientStream as _;
use super::raw_paths::{RawPaths, Replacing};
use super::send_buffer::{Payload, SHARED_BYTES, SendBuffer};
use super::stream;
use super::window::{self, Next, Window};
use crate::observe::metrics::ClientProtocol;
use crate::timers::Timer;
use crate::upstream::Upload;
use crate::wire::http1::head::Framing;
use crate::worker::Worker;

/// Bytes that a client may send on all of its streams together before we take them, beside what one
/// stream has been granted beyond the usual. Uploads that wait must leave room for the others.
const CONNECTION_WINDOW: u32 = 128 * window::USUAL;
/// What tiny frames may cost h2 beyond their bytes: enough for a stream's window full of 10-byte messages.
const FRAME_BUDGET: usize = 4 * 1024 * 1024;
/// How long a window stays wide while nothing is uploaded.
const WIDE: Duration = Duration::from_secs(2);

/// Serves one client until it leaves, idles too long, or the worker drains.
pub(crate) async fn serve<C>(io: C, client: Client, worker: Rc<Worker>)
where
    C: AsyncRead + AsyncWrite + Unpin,
{
    let streams = Rc::new(Streams::default());
    let (connect, idle) = {
        let snapshot = worker.snapshot();
        let limits = &snapshot.settings.limits;
        let io = Unended::new(io, streams.answered.clone());
        let (io, flusher) = coalesce(Replacing::new(io, Rc::clone(&streams.paths)));
        let mut builder = Builder::new();
        builder
            .initial_window_size(window::USUAL)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_concurrent_streams(limits.h2_streams)
            .max_pending_accept_reset_streams(cancellations::BURST as usize)
            .max_concurrent_reset_streams(cancellations::BURST as usize)
            .data_frame_budget(FRAME_BUDGET)
            .max_header_list_size(u32::try_from(limits.head_bytes).unwrap_or(u32::MAX))
            .max_send_buffer_size(SHARED_BYTES);
        let mut handshake = Box::pin(builder.handshake::<_, Payload>(io));
        let connect = async move {
            // The preface is answered before it has come, so its flush is ours, too.
            let connection = poll_fn(|cx| {
                let done = handshake.as_mut().poll(cx);
                match flusher.poll_flush(cx) {
                    Poll::Ready(Err(_)) => Poll::Ready(None),
                    _ => done.map(Result::ok),
                }
            })
            .await?;
            Some((connection, flusher))
        };
        (connect, snapshot.settings.timeouts.client_idle)
    };
    let timer = client.socket.timer();
    timer.set(idle);
    timer.mark_new();
    let connected = tokio::select! {
        connected = connect => connected,
        () = timer.expired() => None,
    };
    let Some((connection, flusher)) = connected else {
        return;
    };
    let mut session = Session {
        connection,
        flusher,
        buffer: SendBuffer::new(&client.socket),
        client: Rc::new(client),
        timer,
        idle,
        streams,
        window: Window::new(),
        last_taken: 0,
        ping: None,
        busy: true,
        marked_idle: true,
        has_had_request: false,
        leaving: false,
        worker,
    };
    poll_fn(|cx| session.poll(cx)).await;
    let Session {
        connection,
        flusher,
        streams,
        timer,
        worker,
        ..
    } = session;
    drop(connection);
    timer.mark_busy();
    if streams.early.get()
        && let Some(mut io) = flusher.into_io()
    {
        Box::pin(linger(&mut io, &timer, &worker)).await;
    }
}

/// One client connection.
struct Session<C: AsyncRead + AsyncWrite + Unpin> {
    connection: Connection<Coalesced<Replacing<Unended<C>>>, Payload>,
    flusher: Flusher<Replacing<Unended<C>>>,
    client: Rc<Client>,
    timer: Rc<Timer>,
    idle: Duration,
    streams: Rc<Streams>,
    window: Window,
    /// What endpoints had taken when the timer of a wide window was last set.
    last_taken: u64,
    buffer: Rc<SendBuffer>,
    /// Present once the window has asked for it.
    ping: Option<PingPong>,
    busy: bool,
    /// Whether the timer says that the connection may be evicted.
    marked_idle: bool,
    has_had_request: bool,
    leaving: bool,
    worker: Rc<Worker>,
}

/// The streams of a connection that have a task.
#[derive(Default)]
struct Streams {
    open: Cell<usize>,
    /// Those that have announced a body which exceeds the usual window.
    uploads: Cell<u32>,
    /// Bytes of their bodies that endpoints have taken.
    taken: Rc<Cell<u64>>,
    answered: Answered,
    cancellations: Cancellations,
    paths: Rc<RawPaths>,
    /// One was answered before its end.
    early: Cell<bool>,
    /// The connection's own task, told when the last of them ends.
    waker: RefCell<Option<Waker>>,
}

/// Counts a stream as open until dropped.
struct Open {
    streams: Rc<Streams>,
    is_upload: bool,
}

impl Open {
    fn new(streams: &Rc<Streams>, is_upload: bool) -> Self {
        streams.open.update(|it| it + 1);
        streams.uploads.update(|it| it + u32::from(is_upload));
        Self {
            streams: Rc::clone(streams),
            is_upload,
        }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        let streams = &self.streams;
        streams.open.update(|it| it - 1);
        streams.uploads.update(|it| it - u32::from(self.is_upload));
        if streams.open.get() == 0
            && let Some(waker) = streams.waker.borrow_mut().take()
        {
            waker.wake();
        }
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> Session<C> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.worker.drains(self.has_had_request) {
            self.leave();
        }
        if let Some(sanction) = self.streams.cancellations.sanction(self.timer.now()) {
            self.apply(sanction);
        }
        self.measure(cx);
        loop {
            match self.accept(cx) {
                ControlFlow::Continue(true) => continue,
                // h2 sends new settings only when it is polled.
                ControlFlow::Continue(false) if self.adjust_window() => continue,
                ControlFlow::Continue(false) => break,
                ControlFlow::Break(()) => {
                    // The last words (GOAWAY) have to leave as well.
                    if self.flusher.poll_flush(cx).is_ready() {
                        return Poll::Ready(());
                    }
                    self.buffer.is_congested.set(true);
                    if std::mem::take(&mut self.busy) {
                        self.timer.set(self.idle);
                    }
                    return self.poll_idle(cx);
                }
            }
        }
        let flushed = self.flusher.poll_flush(cx);
        if let Poll::Ready(Err(_)) = flushed {
            return Poll::Ready(());
        }
        if self.timer.is_evicted() {
            // GOAWAY names the last stream that was processed, so the client can retry any later one.
            self.connection.abrupt_shutdown(Reason::NO_ERROR);
            let _ = self.connection.poll_closed(cx);
            let _ = self.flusher.poll_flush(cx);
            self.streams.early.set(false);
            return Poll::Ready(());
        }
        // Streams with a task have deadlines of their own. One that only waits for the client to
        // take its last bytes has none: then the connection's own runs.
        let busy = self.streams.open.get() > 0;
        if busy {
            let mut waker = self.streams.waker.borrow_mut();
            if !waker
                .as_ref()
                .is_some_and(|waker| waker.will_wake(cx.waker()))
            {
                *waker = Some(cx.waker().clone());
            }
            let taken = self.streams.taken.get();
            if !self.window.is_wide() {
                self.timer.clear();
            } else if std::mem::replace(&mut self.last_taken, taken) != taken {
                self.timer.set(WIDE);
            }
        } else if self.busy {
            let wide = self.window.is_wide();
            self.timer.set(if wide { WIDE } else { self.idle });
        }
        self.busy = busy;
        // A task that has used up its turn is pending too.
        self.buffer
            .is_congested
            .set(flushed.is_pending() && coop::has_budget_remaining());
        self.buffer.scheduler.grant(flushed.is_ready(), cx);
        if !busy && !self.marked_idle && flushed.is_ready() && !self.connection.has_streams() {
            self.marked_idle = true;
            self.timer.mark_idle();
        }
        if self.timer.poll_expired(cx).is_ready() {
            if self.window.is_wide() && self.set_window(window::USUAL) {
                // Others may have what it was lent.
            } else if busy {
                self.timer.set(WIDE);
                return self.timer.poll_expired(cx);
            } else if self.poll_idle(cx).is_pending() {
                return Poll::Pending;
            } else if self.leaving {
                return Poll::Ready(());
            } else {
                self.leave();
            }
            self.timer.set(self.idle);
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    #[cold]
    fn apply(&mut self, sanction: Sanction) {
        if !self.leaving {
            self.log_rejection("http2-cancellation-flood");
        }
        self.leave();
        if sanction == Sanction::Close {
            self.connection.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
        }
    }

    /// Ready once the idle timeout has passed since the client last accepted response data.
    fn poll_idle(&self, cx: &mut Context<'_>) -> Poll<()> {
        ready!(self.timer.poll_expired(cx));
        let left = self.idle.saturating_sub(self.buffer.idle_time());
        if left.is_zero() || self.timer.is_evicted() {
            return Poll::Ready(());
        }
        self.timer.set(left);
        self.timer.poll_expired(cx)
    }

    /// Takes one stream. False: there is none now. Break: the connection is over.
    fn accept(&mut self, cx: &mut Context<'_>) -> ControlFlow<(), bool> {
        match self.connection.poll_accept(cx) {
            Poll::Ready(Some(Ok((mut request, respond)))) => {
                if std::mem::take(&mut self.marked_idle) {
                    self.timer.mark_busy();
                }
                self.has_had_request = true;
                self.streams.paths.restore(&mut request);
                let client = Rc::clone(&self.client);
                let worker = Rc::clone(&self.worker);
                let buffer = Rc::clone(&self.buffer);
                let (parts, body) = request.into_parts();
                let length = match (!body.is_end_stream()).then(|| framing(&parts, false)) {
                    Some(Ok(Framing::Length(length))) => length,
                    _ => 0,
                };
                self.window.expect(length);
                let open = Open::new(&self.streams, length > window::USUAL.into());
                tokio::task::spawn_local(async move {
                    let streams = &open.streams;
                    let body = Upload::new(body, &streams.taken);
                    let mut stream =
                        Http2Client::new(&parts, body, respond, &buffer, &streams.answered);
                    stream::serve(&parts, &mut stream, &client, &worker).await;
                    if !stream.has_responded() {
                        streams.cancellations.count(worker.timers.now());
                    } else if !stream.is_request_complete() {
                        streams.early.set(true);
                        stream.linger(&worker).await;
                    }
                });
                ControlFlow::Continue(true)
            }
            Poll::Ready(Some(Err(error))) => {
                tracing::debug!(peer = %self.client.peer, %error, "HTTP/2 connection failed");
                if error.is_library() {
                    self.log_rejection("http2-protocol-error");
                }
                ControlFlow::Break(())
            }
            Poll::Ready(None) => ControlFlow::Break(()),
            Poll::Pending => {
                for _ in 0..self.streams.paths.take_rejected() {
                    self.worker.metrics.h2_streams_reset.increment();
                    self.log_rejection("http2-stream-rejected");
                }
                ControlFlow::Continue(false)
            }
        }
    }

    /// Counts and logs a request that h2 rejected by itself; what it asked for is not known.
    #[cold]
    fn log_rejection(&self, reason: &'static str) {
        Transaction::rejected(ClientProtocol::Http2, &self.client, &self.worker, reason);
    }

    /// Lets the client send further ahead, where its line is long and endpoints keep up.
    fn measure(&mut self, cx: &mut Context<'_>) {
        let taken = self.streams.taken.get();
        if self.window.is_asked()
            && let Some(ping) = &mut self.ping
            && ping.poll_pong(cx).is_ready()
        {
            self.window.answered(taken, Instant::now());
        }
        match self.window.next(taken, Instant::now) {
            Next::Nothing => {}
            Next::Ask => {
                self.ping = self.connection.ping_pong();
                if let Some(ping) = &mut self.ping {
                    // Fails on a connection that has ended. Polled, so that the answer wakes us.
                    let _ = ping.send_ping(Ping::opaque());
                    let _ = ping.poll_pong(cx);
                }
            }
            Next::Grow(bytes) => {
                self.set_window(bytes);
            }
        }
    }

    /// Announces a window for each stream. False: the client has not acknowledged the last one, or the tenant has its share.
    fn set_window(&mut self, bytes: u32) -> bool {
        let announce = || self.connection.set_initial_window_size(bytes).is_ok();
        if !self
            .window
            .set(bytes, &self.client.socket.account(), announce)
        {
            return false;
        }
        self.fit_connection_window(bytes);
        true
    }

    /// Fits the window to the announced uploads. Returns whether it has changed.
    fn adjust_window(&mut self) -> bool {
        let announce = |bytes| self.connection.set_initial_window_size(bytes).is_ok();
        let uploads = self.streams.uploads.get();
        let granted = self
            .window
            .adjust(uploads, || self.client.socket.account(), announce);
        granted.map(|it| self.fit_connection_window(it)).is_some()
    }

    fn fit_connection_window(&mut self, stream_bytes: u32) {
        let all = CONNECTION_WINDOW + stream_bytes - window::USUAL;
        self.connection.set_target_window_size(all);
    }

    /// Tells the client to open no more streams (GOAWAY, RFC 9113, section 6.8).
    fn leave(&mut self) {
        if !self.leaving {
            self.leaving = true;
            self.connection.graceful_shutdown();
            // WINDOW_UPDATE and PING frames.
            self.client.socket.expect_input();
        }
    }
}
