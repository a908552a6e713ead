//! Knowing that the other side lives: each side says an empty line every few seconds, whatever else it does.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How often each side says something.
pub const HEARTBEAT: Duration = Duration::from_secs(5);

/// What is known of the other side, without waiting for it.
#[derive(Debug)]
pub struct Peer {
    since: Instant,
    /// Milliseconds after `since` at which it was last heard.
    heard: AtomicU64,
    gone: AtomicBool,
    is_local: bool,
}

impl Peer {
    /// A peer that was heard just now.
    pub fn new() -> Arc<Self> {
        Self::start(false)
    }

    /// This process itself, which is never silent.
    pub(crate) fn local() -> Arc<Self> {
        Self::start(true)
    }

    fn start(is_local: bool) -> Arc<Self> {
        Arc::new(Self {
            since: Instant::now(),
            heard: AtomicU64::new(0),
            gone: AtomicBool::new(false),
            is_local,
        })
    }

    /// For how long it has said nothing.
    pub fn silence(&self) -> Duration {
        if self.is_local {
            return Duration::ZERO;
        }
        let heard = Duration::from_millis(self.heard.load(Ordering::Relaxed));
        self.since.elapsed().saturating_sub(heard)
    }

    /// Whether its end of the connection is closed.
    pub fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Relaxed)
    }

    /// Records that it has closed the connection.
    pub fn leave(&self) {
        self.gone.store(true, Ordering::Relaxed);
    }

    pub(crate) fn hear(&self) {
        let now = u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.heard.store(now, Ordering::Relaxed);
    }
}

/// An input whose every byte is a sign of life: a large request may take longer than a heartbeat.
#[derive(Debug)]
pub struct Hearing<R> {
    /// The connection.
    pub input: R,
    /// Its other side.
    pub peer: Arc<Peer>,
}

impl<R: Read> Read for Hearing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(buffer)?;
        if read > 0 {
            self.peer.hear();
        }
        Ok(read)
    }
}
