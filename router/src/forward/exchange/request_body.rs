//! A request's body across attempts: its size limit, and a copy for sending it again.

use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};

use super::body_limit::BodyLimit;
use crate::forward::failure::Failure;
use crate::forward::peer::{Peer, Piece, Request, Trailers};
use crate::worker::MOST_BYTES;

/// The client's body, as each attempt reads it.
pub(super) struct RequestBody {
    /// What the client has sent, until the endpoint has taken more than HTTP/2's usual first window or the response begins.
    copy: Option<BytesMut>,
    /// The next piece is the copy.
    is_rewound: bool,
    is_complete: bool,
    trailers: Option<Trailers>,
    /// Bytes that the client has sent.
    pub(super) bytes: u64,
    limit: BodyLimit,
}

impl RequestBody {
    pub(super) fn new(request: &Request<'_>) -> Self {
        Self {
            copy: Some(BytesMut::new()),
            is_rewound: false,
            is_complete: request.facts.framing.is_bodyless(),
            trailers: None,
            bytes: 0,
            limit: BodyLimit::new(request.settings.body_limit(), request.facts.is_grpc),
        }
    }

    /// Whether the client has sent all of it.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.copy.as_ref().map_or(0, BytesMut::capacity)
    }

    /// Starts again for another attempt. False if there is no copy.
    pub(super) fn rewind(&mut self) -> bool {
        self.is_rewound = self.bytes > 0;
        self.copy.is_some()
    }

    /// There will be no other attempt.
    pub(super) fn forget(&mut self) {
        if !self.is_rewound {
            self.copy = None;
        }
    }

    /// Continues without a limit after a protocol switch.
    pub(super) fn switch(&mut self) {
        self.is_complete = false;
        self.limit = BodyLimit::Total(u64::MAX);
    }

    #[inline]
    pub(super) fn poll_piece(
        &mut self,
        client: &mut impl Peer,
        room: usize,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Piece, Failure>> {
        if std::mem::take(&mut self.is_rewound)
            && let Some(copy) = &self.copy
        {
            let is_last = self.is_complete && self.trailers.is_none();
            return Poll::Ready(Ok(Piece::new(Bytes::copy_from_slice(copy), is_last)));
        }
        if self.is_complete {
            let end = self.trailers.clone().map_or(Piece::END, Piece::Trailers);
            return Poll::Ready(Ok(end));
        }
        let piece = ready!(client.poll_piece(room, cx))?;
        let payload = piece.payload();
        self.bytes += payload.len() as u64;
        if !self.limit.allows(payload) {
            return Poll::Ready(Err(Failure::BODY_TOO_LARGE));
        }
        match &mut self.copy {
            Some(copy) if copy.len() <= MOST_BYTES => copy.extend_from_slice(payload),
            copy => *copy = None,
        }
        self.is_complete = piece.is_end();
        if let Piece::Trailers(trailers) = &piece {
            self.trailers = Some(trailers.clone());
        }
        Poll::Ready(Ok(piece))
    }
}
