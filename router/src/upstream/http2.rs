//! Connections of HTTP/2 towards an endpoint, shared by the requests of one worker.
//!
//! A connection carries as many requests as the endpoint allows streams. Once these are used up
//! another connection is opened, and closed again when nobody has needed it for a while. There is a
//! bound; beyond it requests wait in line for a stream, as long as they would for a connection.

mod connection;
mod shared_stream;
#[cfg(test)]
mod tests;
mod window;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::admission::{Gate, Permit};
use super::connect::{ConnectError, ConnectTimeouts};
use super::endpoint::Endpoint;
use crate::limits::Limit;
use crate::settings::ReloadableSettings;
use crate::timers::Timers;
pub(crate) use connection::Place;
use connection::{Connection, Opened};

/// Connections of one worker to one endpoint. 128 with 100 streams each (Kubernetes' API server)
/// are 12,800 watches; an endpoint that allows one stream still answers 128 requests at once.
const MOST_CONNECTIONS: usize = 128;

/// How many of them may have wide windows, and so few streams.
const MOST_WIDE: usize = 8;

/// Streams that an endpoint is taken to allow until it has said so: the least that RFC 9113, section
/// 6.5.2 recommends.
const USUAL_STREAMS: usize = 100;

/// The connections of one worker to one endpoint.
pub(crate) struct Http2Pool {
    /// Until then, an HTTP/1.1 endpoint is not asked for HTTP/2 again.
    pub(super) refused_until: Cell<u64>,
    /// Oldest first. Requests take the first with a free stream, so that the others fall idle.
    connections: RefCell<Vec<Rc<Connection>>>,
    /// Connections that are being made.
    connecting: Cell<usize>,
    /// The endpoint's host has accepted one of those, and its handshake is under way.
    is_accepted: Cell<bool>,
    /// Streams that the endpoint allowed on the last connection.
    allowed: Cell<usize>,
    /// Connections made so far; the next one's number.
    made: Cell<u64>,
    /// Connections of a lower number are not believed to be alive.
    trusted: Cell<u64>,
    line: Rc<Line>,
    most: usize,
}

/// Requests that wait for a stream.
#[derive(Default)]
struct Line {
    length: Cell<usize>,
    called: Notify,
}

/// Counts one request as waiting.
struct Waiting<'a>(&'a Line);

/// Counts one connection as being made.
struct Connecting<'a>(&'a Http2Pool);

impl Default for Http2Pool {
    fn default() -> Self {
        Self::bounded(MOST_CONNECTIONS)
    }
}

impl Http2Pool {
    fn bounded(most: usize) -> Self {
        Self {
            connections: RefCell::default(),
            refused_until: Cell::new(0),
            connecting: Cell::new(0),
            is_accepted: Cell::new(false),
            allowed: Cell::new(USUAL_STREAMS),
            made: Cell::new(0),
            trusted: Cell::new(0),
            line: Rc::default(),
            most,
        }
    }

    /// A place for one request. True: its connection was there already.
    pub(crate) async fn place(
        &self,
        endpoint: &Endpoint,
        gate: &Rc<Gate>,
        settings: &ReloadableSettings,
        timers: &Rc<Timers>,
    ) -> Result<(Place, bool), ConnectError> {
        // Nobody overtakes those who wait.
        if self.line.length.get() == 0
            && let Some(place) = self.free(gate, timers)
        {
            return Ok((place?, true));
        }
        let timeouts = ConnectTimeouts::of(&gate.upstream, settings.timeouts.connect);
        let started = Instant::now();
        let mut timeout = timeouts.tcp;
        loop {
            // If a stream is free, the next in line has been called for it.
            if self.first_free(timers.now()).is_none() && self.may_connect() {
                self.connecting.set(self.connecting.get() + 1);
                let _connecting = Connecting(self);
                // One may not be enough for all who wait.
                self.call_next(timers.now());
                let (permit, descriptor) = (gate.connection()?, gate.descriptor(settings)?);
                let open = self.connections.borrow().len() + self.connecting.get();
                let may_be_wide = open <= MOST_WIDE && !permit.is_limited();
                let account = may_be_wide.then_some(&gate.account);
                let accepted = || self.is_accepted.set(true);
                let opened = connection::open(
                    endpoint, descriptor, account, settings, timers, timeouts, accepted,
                )
                .await?;
                return Ok((self.add(opened, permit, timers), false));
            }
            let waited = tokio::time::timeout_at(started + timeout, self.line.wait()).await;
            if let Some(place) = self.free(gate, timers) {
                self.call_next(timers.now());
                return Ok((place?, true));
            }
            if waited.is_ok() {
                continue;
            }
            if !self.connections.borrow().is_empty() {
                return Err(ConnectError::Busy);
            }
            if !self.is_accepted.get() || timeout == timeouts.total {
                return Err(ConnectError::Timeout);
            }
            timeout = timeouts.total;
        }
    }

