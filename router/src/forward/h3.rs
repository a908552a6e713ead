//! Clients of HTTP/3: one connection, with a task for each request.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use quinn_proto::Dir;

use super::adapters::{Http3Client, Unreadable};
use super::cancellations::{Cancellations, Sanction};
use super::client::Client;
use super::log::Transaction;
use super::peer::Peer as _;
use super::respond::Answer;
use super::stream;
use super::upload_credit::UploadCredit;
use crate::limits::Pressure;
use crate::observe::metrics::ClientProtocol::Http3;
use crate::quic::{Driver, Ended, Stream};
use crate::timers::{Timer, millis};
use crate::wire::http3::control::{self, LAST_STREAM, Opened, Unidirectional};
use crate::wire::http3::error::{Code, Error};
use crate::worker::{READ_BYTES, SILENCE, Worker};

/// Keeps a connection with a silent request open. NATs forget UDP flows after 30 s, and browsers give up after as long.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(10);

/// Serves one client until it leaves, idles too long, or the worker drains.
pub(crate) async fn serve(driver: Driver, client: Client, worker: Rc<Worker>) {
    let Some(mut control) = driver.open_stream() else {
        return driver.connection.close(Code::StreamCreation as u32);
    };
    control::write_preface(worker.settings().limits.head_bytes, &mut control.output);
    let timer = client.socket.timer();
    timer.mark_new();
    let now = timer.now();
    let mut session = Session {
        driver,
        control,
        unidirectional: Vec::new(),
        opened: Opened::default(),
        shared: Rc::new(Shared {
            client,
            worker,
            credit: UploadCredit::default(),
            cancellations: Cancellations::default(),
            requests: Cell::new(0),
        }),
        timer,
        next_stream: 0,
        phase: Phase::Serving,
        has_idled: false,
        was_busy: false,
        is_marked_idle: true,
        active_at: now,
        ping_at: 0,
        progress: [(0, now); 2],
        measured_at: now,
        had_data: false,
    };
    poll_fn(|cx| session.poll(cx)).await;
}

/// Times are milliseconds of the worker's clock.
struct Session {
    driver: Driver,
    control: Stream,
    unidirectional: Vec<(Stream, Unidirectional)>,
    opened: Opened,
    shared: Rc<Shared>,
    timer: Rc<Timer>,
    /// The ID after that of the last accepted request.
    next_stream: u64,
    phase: Phase,
    /// It is leaving because of `client_idle`.
    has_idled: bool,
    was_busy: bool,
    is_marked_idle: bool,
    active_at: u64,
    ping_at: u64,
    /// Each count of `Connection::progress`, and when it last grew.
    progress: [(u64, u64); 2],
    measured_at: u64,
    had_data: bool,
}

/// What the connection's requests share.
struct Shared {
    client: Client,
    worker: Rc<Worker>,
    credit: UploadCredit,
    cancellations: Cancellations,
    requests: Cell<usize>,
}

/// RFC 9114, section 5.2.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Serving,
    /// The client was told to open no more streams. Those that are on their way are accepted until then.
    Leaving {
        until: u64,
    },
    /// Later streams are rejected, and the client can safely repeat them elsewhere.
    Closed,
}

