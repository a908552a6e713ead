//! The body of a request on its way to an endpoint of HTTP/2.
//!
//! What has been sent is kept while it is little and no answer has begun, so that a request that the
//! endpoint has refused unread can be sent again.

use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use config::router::Timeouts;
use h2::SendStream;
use http::HeaderMap;

use super::failure::Failure;
use crate::upstream::Place;
use crate::worker::MOST_BYTES;

/// The client's side of an upload, whatever the client speaks.
pub(crate) trait Source {
    /// The next piece of the body. To ask for it is to say that the one before has left, and to tell
    /// a client that waits for it to go on (`100 Continue`).
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Result<Piece, Failure>>;

    /// Ready if the client has gone.
    fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// For how long it may send nothing of a body that it has begun.
    fn patience(timeouts: &Timeouts) -> Duration;
}

/// A piece of a request's body.
pub(crate) enum Piece {
    /// Bytes, and whether they are known to be the last.
    Data(Bytes, bool),
    /// The end, with trailers if there are any.
    End(Option<HeaderMap>),
}

/// Whom an upload waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaits {
    /// The client is to send more.
    Client,
    /// The endpoint is to take more.
    Endpoint,
    /// Nobody: all of it has been handed over, or the endpoint wants no more.
    Nothing,
}

/// A body under way. Holds one piece, and a copy of what was sent before as long as that is little.
pub(crate) struct Sending {
    pending: Bytes,
    /// Absent once more has been sent than is kept. An endpoint's usual first window is as large, so
    /// that a request it has not looked at is here as a whole.
    kept: Option<BytesMut>,
    /// The client's body is complete, and these are its trailers.
    end: Option<Option<HeaderMap>>,
    awaits: Awaits,
    /// Bytes that the client has sent.
    pub(crate) bytes: u64,
    /// The most that it may send.
    limit: u64,
}

impl Sending {
    /// The body of a request, which may have none.
    pub(crate) fn new(bodyless: bool, limit: u64) -> Self {
        Self {
            pending: Bytes::new(),
            kept: Some(BytesMut::new()),
            end: bodyless.then_some(None),
            awaits: match bodyless {
                true => Awaits::Nothing,
                false => Awaits::Client,
            },
            bytes: 0,
            limit,
        }
    }

    pub(crate) fn awaits(&self) -> Awaits {
        self.awaits
    }

    /// Whether the client has sent all of it.
    pub(crate) fn is_complete(&self) -> bool {
        self.end.is_some()
    }

    /// Begins anew, for another connection. False: what was sent has not been kept.
    pub(crate) fn rewind(&mut self, bodyless: bool) -> bool {
        let Some(kept) = &self.kept else {
            return false;
        };
        if !bodyless {
            self.pending = Bytes::copy_from_slice(kept);
            self.awaits = Awaits::Client;
        }
        true
    }

    /// There is an answer: nothing will be sent again.
    pub(crate) fn forget(&mut self) {
        self.kept = None;
    }

    /// Moves the body on as far as it goes now. True if anything moved.
    pub(crate) fn poll(
        &mut self,
        source: &mut impl Source,
        (out, place): (&mut SendStream<Bytes>, &Place),
        cx: &mut Context<'_>,
    ) -> Result<bool, Failure> {
        let mut moved = false;
        while self.awaits != Awaits::Nothing {
            if self.pending.is_empty() {
                if let Some(trailers) = &self.end {
                    // If the endpoint wants no more, its answer says why.
                    let _ = match trailers {
                        Some(trailers) => out.send_trailers(trailers.clone()),
                        None => out.send_data(Bytes::new(), true),
                    };
                    self.awaits = Awaits::Nothing;
                    return Ok(true);
                }
                match source.poll_piece(cx)? {
                    Poll::Ready(Piece::Data(data, _))
                        if self.bytes + data.len() as u64 > self.limit =>
                    {
                        return Err(Failure::BODY_TOO_LARGE);
                    }
                    Poll::Ready(Piece::Data(data, last)) => self.take(data, last),
                    Poll::Ready(Piece::End(trailers)) => self.end = Some(trailers),
                    Poll::Pending => {
                        self.awaits = Awaits::Client;
                        return Ok(moved);
                    }
                }
                moved = true;
                continue;
            }
            out.reserve_capacity(self.pending.len());
            let room = match out.capacity() {
                0 => match out.poll_capacity(cx) {
                    Poll::Ready(Some(Ok(room))) => room,
                    Poll::Ready(_) => 0,
                    Poll::Pending => {
                        place.set_blocked(true);
                        self.awaits = Awaits::Endpoint;
                        return Ok(moved);
                    }
                },
                room => room,
            };
            place.set_blocked(false);
            let data = self.pending.split_to(room.min(self.pending.len()));
            let last = self.pending.is_empty() && matches!(self.end, Some(None));
            if room == 0 || out.send_data(data, last).is_err() || last {
                self.pending = Bytes::new();
                self.awaits = Awaits::Nothing;
            }
            moved = true;
        }
        Ok(moved)
    }

    fn take(&mut self, data: Bytes, last: bool) {
        self.bytes += data.len() as u64;
        match &mut self.kept {
            Some(kept) if kept.len() + data.len() <= MOST_BYTES => kept.extend_from_slice(&data),
            kept => *kept = None,
        }
        self.pending = data;
        if last {
            self.end = Some(None);
        }
    }
}
