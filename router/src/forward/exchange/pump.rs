//! One direction of an exchange. Nothing is read until the receiver has room, so memory does not grow with the body.

use std::task::{Context, Poll};

use crate::forward::failure::Failure;
use crate::forward::peer::{Closed, Peer, Piece};
use crate::worker::READ_BYTES;

/// Moves a body from a source to a receiver.
#[derive(Default)]
pub(super) struct Pump {
    /// The receiver has been given the end of the body.
    pub(super) has_ended: bool,
    /// Data waits for the receiver.
    pub(super) is_blocked: bool,
    /// The receiver takes no more.
    pub(super) is_closed: bool,
    /// Memory is short: it holds one small piece at a time.
    pub(super) is_throttled: bool,
}

impl Pump {
    /// Whether it will send nothing more.
    pub(super) fn is_done(&self) -> bool {
        self.is_closed || (self.has_ended && !self.is_blocked)
    }

    /// Moves what can be moved now. Returns whether anything was. An error is the source's.
    #[inline]
    pub(super) fn poll(
        &mut self,
        mut source: impl FnMut(usize, &mut Context<'_>) -> Poll<Result<Piece, Failure>>,
        receiver: &mut impl Peer,
        cx: &mut Context<'_>,
    ) -> Result<bool, Failure> {
        if self.is_done() {
            return Ok(false);
        }
        let mut has_moved = false;
        while !self.has_ended {
            let Some(room) = self.room(receiver, cx) else {
                return Ok(has_moved);
            };
            let Poll::Ready(piece) = source(room, cx)? else {
                break;
            };
            has_moved = true;
            self.has_ended = piece.is_end();
            if self.note(Poll::Ready(receiver.send(piece))).is_none() {
                return Ok(has_moved);
            }
        }
        self.flush(receiver, cx);
        Ok(has_moved)
    }

    /// How much to read next; `None` if the receiver is blocked or closed.
    #[inline]
    pub(super) fn room(&mut self, receiver: &mut impl Peer, cx: &mut Context<'_>) -> Option<usize> {
        if !self.is_throttled {
            return self.note(receiver.poll_room(cx));
        }
        self.note(receiver.poll_flush(cx))?;
        Some(self.note(receiver.poll_room(cx))?.min(READ_BYTES))
    }

    #[inline]
    pub(super) fn flush(&mut self, receiver: &mut impl Peer, cx: &mut Context<'_>) {
        self.note(receiver.poll_flush(cx));
    }

    #[inline]
    fn note<T>(&mut self, polled: Poll<Result<T, Closed>>) -> Option<T> {
        self.is_blocked = polled.is_pending();
        let Poll::Ready(result) = polled else {
            return None;
        };
        self.is_closed |= result.is_err();
        result.ok()
    }
}