impl Session {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.driver.poll_events(cx).is_err() {
            return Poll::Ready(());
        }
        let result = self.advance(cx);
        self.driver.poll_send(cx);
        let Err(code) = result else {
            return Poll::Pending;
        };
        self.driver.connection.close(code as u32);
        Poll::Ready(())
    }

    /// An error closes the connection.
    fn advance(&mut self, cx: &mut Context<'_>) -> Result<(), Code> {
        let Shared {
            client,
            worker,
            cancellations,
            ..
        } = &*Rc::clone(&self.shared);
        let now = self.timer.now();
        if client.socket.is_reset() {
            return Err(Code::ExcessiveLoad);
        }
        if self.timer.is_evicted() {
            self.refuse_more();
            let _ = self.control.poll_flush(false, cx);
            return Err(Code::NoError);
        }
        self.read_unidirectional(cx).inspect_err(|_| {
            Transaction::rejected(Http3, client, worker, "http3-protocol-error")
        })?;
        self.accept();
        let sanction = cancellations.sanction(now);
        if sanction.is_some() && self.phase == Phase::Serving {
            Transaction::rejected(Http3, client, worker, "http3-cancellation-flood");
        }
        // Allow lists and limits use the address that the handshake proved. From a new one, the client must shake hands again.
        let has_moved = self.driver.connection.remote_address().ip() != client.peer.ip();
        if worker.drains(self.next_stream > 0) || has_moved || sanction.is_some() {
            self.leave();
        }
        if sanction == Some(Sanction::Close) {
            return Err(Code::ExcessiveLoad);
        }
        self.measure(now);
        let deadline = self.check_deadlines(now)?;
        self.timer.set_at(deadline);
        if self.timer.poll_expired(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        match self.control.poll_flush(false, cx) {
            Poll::Ready(Err(Ended)) => Err(Code::ClosedCriticalStream),
            _ => Ok(()),
        }
    }

    fn read_unidirectional(&mut self, cx: &mut Context<'_>) -> Result<(), Code> {
        while let Some(stream) = self.driver.accept_stream(Dir::Uni) {
            self.unidirectional
                .push((stream, Unidirectional::default()));
        }
        let mut index = 0;
        while let Some((stream, reader)) = self.unidirectional.get_mut(index) {
            let Poll::Ready(read) = stream.poll_read(READ_BYTES, cx) else {
                index += 1;
                continue;
            };
            let (input, has_ended) = read.unwrap_or((Default::default(), true));
            reader.read(input, &mut self.opened)?;
            if has_ended {
                reader.end()?;
                self.unidirectional.swap_remove(index);
            }
        }
        Ok(())
    }

    fn accept(&mut self) {
        while let Some(mut stream) = self.driver.accept_stream(Dir::Bi) {
            if self.phase == Phase::Closed {
                stream.close(Code::RequestRejected as u32);
                continue;
            }
            if std::mem::take(&mut self.is_marked_idle) {
                self.timer.mark_busy();
            }
            self.next_stream = stream.id() + 4;
            self.shared.requests.update(|it| it + 1);
            let open = Open(Rc::clone(&self.shared));
            // Dropping the stream wakes the session.
            tokio::task::spawn_local(async move { serve_stream(stream, &open.0).await });
        }
    }

    /// Tells the worker what waits for the client, and since when. As over TCP, progress takes both sending and acknowledgements.
    fn measure(&mut self, now: u64) {
        let (connection, socket) = (&self.driver.connection, &self.shared.client.socket);
        let bytes = connection.unacknowledged_bytes();
        if !std::mem::replace(&mut self.had_data, bytes > 0) {
            self.progress = self.progress.map(|(count, _)| (count, now));
        } else if std::mem::replace(&mut self.measured_at, now) != now {
            for (known, count) in self.progress.iter_mut().zip(connection.progress()) {
                if known.0 != count {
                    *known = (count, now);
                }
            }
            if socket.account().pressure() >= Pressure::Throttle {
                connection.shrink();
            }
        }
        let accepted_at = self.progress[0].1.min(self.progress[1].1);
        socket.report(bytes, accepted_at);
        if bytes > 0 {
            self.active_at = self.active_at.max(accepted_at);
        }
    }

    /// Does what is due, and returns when something is due next.
    fn check_deadlines(&mut self, now: u64) -> Result<u64, Code> {
        let is_busy = self.shared.requests.get() > 0;
        if !std::mem::replace(&mut self.was_busy, is_busy) {
            self.ping_at = now + millis(PING_INTERVAL);
        } else {
            self.active_at = now;
        }
        // The control stream never ends.
        let is_delivered = !is_busy && self.driver.connection.unfinished_streams() <= 1;
        if is_delivered && !std::mem::replace(&mut self.is_marked_idle, true) {
            self.timer.mark_idle();
        }
        let worker = &self.shared.worker;
        // Clients drop what they have not read when the connection closes, so they get time.
        let hurries = self.phase != Phase::Serving
            && is_delivered
            && (self.has_idled || worker.closes_idle());
        let idle = if hurries {
            SILENCE
        } else if is_delivered && self.shared.credit.has_surplus() {
            SILENCE.min(worker.settings().timeouts.client_idle)
        } else {
            worker.settings().timeouts.client_idle
        };
        let mut deadline = self.active_at.saturating_add(millis(idle));
        if is_busy {
            if now >= self.ping_at {
                self.driver.connection.ping();
                self.ping_at = now + millis(PING_INTERVAL);
            }
            deadline = self.ping_at;
        } else if now >= deadline && self.phase == Phase::Closed {
            return Err(Code::NoError);
        } else if now >= deadline {
            self.has_idled = true;
            self.leave();
            deadline = u64::MAX;
        }
        if let Phase::Leaving { until } = self.phase {
            if now < until {
                return Ok(deadline.min(until));
            }
            self.refuse_more();
            self.active_at = now;
            return Ok(now);
        }
        Ok(deadline)
    }

    fn leave(&mut self) {
        if self.phase == Phase::Serving {
            control::write_goaway(LAST_STREAM, &mut self.control.output);
            self.phase = Phase::Leaving {
                until: self.timer.now() + millis(SILENCE),
            };
        }
    }

    fn refuse_more(&mut self) {
        control::write_goaway(self.next_stream, &mut self.control.output);
        self.phase = Phase::Closed;
    }
}

/// Counts a request until dropped.
struct Open(Rc<Shared>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.requests.update(|it| it - 1);
    }
}

async fn serve_stream(stream: Stream, shared: &Shared) {
    let Shared { client, worker, .. } = shared;
    let (head_bytes, head_timeout) = {
        let settings = worker.settings();
        (settings.limits.head_bytes, settings.timeouts.request_head)
    };
    let mut stream = Http3Client::new(stream, client, &shared.credit, head_bytes);
    let timer = worker.timers.timer();
    timer.set(head_timeout);
    let head = tokio::select! {
        biased;
        head = stream.read_head() => Some(head),
        () = timer.expired() => None,
    };
    let mut respond = |answer| {
        let mut log = Transaction::unreadable(Http3, client, worker);
        stream::respond(answer, &mut stream, worker, &mut log);
        log.end(worker);
    };
    let has_head = matches!(head, Some(Ok(_)));
    match head {
        Some(Ok(parts)) => stream::serve(&parts, &mut stream, client, worker).await,
        None => respond(Answer::new(408, "request-head-timeout")),
        Some(Err(Unreadable::Rejected(Error::TooLarge))) => {
            respond(Answer::new(431, "head-too-long"))
        }
        Some(Err(Unreadable::Rejected(error))) => {
            stream.reject(error);
            Transaction::rejected(Http3, client, worker, "http3-stream-rejected");
        }
        Some(Err(Unreadable::Cancelled)) => {}
    }
    if !stream.has_responded() {
        return shared.cancellations.count(worker.timers.now());
    }
    // Only the router's own response can still be waiting.
    timer.set(head_timeout);
    tokio::select! {
        biased;
        _ = poll_fn(|cx| stream.poll_flush(cx)) => {}
        () = timer.expired() => return,
    }
    if has_head {
        stream.linger(worker).await;
    }
}
