//! Reading and writing bodies on an HTTP/1 connection, for clients and endpoints alike. Neither holds a buffer while idle.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use crate::forward::peer::{Closed, Piece, Trailers};
use crate::wire::http1::body::{self, BodyDecoder, BodyFault, Decoded, Event};
use crate::wire::http1::is_forbidden_in_trailers;
use crate::worker::{Buffers, LARGE_BYTES, READ_BYTES};

/// Takes a body's payload out of its framing.
pub(super) struct Reader<'a> {
    buffers: &'a Buffers,
    /// Read and not decoded yet.
    pub(super) inbox: BytesMut,
    pub(super) decoder: BodyDecoder,
    /// The size of the last read's buffer.
    room: usize,
}

/// How a [`Writer`] marks the end of a body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Delimiter {
    /// The head has announced a length, or the connection will be closed.
    None,
    Chunked,
    /// In a tunnel: this direction of the connection is shut down.
    Shutdown,
}

/// Frames and writes a message.
pub(super) struct Writer<'a> {
    buffers: &'a Buffers,
    /// Heads and chunks.
    outbox: BytesMut,
    /// Payload that follows `outbox` without a copy.
    payload: Bytes,
    delimiter: Delimiter,
    has_ended: bool,
    /// All that it was given has been written without an error.
    pub(super) is_flushed: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(buffers: &'a Buffers, inbox: BytesMut, decoder: BodyDecoder) -> Self {
        Self {
            buffers,
            inbox,
            decoder,
            room: READ_BYTES,
        }
    }

    /// The next piece in the inbox, or `None` if more must be read.
    #[inline]
    pub(super) fn decode(&mut self) -> Result<Option<Piece>, BodyFault> {
        let mut end = Piece::END;
        loop {
            let Decoded { consumed, event } = self.decoder.decode(&self.inbox)?;
            if let Event::Data(length) = event {
                self.inbox.advance(consumed - length);
                return Ok(Some(Piece::new(self.take(length), self.decoder.is_done())));
            }
            self.inbox.advance(consumed);
            match event {
                Event::Trailers => end = Piece::Trailers(Trailers::new(self.decoder.trailers())),
                Event::End => return Ok(Some(end)),
                Event::NeedMore => return Ok(None),
                Event::Data(_) | Event::ChunkStart(_) | Event::ChunkEnd => {}
            }
        }
    }

    /// A small piece is copied, so that it does not keep a whole buffer alive.
    #[inline]
    fn take(&mut self, length: usize) -> Bytes {
        if length > self.room / 8 {
            return self.inbox.split_to(length).freeze();
        }
        let copy = Bytes::copy_from_slice(&self.inbox[..length]);
        self.inbox.advance(length);
        copy
    }

    /// Reads up to `room` bytes into the inbox. `Ok(0)` is the end of input.
    #[inline]
    pub(super) fn poll_read(
        &mut self,
        io: &mut (impl AsyncRead + Unpin),
        room: usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        self.room = room;
        if self.inbox.is_empty() {
            self.release();
            self.inbox = self.buffers.take_for(room);
        } else {
            self.inbox.reserve(READ_BYTES / 4);
        }
        let read = pin!(io.read_buf(&mut (&mut self.inbox).limit(room))).poll(cx);
        if self.inbox.is_empty() {
            self.release();
        }
        read
    }

    #[inline]
    pub(super) fn release(&mut self) {
        self.buffers.give(std::mem::take(&mut self.inbox));
    }
}

impl<'a> Writer<'a> {
    pub(super) fn new(buffers: &'a Buffers) -> Self {
        Self {
            buffers,
            outbox: BytesMut::new(),
            payload: Bytes::new(),
            delimiter: Delimiter::None,
            has_ended: false,
            is_flushed: true,
        }
    }

    /// Where a head is written.
    #[inline]
    pub(super) fn outbox(&mut self) -> &mut BytesMut {
        if self.outbox.capacity() == 0 {
            self.outbox = self.buffers.take();
        }
        self.is_flushed = false;
        &mut self.outbox
    }

    pub(super) fn begin_body(&mut self, delimiter: Delimiter) {
        (self.delimiter, self.has_ended) = (delimiter, false);
    }

    /// Whether the whole message has been written.
    pub(super) fn is_complete(&self) -> bool {
        self.has_ended && self.is_flushed
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.outbox.capacity() + self.payload.len()
    }

    #[inline]
    pub(super) fn poll_room(
        &mut self,
        io: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<Result<usize, Closed>> {
        if !self.payload.is_empty() || self.outbox.len() >= READ_BYTES {
            ready!(self.poll_write(io, cx))?;
        }
        Poll::Ready(Ok(LARGE_BYTES))
    }

    #[inline]
    pub(super) fn send(&mut self, piece: Piece) {
        (self.has_ended, self.is_flushed) = (piece.is_end(), false);
        if self.delimiter != Delimiter::Chunked {
            if let Piece::Data(data) | Piece::Last(data) = piece {
                self.payload = data;
            }
            return;
        }
        let outbox = self.outbox();
        body::write_chunk(piece.payload(), outbox);
        match piece {
            Piece::Data(_) => {}
            Piece::Last(_) => body::write_last_chunk(std::iter::empty(), outbox),
            Piece::Trailers(trailers) => {
                let fields = trailers.fields();
                let allowed = fields.filter(|(name, _)| !is_forbidden_in_trailers(name));
                body::write_last_chunk(allowed, outbox);
            }
        }
    }

    #[inline]
    pub(super) fn poll_flush(
        &mut self,
        io: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Closed>> {
        if self.is_flushed {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_write(io, cx))?;
        self.buffers.give(std::mem::take(&mut self.outbox));
        ready!(Pin::new(&mut *io).poll_flush(cx)).map_err(|_| Closed)?;
        if self.has_ended && self.delimiter == Delimiter::Shutdown {
            ready!(Pin::new(io).poll_shutdown(cx)).map_err(|_| Closed)?;
        }
        self.is_flushed = true;
        Poll::Ready(Ok(()))
    }

    fn poll_write(
        &mut self,
        io: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Closed>> {
        loop {
            let io = Pin::new(&mut *io);
            let written = match (&self.outbox[..], &self.payload[..]) {
                ([], []) => break,
                (only, []) | ([], only) => io.poll_write(cx, only),
                (first, second) => io.poll_write_vectored(cx, &[first, second].map(IoSlice::new)),
            };
            let Ok(written @ 1..) = ready!(written) else {
                return Poll::Ready(Err(Closed));
            };
            let from_outbox = written.min(self.outbox.len());
            self.outbox.advance(from_outbox);
            self.payload.advance(written - from_outbox);
        }
        // Lets the reader use the buffer again.
        self.payload = Bytes::new();
        Poll::Ready(Ok(()))
    }
}
