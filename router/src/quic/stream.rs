//! One stream of a connection.

use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use quinn_proto::{Dir, ReadError, Side, StreamId, VarInt, WriteError};

use super::connection::{Connection, Slot, State};
use super::rank;
use crate::scheduler::Ticket;
use crate::wire::priority::Priority;

/// Its owner must call [`Self::close`], or the client waits for it.
pub(crate) struct Stream {
    pub(crate) connection: Rc<Connection>,
    id: StreamId,
    /// What the next [`Self::poll_flush`] sends.
    pub(crate) output: Vec<u8>,
    /// What flow control has held back, and the memory of its buffer.
    unwritten: Bytes,
    held: usize,
    ticket: Ticket,
    /// False for the control stream, and for a request that could not be read.
    has_priority: bool,
    /// Whether the end or a reset was sent.
    is_finished: bool,
}

/// The client has cancelled the stream, or the connection has ended.
pub(crate) struct Ended;

impl Stream {
    pub(super) fn new(connection: &Rc<Connection>, id: StreamId) -> Self {
        let state = &mut *connection.state.borrow_mut();
        let is_stopped = id.dir() == Dir::Bi && state.quic.send_stream(id).stopped() != Ok(None);
        let waker = Waker::noop().clone();
        state.streams.insert(
            id,
            Slot {
                waker,
                is_readable: true,
                is_stopped,
            },
        );
        Self {
            connection: Rc::clone(connection),
            id,
            output: Vec::new(),
            unwritten: Bytes::new(),
            held: 0,
            ticket: Ticket::new(id.into(), Priority::UNSTATED),
            has_priority: false,
            is_finished: id.dir() == Dir::Uni && id.initiator() == Side::Client,
        }
    }

    pub(crate) fn id(&self) -> u64 {
        self.id.into()
    }

    /// Reads up to `most` bytes, and says whether they are the last.
    pub(crate) fn poll_read(
        &mut self,
        most: usize,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(Bytes, bool), Ended>> {
        if !self
            .watch(&mut self.connection.state.borrow_mut(), cx)?
            .is_readable
        {
            return Poll::Pending;
        }
        self.connection.change(|state| {
            let mut stream = state.quic.recv_stream(self.id);
            let mut chunks = stream.read(true).map_err(|_| Ended)?;
            let (mut data, mut is_last) = (BytesMut::new(), false);
            while data.len() < most && !is_last {
                match chunks.next(most - data.len()) {
                    Ok(Some(chunk)) => data.extend_from_slice(&chunk.bytes),
                    Ok(None) => is_last = true,
                    Err(ReadError::Blocked) => break,
                    Err(ReadError::Reset(_)) => return Poll::Ready(Err(Ended)),
                }
            }
            drop(chunks);
            state.count_freed(data.len());
            if let Some(slot) = state.streams.get_mut(&self.id) {
                slot.is_readable = data.len() == most;
            }
            if data.is_empty() && !is_last {
                return Poll::Pending;
            }
            Poll::Ready(Ok((data.freeze(), is_last)))
        })
    }

    /// Orders its output among that of the other streams: before it enters the send buffer, and within it.
    pub(crate) fn set_priority(&mut self, priority: Priority) {
        self.ticket = Ticket::new(self.id.into(), priority);
        self.has_priority = true;
    }

    /// Notes the length that its response announces.
    pub(crate) fn expect_length(&mut self, bytes: u64) {
        self.ticket.expect_length(bytes);
    }

    /// Ready with the most bytes that it may add to the connection's send buffer next.
    pub(crate) fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Ended>> {
        let state = &mut *self.connection.state.borrow_mut();
        self.watch(state, cx)?;
        let has_room = self.connection.has_room(state);
        self.ticket
            .poll_turn(&self.connection.scheduler, has_room, cx)
            .map(Ok)
    }

    /// Counts bytes of a response's body that were added to the output.
    pub(crate) fn count_sent(&mut self, bytes: usize) {
        self.ticket.count(bytes);
    }

    /// Ready when the connection has taken all output. With `ends`, the stream ends after it.
    pub(crate) fn poll_flush(
        &mut self,
        ends: bool,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Ended>> {
        if self.is_finished || (!ends && self.buffered_bytes() == 0) {
            return Poll::Ready(Ok(()));
        }
        self.watch(&mut self.connection.state.borrow_mut(), cx)?;
        while !self.unwritten.is_empty() || !self.output.is_empty() {
            if self.unwritten.is_empty() {
                self.rank_output();
                self.hold(self.output.capacity());
                self.unwritten = self.connection.count(std::mem::take(&mut self.output));
            }
            let unwritten = std::slice::from_mut(&mut self.unwritten);
            // Not `change`: a blocked write gives the driver nothing to do.
            let written = self
                .connection
                .state
                .borrow_mut()
                .quic
                .send_stream(self.id)
                .write_chunks(unwritten);
            match written {
                Ok(_) => self.connection.change(|_| {}),
                Err(WriteError::Blocked) => return Poll::Pending,
                Err(_) => return Poll::Ready(Err(Ended)),
            }
        }
        self.hold(0);
        if ends {
            self.connection
                .change(|state| state.quic.send_stream(self.id).finish())
                .map_err(|_| Ended)?;
            self.is_finished = true;
        }
        Poll::Ready(Ok(()))
    }

    /// Ready if the client wants no more output, or the connection has ended.
    pub(crate) fn poll_stopped(&self, cx: &mut Context<'_>) -> Poll<()> {
        match self.watch(&mut self.connection.state.borrow_mut(), cx) {
            Ok(_) => Poll::Pending,
            Err(Ended) => Poll::Ready(()),
        }
    }

    /// The memory of the output that the connection has not taken.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.held + self.output.capacity()
    }

    /// Stops the input, and resets the output unless it is complete.
    pub(crate) fn close(&mut self, code: u32) {
        let (id, code) = (self.id, VarInt::from_u32(code));
        let is_finished = std::mem::replace(&mut self.is_finished, true);
        self.connection.change(|state| {
            if state.quic.recv_stream(id).stop(code).is_ok() {
                // quinn does not tell how much it has discarded.
                state.count_freed(usize::MAX);
            }
            if id.dir() == Dir::Bi
                && (!is_finished || state.streams.get(&id).is_some_and(|it| it.is_stopped))
            {
                let _ = state.quic.send_stream(id).reset(code);
            }
        });
    }

    /// Has the task woken by the stream's events.
    fn watch<'s>(&self, state: &'s mut State, cx: &Context<'_>) -> Result<&'s mut Slot, Ended> {
        let slot = state.streams.get_mut(&self.id).ok_or(Ended)?;
        if slot.is_stopped || state.quic.is_closed() {
            return Err(Ended);
        }
        slot.waker.clone_from(cx.waker());
        Ok(slot)
    }

    fn rank_output(&self) {
        if !self.has_priority {
            return;
        }
        let age = self.connection.opened_at.elapsed();
        let rank = rank::of_write(self.output.len(), self.ticket.urgency(), age);
        let state = &mut *self.connection.state.borrow_mut();
        // The write that follows reports a closed stream.
        let _ = state.quic.send_stream(self.id).set_priority(rank);
    }

    fn hold(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.held, bytes);
        self.connection.held.update(|it| it + bytes - before);
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.hold(0);
        self.connection.change(|state| {
            state.streams.remove(&self.id);
        });
    }
}
