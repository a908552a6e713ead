//! Ends a long request, such as a watch or an event stream, whose route no longer admits its client.
//!
//! Unlike a tunnel, it outlives the deletion of its route. A short request only compares two numbers here.

use std::task::{Context, Poll};

use super::failure::Failure;
use super::peer::Request;
use super::policy;
use super::transfer::SETTLE;
use crate::timers::Timer;

pub(super) enum ClientCheck {
    /// The request is young until this time of the worker's clock, at which its transfer wakes it.
    Young { until: u64 },
    Watching {
        /// The worker wakes it for each new snapshot.
        timer: Timer,
        checked_generation: u64,
    },
}

impl ClientCheck {
    #[inline]
    pub(super) fn new(request: &Request<'_>) -> Self {
        Self::Young {
            until: request.timer.now() + SETTLE,
        }
    }

    /// Ready when the request must end.
    #[inline]
    pub(super) fn poll_revoked(
        &mut self,
        request: &Request<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<Failure> {
        let generation = request.worker.announced_generation();
        let has_changed = match self {
            Self::Young { until } if request.timer.now() < *until => return Poll::Pending,
            Self::Young { .. } => {
                *self = Self::Watching {
                    timer: request.worker.session_timers.timer(),
                    checked_generation: generation,
                };
                true
            }
            Self::Watching {
                checked_generation, ..
            } => std::mem::replace(checked_generation, generation) != generation,
        };
        if has_changed && let Some(reason) = rejection(request) {
            return Poll::Ready(Failure::Revoked(reason));
        }
        if let Self::Watching { timer, .. } = self {
            // It has no deadline, and only keeps the waker.
            let _ = timer.poll_expired(cx);
        }
        Poll::Pending
    }
}

/// The reason for which the request's route would now reject its client.
#[cold]
fn rejection(request: &Request<'_>) -> Option<&'static str> {
    let snapshot = request.worker.snapshot();
    let route = snapshot.routes.get(request.rule)?;
    let is_own = route.upstream.tenant == request.gate.upstream.tenant;
    let answer = policy::check_client(&route.policy, request.facts.address).err()?;
    is_own.then_some(answer.reason)
}