    /// Whether requests would have to wait for others to end.
    pub(crate) fn is_full(&self) -> bool {
        let connections = self.connections.borrow();
        connections.len() >= self.most && !connections.iter().any(|it| it.has_room())
    }

    /// Whether there is a connection that takes requests.
    pub(crate) fn is_open(&self) -> bool {
        self.connections.borrow().iter().any(|it| !it.is_over())
    }

    /// Lets go of all connections; requests that are on them end there.
    pub(crate) fn close(&self) {
        self.connections.borrow_mut().clear();
    }

    /// Lets go of connections that no request has used for too long, and of those that are over.
    pub(crate) fn sweep(&self, now: u64) {
        let wanted = |it: &Rc<Connection>| !it.is_over() && !it.is_unused_since(now);
        self.connections.borrow_mut().retain(wanted);
    }

    /// Lets go of connections that no request uses.
    pub(crate) fn close_unused(&self) {
        self.connections.borrow_mut().retain(|it| !it.is_unused());
    }

    /// Lets go of what is as old as a connection that was found dead, since it very likely is as
    /// dead: the next request gets a new one. All of its requests may say so, and one counts.
    pub(crate) fn distrust(&self, dead: &Place) {
        if dead.number() >= self.trusted.get() {
            self.trusted.set(self.made.get());
            self.close();
        }
    }

    fn add(&self, opened: Opened, permit: Permit, timers: &Rc<Timers>) -> Place {
        let number = self.made.replace(self.made.get() + 1);
        let connection = opened.start(number, &self.line, timers);
        connection.hold(permit);
        self.allowed.set(connection.allowed());
        self.connections.borrow_mut().push(Rc::clone(&connection));
        Place::on(connection, &self.line, timers)
    }

    fn free(&self, gate: &Rc<Gate>, timers: &Rc<Timers>) -> Option<Result<Place, Limit>> {
        let connection = self.first_free(timers.now())?;
        if connection.is_unused() {
            match gate.connection() {
                Ok(permit) => connection.hold(permit),
                Err(limit) => return Some(Err(limit)),
            }
        }
        Some(Ok(Place::on(connection, &self.line, timers)))
    }

    /// The first connection with a free stream. One whose uploads stand still is taken only if there
    /// can be no other.
    fn first_free(&self, now: u64) -> Option<Rc<Connection>> {
        let connections = self.connections.borrow();
        let mut free = connections.iter().filter(|it| it.has_room());
        let flowing = free.clone().find(|it| !it.is_clogged(now));
        match flowing {
            None if connections.len() >= self.most => free.next().cloned(),
            flowing => flowing.cloned(),
        }
    }

    /// Whether another connection should be made now: not more than those who wait will fill.
    fn may_connect(&self) -> bool {
        let connecting = self.connecting.get();
        let expected = connecting.saturating_mul(self.allowed.get());
        if connecting > 0 && self.line.length.get() < expected {
            return false;
        }
        let mut connections = self.connections.borrow_mut();
        connections.retain(|it| !it.is_over());
        connections.len() + connecting < self.most
    }

    /// Calls the next in line, if it would not wait in vain. It will call the one behind it.
    fn call_next(&self, now: u64) {
        if self.line.length.get() > 0 && (self.first_free(now).is_some() || self.may_connect()) {
            self.line.call();
        }
    }
}

impl Line {
    async fn wait(&self) {
        self.length.set(self.length.get() + 1);
        let _waiting = Waiting(self);
        self.called.notified().await;
    }

    /// A stream has become free, or there is room for another connection.
    fn call(&self) {
        if self.length.get() > 0 {
            self.called.notify_one();
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.length.set(self.0.length.get() - 1);
    }
}

impl Drop for Connecting<'_> {
    fn drop(&mut self) {
        self.0.connecting.set(self.0.connecting.get() - 1);
        self.0.is_accepted.set(false);
        // Its request may have left before there was a connection: somebody else has to make it.
        self.0.line.call();
    }
}
