//! The body of a request of HTTP/2 on its way in.

use std::cell::Cell;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use h2::RecvStream;
use http::HeaderMap;

/// A body while it comes.
pub(crate) struct Upload {
    stream: RecvStream,
    /// Credit that the client gets back once more is asked for.
    held: usize,
    /// Bytes that endpoints have taken off this client, on all of its streams.
    taken: Rc<Cell<u64>>,
}

impl Upload {
    /// `None` if the request has ended with its head.
    pub(crate) fn new(stream: RecvStream, taken: &Rc<Cell<u64>>) -> Option<Self> {
        (!stream.is_end_stream()).then(|| Self {
            stream,
            held: 0,
            taken: Rc::clone(taken),
        })
    }

    /// Bytes that h2 has received and that were not read yet.
    pub(crate) fn buffered_bytes(&mut self) -> usize {
        let unreleased = self.stream.flow_control().used_capacity();
        unreleased.saturating_sub(self.held)
    }

    /// The next piece. Asking for it says that the one before has left: only then may the client
    /// send as much again, and memory stays flat.
    pub(crate) fn poll_data(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, h2::Error>>> {
        if self.held > 0 {
            let left = std::mem::take(&mut self.held);
            // Fails for a stream that has been reset, which needs no credit.
            let _ = self.stream.flow_control().release_capacity(left);
            self.taken.set(self.taken.get() + left as u64);
        }
        let polled = self.stream.poll_data(cx);
        if let Poll::Ready(Some(Ok(data))) = &polled {
            self.held = data.len();
        }
        polled
    }

    /// What follows the last piece.
    pub(crate) fn poll_trailers(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<HeaderMap>, h2::Error>> {
        self.stream.poll_trailers(cx)
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }
}
