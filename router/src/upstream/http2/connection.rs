//! One connection of HTTP/2 to an endpoint, and a request's place on it.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::SendStream;
use h2::client::{Builder, Connection as Driver, ResponseFuture, SendRequest};
use http::Request;

use super::Line;
use super::shared_stream::SharedStream;
use super::window::Window;
use crate::limits::Account;
use crate::settings::ReloadableSettings;
use crate::timers::{Timer, Timers};
use crate::upstream::admission::{Descriptor, Permit};
use crate::upstream::connect::{ConnectError, ConnectTimeouts, Wanted, connect_with};
use crate::upstream::endpoint::Endpoint;
use crate::upstream::receive_buffer::round_trip;
use crate::upstream::stream::Stream;

/// The window of all streams together: the largest there is, and more than they can use up.
/// Clients that read slowly must not hold up the others.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
/// What tiny frames may cost h2 beyond their bytes while nobody takes them. By itself h2 would
/// derive it from the connection's window.
const FRAME_BUDGET: usize = 64 * 1024 * 1024;
/// Bytes of one request that h2 keeps for an endpoint that does not take them.
const SEND_BUFFER: usize = 64 * 1024;
/// After so many milliseconds in which no upload has moved, though some want to, others are not
/// put beside them.
const CLOGGED_AFTER: u64 = 1_000;

/// A connection to which the endpoint has said how many streams it allows.
pub(super) struct Opened {
    stream: Weak<RefCell<Stream>>,
    requests: SendRequest<Bytes>,
    driver: Driver<SharedStream, Bytes>,
    keepalive: Keepalive,
    window: Window,
    descriptor: Descriptor,
    idle: Duration,
}

/// A connection that takes requests. It is closed once it is dropped and they have ended.
pub(super) struct Connection {
    stream: Weak<RefCell<Stream>>,
    number: u64,
    requests: RefCell<SendRequest<Bytes>>,
    /// Streams that the endpoint allows at once.
    allowed: Cell<usize>,
    used: Cell<usize>,
    window: Window,
    /// Held while it carries requests.
    permit: Cell<Option<Permit>>,
    /// Shared with its task: the socket lives as long as either.
    descriptor: Rc<Descriptor>,
    /// The endpoint takes no more requests on it (GOAWAY), or has closed it.
    over: Cell<bool>,
    idle: Duration,
    /// When it is closed unless it is used, on the worker's coarse clock.
    expires: Cell<u64>,
    /// Uploads that wait for the endpoint to take more.
    blocked: Cell<usize>,
    /// When one of them last got on.
    flowed: Cell<u64>,
}

/// One request's place on a connection, free again when dropped.
pub(crate) struct Place {
    connection: Rc<Connection>,
    line: Rc<Line>,
    timers: Rc<Timers>,
    blocked: Cell<bool>,
}

/// Checks now and then that the endpoint is alive, while requests wait for it.
///
/// The probe is a SETTINGS frame that changes nothing, which must be acknowledged (RFC 9113, section
/// 6.5.3). It is no PING because gRPC servers by default close a connection that pings more than once
/// in five minutes (`too_many_pings`).
struct Keepalive {
    timer: Timer,
    every: Duration,
    window: u32,
}

