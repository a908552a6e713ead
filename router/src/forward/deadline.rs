//! The deadline of an exchange with an endpoint of HTTP/1.
//!
//! A wait for an answer may be as long as the endpoint likes (long polls), or as
//! `timeouts.response_head` says. Either way it is cut into pieces, with a look in between at
//! whether the endpoint's host is still there.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use config::router::Timeouts;

use super::failure::Failure;
use crate::timers::Timer;
use crate::upstream::{self, Stream};

/// What an exchange waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// The client is to send more of the request.
    Client,
    /// The client is to take more of the response.
    Reader,
    /// The endpoint is to take more of the request.
    Endpoint,
    /// The head of the answer, and nothing else.
    Head,
    /// More of the answer. A watch may say nothing for long; that is no stall.
    Body,
}

impl Awaited {
    /// For how long; `None` is for ever.
    fn patience(self, timeouts: &Timeouts) -> Option<Duration> {
        match self {
            Self::Client | Self::Reader | Self::Endpoint => Some(timeouts.body_idle),
            Self::Head => Some(timeouts.response_head).filter(|it| !it.is_zero()),
            Self::Body => Some(timeouts.response_idle),
        }
    }

    /// What it is called if nothing comes.
    fn failure(self) -> Failure {
        match self {
            Self::Client | Self::Reader => Failure::ClientStalled,
            Self::Endpoint | Self::Head | Self::Body => Failure::UpstreamStalled,
        }
    }
}

/// A deadline that begins anew whenever something has moved.
#[derive(Default)]
pub(crate) struct Deadline {
    /// Pieces of the wait that are over.
    waited: Duration,
    /// The piece that is not.
    piece: Duration,
}

impl Deadline {
    /// Ready with a failure once the wait is over. `moved`: something has, since the last call.
    pub(crate) fn poll(
        &mut self,
        awaited: Awaited,
        moved: bool,
        (stream, timeouts): (&Stream, &Timeouts),
        timer: &Timer,
        cx: &mut Context<'_>,
    ) -> Poll<Failure> {
        timer.set_blocked(matches!(awaited, Awaited::Reader | Awaited::Endpoint));
        let patience = awaited.patience(timeouts);
        // How long a request may stay unacknowledged.
        let look = upstream::patience(timeouts.connect);
        let longest = match awaited {
            Awaited::Head => look,
            _ => Duration::MAX,
        };
        if moved {
            self.waited = Duration::ZERO;
            self.set(patience, longest, timer);
        }
        loop {
            ready!(timer.poll_expired(cx));
            if awaited != Awaited::Head {
                return Poll::Ready(awaited.failure());
            }
            self.waited += self.piece;
            if stream.is_unacknowledged(look) {
                return Poll::Ready(Failure::UpstreamLost);
            }
            if patience.is_some_and(|all| self.waited >= all) {
                return Poll::Ready(awaited.failure());
            }
            self.set(patience, longest, timer);
        }
    }

    fn set(&mut self, patience: Option<Duration>, longest: Duration, timer: &Timer) {
        let left = patience.map_or(longest, |all| all.saturating_sub(self.waited));
        self.piece = left.min(longest);
        timer.set(self.piece);
    }
}
