//! Time without the machine's stalls, for tests that check that a timer fires no later than it should.
//!
//! A thread counts its own short sleeps. On an idle machine the count follows the clock; while the machine is paused or
//! overloaded, the count falls behind, as the timers under test do. Check lower bounds with [`Instant`].

use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_millis(10);

static TICKS: AtomicU32 = AtomicU32::new(0);

/// Measures from the moment it was started.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch {
    started: Instant,
    ticks: u32,
}

impl Stopwatch {
    /// Starts one.
    #[must_use]
    pub fn start() -> Self {
        static TICKER: Once = Once::new();
        TICKER.call_once(|| {
            thread::spawn(|| {
                loop {
                    thread::sleep(TICK);
                    TICKS.fetch_add(1, Ordering::Relaxed);
                }
            });
        });
        Self {
            started: Instant::now(),
            ticks: TICKS.load(Ordering::Relaxed),
        }
    }

    /// The time since the start, without stalls.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        TICK * (TICKS.load(Ordering::Relaxed) - self.ticks)
    }

    /// The stalls since the start: the allowance for a duration that was measured by the clock meanwhile.
    #[must_use]
    pub fn stalled(&self) -> Duration {
        self.started.elapsed().saturating_sub(self.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::wait;

    #[test]
    fn it_runs_except_while_the_process_is_stopped() {
        let watch = Stopwatch::start();
        wait::until_true("it to run", || watch.elapsed() > TICK * 5).unwrap();
        let pause = "kill -STOP $PPID; sleep 1; kill -CONT $PPID";
        Command::new("sh").args(["-c", pause]).status().unwrap();
        assert!(watch.stalled() > Duration::from_millis(900), "{watch:?}");
    }
}