/// Connects, and waits for the endpoint's SETTINGS, which are the first thing it says (RFC 9113,
/// section 3.4): they tell how many streams it takes.
pub(super) async fn open(
    endpoint: &Endpoint,
    descriptor: Descriptor,
    account: Option<&Rc<Account>>,
    settings: &ReloadableSettings,
    timers: &Rc<Timers>,
    timeouts: ConnectTimeouts,
    accepted: impl FnOnce(),
) -> Result<Opened, ConnectError> {
    let opening = async {
        let tls = endpoint.tls.as_deref();
        let stream = connect_with(endpoint, tls, Wanted::Http2, timeouts, accepted).await?;
        let window = Window::new(round_trip(stream.tcp()), account);
        let stream = Rc::new(RefCell::new(stream));
        let failed = |error| ConnectError::Tcp(io::Error::other(error));
        let (requests, mut driver) = Builder::new()
            .enable_push(false)
            .initial_window_size(window.bytes)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .data_frame_budget(FRAME_BUDGET)
            .max_header_list_size(u32::try_from(settings.limits.head_bytes).unwrap_or(u32::MAX))
            .max_send_buffer_size(SEND_BUFFER)
            // Streams that clients have left are no reason to close the connection for all.
            .max_local_error_reset_streams(None)
            .initial_max_send_streams(0)
            .handshake(SharedStream(Rc::clone(&stream)))
            .await
            .map_err(failed)?;
        let keepalive = Keepalive::new(window.bytes, settings, timers);
        poll_fn(|cx| {
            let polled = Pin::new(&mut driver).poll(cx);
            if driver.max_concurrent_send_streams() > 0 {
                return Poll::Ready(Ok(()));
            }
            polled.map(|ended| {
                Err(match ended {
                    Ok(()) => ConnectError::Tcp(io::ErrorKind::UnexpectedEof.into()),
                    Err(error) => failed(error),
                })
            })
        })
        .await?;
        Ok(Opened {
            stream: Rc::downgrade(&stream),
            requests,
            driver,
            keepalive,
            window,
            descriptor,
            idle: settings.timeouts.upstream_idle,
        })
    };
    tokio::time::timeout(timeouts.total, opening)
        .await
        .unwrap_or(Err(ConnectError::Timeout))
}

impl Opened {
    /// Keeps it going in a task of its own.
    pub(super) fn start(self, number: u64, line: &Rc<Line>, timers: &Timers) -> Rc<Connection> {
        let descriptor = Rc::new(self.descriptor);
        let connection = Rc::new(Connection {
            stream: self.stream,
            number,
            requests: RefCell::new(self.requests),
            allowed: Cell::new(self.driver.max_concurrent_send_streams()),
            used: Cell::new(0),
            window: self.window,
            permit: Cell::new(None),
            descriptor: Rc::clone(&descriptor),
            over: Cell::new(false),
            idle: self.idle,
            expires: Cell::new(timers.later(self.idle)),
            blocked: Cell::new(0),
            flowed: Cell::new(0),
        });
        let driving = drive(
            self.driver,
            self.keepalive,
            Rc::downgrade(&connection),
            Rc::clone(line),
        );
        tokio::task::spawn_local(async move {
            driving.await;
            drop(descriptor);
        });
        connection
    }
}

async fn drive(
    mut driver: Driver<SharedStream, Bytes>,
    mut keepalive: Keepalive,
    connection: Weak<Connection>,
    line: Rc<Line>,
) {
    let ended = poll_fn(|cx| {
        let known = connection.upgrade();
        let busy = known.as_ref().is_none_or(|it| !it.is_unused());
        let silent = keepalive.poll(&mut driver, busy, cx).is_ready();
        let polled = match silent {
            true => Poll::Ready(Ok(())),
            false => Pin::new(&mut driver).poll(cx),
        };
        if let Some(known) = known
            && known.learn(&driver, polled.is_ready())
        {
            line.call();
        }
        polled
    })
    .await;
    if let Err(error) = ended {
        tracing::debug!(%error, "HTTP/2 connection to an endpoint failed");
    }
}

impl Connection {
    /// Keeps `permit` until the connection is unused again.
    pub(super) fn hold(&self, permit: Permit) {
        self.permit.set(Some(permit));
    }

    pub(super) fn allowed(&self) -> usize {
        self.allowed.get()
    }

    pub(super) fn has_room(&self) -> bool {
        !self.over.get() && self.used.get() < self.allowed.get().min(self.window.streams)
    }

    pub(super) fn is_over(&self) -> bool {
        self.over.get()
    }

