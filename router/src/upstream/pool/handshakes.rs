//! Limits the connections that one worker is opening to one endpoint.
//!
//! A page of many images asks for hundreds at once. Their handshakes would overflow the endpoint's backlog and share its
//! CPU, so that most of them time out. In a queue, each gets the whole connect timeout, or a connection that became free.

use std::cell::Cell;

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::upstream::connect::ConnectError;

/// At 4 ms of the endpoint's CPU each, 16 workers stay within the default connect timeout.
const MOST_AT_ONCE: usize = 32;

pub(super) struct Handshakes {
    turns: Semaphore,
    successes: Cell<u64>,
    /// Timeouts during which no other handshake succeeded.
    outages: Cell<u64>,
}

/// The right to open one connection.
pub(super) struct Turn<'a> {
    all: &'a Handshakes,
    successes: u64,
    _permit: SemaphorePermit<'a>,
}

impl Default for Handshakes {
    fn default() -> Self {
        Self {
            turns: Semaphore::new(MOST_AT_ONCE),
            successes: Cell::new(0),
            outages: Cell::new(0),
        }
    }
}

impl Handshakes {
    /// Needs no timeout: each turn has one, and if the endpoint stops answering, the whole queue fails at once.
    pub(super) async fn turn(&self) -> Result<Turn<'_>, ConnectError> {
        let outages = self.outages.get();
        let permit = self.turns.acquire().await.expect("it is never closed");
        if self.outages.get() != outages {
            return Err(ConnectError::Timeout);
        }
        Ok(Turn {
            all: self,
            successes: self.successes.get(),
            _permit: permit,
        })
    }
}

impl Turn<'_> {
    /// Runs `connect`, and once more if it times out at an endpoint that accepts others.
    pub(super) async fn connect<T>(
        mut self,
        connect: impl AsyncFn() -> Result<T, ConnectError>,
    ) -> Result<T, ConnectError> {
        let mut result = connect().await;
        if self.was_overtaken(&result) {
            result = connect().await;
            self.was_overtaken(&result);
        }
        self.all
            .successes
            .update(|it| it + u64::from(result.is_ok()));
        result
    }

    /// Whether it timed out while others succeeded. Any other timeout counts as an outage.
    fn was_overtaken<T>(&mut self, result: &Result<T, ConnectError>) -> bool {
        if !matches!(result, Err(ConnectError::Timeout)) {
            return false;
        }
        let before = std::mem::replace(&mut self.successes, self.all.successes.get());
        let is_outage = before == self.successes;
        self.all.outages.update(|it| it + u64::from(is_outage));
        !is_outage
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    /// Opens 200 connections at once. Returns how many succeeded, the attempts, and the most at a time.
    fn burst(times_out: fn(usize) -> bool) -> (usize, usize, usize) {
        let handshakes = Handshakes::default();
        let [attempts, open, most] = [0; 3].map(Cell::new);
        let connect = async || {
            let number = attempts.replace(attempts.get() + 1);
            open.update(|it| it + 1);
            most.update(|it| it.max(open.get()));
            for _ in 0..if times_out(number) { 50 } else { 5 } {
                tokio::task::yield_now().await;
            }
            open.update(|it| it - 1);
            if times_out(number) {
                Err(ConnectError::Timeout)
            } else {
                Ok(())
            }
        };
        let succeeded = Cell::new(0);
        let request = async || {
            if let Ok(turn) = handshakes.turn().await
                && turn.connect(&connect).await.is_ok()
            {
                succeeded.update(|it| it + 1);
            }
        };
        let mut requests =
            Vec::from_iter((0..200).map(|_| Box::pin(tokio::task::unconstrained(request()))));
        let mut cx = Context::from_waker(Waker::noop());
        while !requests.is_empty() {
            requests.retain_mut(|it| it.as_mut().poll(&mut cx).is_pending());
        }
        (succeeded.get(), attempts.get(), most.get())
    }

    #[tokio::test]
    async fn a_burst_takes_turns_survives_a_lost_attempt_and_fails_at_once_in_an_outage() {
        assert_eq!(burst(|_| false), (200, 200, MOST_AT_ONCE));
        assert_eq!(burst(|it| it == 3), (200, 201, MOST_AT_ONCE));
        let (succeeded, attempts, _) = burst(|_| true);
        assert!(succeeded == 0 && attempts <= 2 * MOST_AT_ONCE, "{attempts}");
    }
}
