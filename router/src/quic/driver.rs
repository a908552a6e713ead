//! Runs one connection: its timers, its events and its outgoing packets.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Instant;

use quinn_proto::{
    ConnectionError, ConnectionHandle, Dir, EndpointEvent, Event, Incoming, ServerConfig,
    StreamEvent,
};
use tokio::time::Sleep;

use super::connection::{Connection, State};
use super::endpoint::Endpoint;
use super::reset::set_local_address;
use super::stream::Stream;

/// What a connection may send before the worker's other tasks run.
const TURN_BYTES: usize = 128 << 10;

/// Its owner calls [`Self::poll_events`] and then [`Self::poll_send`] whenever it is woken. Dropping it ends the connection.
pub(crate) struct Driver {
    pub(crate) connection: Rc<Connection>,
    endpoint: Rc<Endpoint>,
    handle: ConnectionHandle,
    alarm: Pin<Box<Sleep>>,
    /// Sends the packets for which the socket had no room.
    blocked: Option<Pin<Box<dyn Future<Output = ()>>>>,
    is_established: bool,
}

impl Driver {
    pub(crate) fn accept(
        endpoint: &Rc<Endpoint>,
        attempt: Incoming,
        config: ServerConfig,
    ) -> Result<Self, ConnectionError> {
        let (handle, connection) = endpoint.accept(attempt, config)?;
        Ok(Self {
            connection,
            endpoint: Rc::clone(endpoint),
            handle,
            alarm: Box::pin(tokio::time::sleep(std::time::Duration::MAX)),
            blocked: None,
            is_established: false,
        })
    }

    /// Ready when the handshake is complete.
    pub(crate) fn poll_handshake(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ConnectionError>> {
        self.poll_events(cx)?;
        if self.is_established {
            return Poll::Ready(Ok(()));
        }
        self.poll_send(cx);
        Poll::Pending
    }

    /// Wakes the streams that can continue. An error means that the connection has ended.
    pub(crate) fn poll_events(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionError> {
        self.connection.is_due.set(true);
        self.connection.driver.borrow_mut().clone_from(cx.waker());
        let state = &mut *self.connection.state.borrow_mut();
        let now = Instant::now();
        if state.quic.poll_timeout().is_some_and(|it| it <= now) {
            state.quic.handle_timeout(now);
        }
        while let Some(event) = state.quic.poll_endpoint_events() {
            set_local_address(state.quic.local_ip());
            // `drop` reports the end, so that no other connection gets the handle before.
            if !event.is_drained()
                && let Some(event) = self
                    .endpoint
                    .quic
                    .borrow_mut()
                    .handle_event(self.handle, event)
            {
                state.quic.handle_event(event);
            }
        }
        while let Some(event) = state.quic.poll() {
            match event {
                Event::Connected => self.is_established = true,
                Event::ConnectionLost { reason } => return Err(reason),
                Event::Stream(event) => notify(state, event),
                _ => {}
            }
        }
        if state.quic.is_closed() {
            return Err(ConnectionError::LocallyClosed);
        }
        self.connection
            .scheduler
            .grant(self.connection.has_room(state), cx);
        Ok(())
    }

    /// The next stream that the client has opened.
    pub(crate) fn accept_stream(&self, direction: Dir) -> Option<Stream> {
        let id = self
            .connection
            .state
            .borrow_mut()
            .quic
            .streams()
            .accept(direction)?;
        Some(Stream::new(&self.connection, id))
    }

    /// `None` if the client allows no unidirectional stream.
    pub(crate) fn open_stream(&self) -> Option<Stream> {
        let id = self
            .connection
            .state
            .borrow_mut()
            .quic
            .streams()
            .open(Dir::Uni)?;
        Some(Stream::new(&self.connection, id))
    }

    /// Sends what is due, and arranges the next wake-up.
    pub(crate) fn poll_send(&mut self, cx: &mut Context<'_>) {
        self.send(cx);
        self.connection.is_due.set(false);
        let Some(deadline) = self.connection.state.borrow_mut().quic.poll_timeout() else {
            return;
        };
        // Most deadlines only move later. An early wake-up costs less than moving the timer each time.
        if self.alarm.is_elapsed() || deadline < self.alarm.deadline().into_std() {
            self.alarm.as_mut().reset(deadline.into());
        }
        if self.alarm.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
    }

    fn send(&mut self, cx: &mut Context<'_>) {
        let quic = &mut self.connection.state.borrow_mut().quic;
        let packets = &mut *self.endpoint.packets.borrow_mut();
        let (now, mut sent) = (Instant::now(), 0);
        while sent < TURN_BYTES {
            if self
                .blocked
                .as_mut()
                .is_some_and(|it| it.as_mut().poll(cx).is_pending())
            {
                return;
            }
            self.blocked = None;
            packets.clear();
            let Some(transmit) = quic.poll_transmit(now, self.endpoint.max_datagrams(), packets)
            else {
                return;
            };
            sent += transmit.size;
            if self.endpoint.try_send(&transmit, packets).is_err() {
                self.blocked = Some(Box::pin(
                    Rc::clone(&self.endpoint).send(transmit, packets.clone()),
                ));
            }
        }
        cx.waker().wake_by_ref();
    }
}

fn notify(state: &mut State, event: StreamEvent) {
    match event {
        StreamEvent::Readable { id } => {
            if let Some(slot) = state.streams.get_mut(&id) {
                slot.is_readable = true;
                slot.waker.wake_by_ref();
            }
        }
        StreamEvent::Writable { id } => state.wake(id),
        StreamEvent::Stopped { id, error_code } => match state.streams.get_mut(&id) {
            Some(slot) => {
                slot.is_stopped = true;
                slot.waker.wake_by_ref();
            }
            None => drop(state.quic.send_stream(id).reset(error_code)),
        },
        _ => {}
    }
}

/// There is no closing period: if the last packet is lost, the client's next one gets a stateless reset.
impl Drop for Driver {
    fn drop(&mut self) {
        self.connection.close(0);
        let state = &mut *self.connection.state.borrow_mut();
        let mut packets = Vec::new();
        if let Some(transmit) = state.quic.poll_transmit(Instant::now(), 1, &mut packets) {
            let _ = self.endpoint.try_send(&transmit, &packets);
        }
        state.streams.values().for_each(|it| it.waker.wake_by_ref());
        self.endpoint.connections.borrow_mut().remove(&self.handle);
        self.endpoint
            .quic
            .borrow_mut()
            .handle_event(self.handle, EndpointEvent::drained());
    }
}