    pub(super) fn is_unused(&self) -> bool {
        self.used.get() == 0
    }

    pub(super) fn is_unused_since(&self, now: u64) -> bool {
        self.is_unused() && (self.expires.get() <= now || !self.descriptor.may_idle())
    }

    /// Whether uploads want to get on and none does. The endpoint's window for the connection may be
    /// used up by one that it does not read.
    pub(super) fn is_clogged(&self, now: u64) -> bool {
        self.blocked.get() > 0 && now >= self.flowed.get() + CLOGGED_AFTER
    }

    fn refuses_requests(&self) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        let ready = self.requests.borrow_mut().poll_ready(&mut cx);
        matches!(ready, Poll::Ready(Err(_)))
    }

    /// Notes what the endpoint has said. True if who waits for a stream should look again.
    fn learn(&self, driver: &Driver<SharedStream, Bytes>, ended: bool) -> bool {
        let before = self.allowed.replace(driver.max_concurrent_send_streams());
        let over = ended || self.refuses_requests();
        let newly_over = over && !self.over.replace(over);
        newly_over || self.allowed.get() > before
    }
}

impl Place {
    pub(super) fn on(connection: Rc<Connection>, line: &Rc<Line>, timers: &Rc<Timers>) -> Self {
        connection.used.set(connection.used.get() + 1);
        Self {
            connection,
            line: Rc::clone(line),
            timers: Rc::clone(timers),
            blocked: Cell::new(false),
        }
    }

    pub(super) fn number(&self) -> u64 {
        self.connection.number
    }

    /// Sends a request's head. After an error nothing of it has left.
    pub(crate) fn open(
        &self,
        request: Request<()>,
        bodyless: bool,
    ) -> Result<(ResponseFuture, SendStream<Bytes>), h2::Error> {
        // A clone of its own, which waits for no other request's stream.
        let mut requests = self.connection.requests.borrow().clone();
        let sent = requests.send_request(request, bodyless);
        // A retry may come before the connection's task has run, and must not get this connection again.
        if sent.is_err() && self.connection.refuses_requests() {
            self.connection.over.set(true);
        }
        sent
    }

    /// See [`Stream::is_unacknowledged`].
    pub(crate) fn is_unacknowledged(&self, time: Duration) -> bool {
        let stream = self.connection.stream.upgrade();
        stream.is_some_and(|it| it.borrow().is_unacknowledged(time))
    }

    /// Notes whether the request's body waits for the endpoint to take more of it.
    pub(crate) fn set_blocked(&self, blocked: bool) {
        if self.blocked.replace(blocked) == blocked {
            return;
        }
        let Connection {
            blocked: count,
            flowed,
            ..
        } = &*self.connection;
        if !blocked || count.get() == 0 {
            flowed.set(self.timers.now());
        }
        count.set(if blocked {
            count.get() + 1
        } else {
            count.get() - 1
        });
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.set_blocked(false);
        let connection = &self.connection;
        connection.used.set(connection.used.get() - 1);
        if connection.is_unused() {
            connection.permit.set(None);
        }
        connection.expires.set(self.timers.later(connection.idle));
        self.line.call();
    }
}

impl Keepalive {
    fn new(window: u32, settings: &ReloadableSettings, timers: &Rc<Timers>) -> Self {
        let every = settings
            .timeouts
            .upstream_idle
            .max(settings.timeouts.connect);
        let timer = timers.timer();
        timer.set(every);
        Self {
            timer,
            every,
            window,
        }
    }

    /// Ready if the last probe is still unacknowledged when the next is due.
    fn poll(
        &mut self,
        driver: &mut Driver<SharedStream, Bytes>,
        busy: bool,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        while self.timer.poll_expired(cx).is_ready() {
            if busy && driver.set_initial_window_size(self.window).is_err() {
                return Poll::Ready(());
            }
            self.timer.set(self.every);
        }
        Poll::Pending
    }
}
