//! Whose TLS handshake comes next.
//!
//! A handshake costs as much as a hundred requests, and the same thread makes both. So there is one at
//! a time, and everything else that is ready goes first: else a crowd of new connections holds up the
//! answers to those that are there, which give up, and come again as new connections.
//!
//! The youngest comes first. Where more come than can be served, the oldest would be served only to
//! give up a moment later.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt as _;
use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

/// Gives turns, one at a time.
#[derive(Debug, Default)]
pub struct Handshakes {
    line: Mutex<Line>,
}

#[derive(Debug, Default)]
struct Line {
    is_taken: bool,
    waiting: Vec<oneshot::Sender<Turn>>,
}

/// A turn; the next one's comes when it is dropped. `None` has been given on.
#[derive(Debug)]
struct Turn(Option<Arc<Handshakes>>);

impl Handshakes {
    /// Makes a TLS connection of one that was just accepted.
    ///
    /// # Errors
    /// The client has gone, or speaks no TLS that `config` takes.
    pub async fn shake(
        self: &Arc<Self>,
        tcp: TcpStream,
        config: Arc<ServerConfig>,
    ) -> io::Result<TlsStream<TcpStream>> {
        // Waits for the client, and costs nearly nothing.
        let greeted = LazyConfigAcceptor::new(Acceptor::default(), tcp).await?;
        let turn = self.turn().await;
        // It has nothing to say before it is answered.
        if let Some(Ok(0)) = greeted.io.peek(&mut [0]).now_or_never() {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        // Here is where it costs.
        let accepting = greeted.into_stream(config);
        tokio::task::yield_now().await;
        drop(turn);
        accepting.await
    }

    async fn turn(self: &Arc<Self>) -> Turn {
        let comes = {
            let mut line = self.line();
            if !line.is_taken {
                line.is_taken = true;
                return Turn(Some(Arc::clone(self)));
            }
            let (gives, comes) = oneshot::channel();
            line.waiting.push(gives);
            comes
        };
        // Nobody's, if those who wait are forgotten: that is never.
        comes.await.unwrap_or(Turn(None))
    }

    fn line(&self) -> MutexGuard<'_, Line> {
        // Nothing in here panics between two changes that belong together.
        self.line.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some(handshakes) = self.0.take() else {
            return;
        };
        loop {
            let mut line = handshakes.line();
            let Some(next) = line.waiting.pop() else {
                line.is_taken = false;
                return;
            };
            drop(line);
            match next.send(Self(Some(Arc::clone(&handshakes)))) {
                Ok(()) => return,
                // It has gone, and the turn is still ours to give.
                Err(mut turn) => turn.0 = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn the_youngest_that_still_waits_comes_next() {
        let handshakes = Arc::new(Handshakes::default());
        let first = handshakes.turn().await;
        let mut oldest = pin!(handshakes.turn());
        assert!((&mut oldest).now_or_never().is_none(), "too early");
        let mut young = pin!(handshakes.turn());
        assert!((&mut young).now_or_never().is_none(), "too early");
        let mut gone = Box::pin(handshakes.turn());
        assert!((&mut gone).now_or_never().is_none(), "too early");
        drop(gone);
        drop(first);
        let second = young.now_or_never().expect("its turn");
        assert!((&mut oldest).now_or_never().is_none(), "two at a time");
        drop(second);
        drop(oldest.now_or_never().expect("its turn"));
        assert!(!handshakes.line().is_taken);
    }

    #[tokio::test]
    async fn whoever_goes_when_the_turn_comes_gives_it_on() {
        let handshakes = Arc::new(Handshakes::default());
        let first = handshakes.turn().await;
        let mut next = Box::pin(handshakes.turn());
        assert!((&mut next).now_or_never().is_none(), "too early");
        drop(first);
        drop(next);
        drop(handshakes.turn().now_or_never().expect("nobody has it"));
    }
}
