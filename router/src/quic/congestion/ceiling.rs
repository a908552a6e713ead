//! Keeps a connection from filling a deep queue, in which its own small responses and other connections would wait. Pure.
//!
//! There is no ceiling until a whole round trip has taken longer than the allowed delay. From then on, the window is at most what
//! the line delivers within that delay, so the delay returns to it. If another sender keeps the queue full, a smaller window
//! only lowers the rate, again and again. That queue then counts as part of the line, and the ceiling is lifted.

use std::time::{Duration, Instant};

/// The allowed delay is this many times the line's own round trip, and at least [`MIN_QUEUE`] more.
const DELAY_FACTOR: u32 = 3;
/// Radio links and busy clients delay acknowledgements without any queue.
const MIN_QUEUE: Duration = Duration::from_millis(100);
const MIN_WINDOW_BYTES: u64 = 16 * super::PACKET_BYTES;
/// A line that slows down lowers the rate for fewer round trips in a row.
const LOSING_ROUNDS: u8 = 5;
/// A rate counts as lower below this share of the earlier one.
const LOWER_RATE: f64 = 0.95;

#[derive(Clone, Default)]
pub(super) struct Ceiling {
    /// The shortest round trip, or that behind another sender's queue.
    base_delay: Option<Duration>,
    round: Option<Round>,
    /// The delivery rates of the last two round trips in bytes per second, newest first.
    rates: [f64; 2],
    /// The round trips in a row that were too long although the ceiling had cost speed.
    losing_rounds: u8,
    window_bytes: Option<u64>,
}

/// It ends when a packet that was sent during it is acknowledged.
#[derive(Clone, Copy)]
struct Round {
    began: Instant,
    delivered_bytes: u64,
    min_delay: Duration,
}

impl Ceiling {
    /// The largest window, in bytes.
    pub(super) fn window(&self) -> u64 {
        self.window_bytes.unwrap_or(u64::MAX)
    }

    /// `is_app_limited`: the connection had less to send than it could, so a low rate says nothing about the line.
    pub(super) fn acknowledge(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        is_app_limited: bool,
    ) {
        let delay = now - sent;
        let base_delay = self.base_delay.map_or(delay, |it| it.min(delay));
        self.base_delay = Some(base_delay);
        if let Some(ended) = self.round.take_if(|it| it.began <= sent && it.began < now) {
            let rate = ended.delivered_bytes as f64 / (now - ended.began).as_secs_f64();
            if !is_app_limited {
                self.end_round(rate, ended.min_delay, base_delay);
            }
        }
        let round = self.round.get_or_insert(Round {
            began: now,
            delivered_bytes: 0,
            min_delay: delay,
        });
        round.delivered_bytes += bytes;
        round.min_delay = round.min_delay.min(delay);
    }

    fn end_round(&mut self, rate: f64, delay: Duration, base_delay: Duration) {
        let allowed = (base_delay * DELAY_FACTOR).max(base_delay + MIN_QUEUE);
        let is_late = delay > allowed;
        let is_losing =
            rate < LOWER_RATE * self.rates[1] || self.window_bytes == Some(MIN_WINDOW_BYTES);
        self.losing_rounds = match is_late && is_losing {
            true => self.losing_rounds + 1,
            false => 0,
        };
        self.rates = [rate, self.rates[0]];
        if self.losing_rounds == LOSING_ROUNDS {
            (self.base_delay, self.window_bytes, self.losing_rounds) = (Some(delay), None, 0);
        } else if is_late || self.window_bytes.is_some() {
            let bytes = rate.max(self.rates[1]) * allowed.as_secs_f64();
            self.window_bytes = Some(MIN_WINDOW_BYTES.max(bytes as u64));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::super::PACKET_BYTES;
    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(60);
    /// What CUBIC reaches on a line that loses nothing.
    const UNLIMITED_PACKETS: u64 = 1000;

    /// A sender and a line with an endless queue. Time advances in milliseconds.
    struct Simulation {
        ceiling: Ceiling,
        now: Instant,
        idle_at: Instant,
        /// When each packet in flight was sent and will be acknowledged, and whether it is this sender's.
        in_flight: VecDeque<(Instant, Instant, bool)>,
        own_packets: u64,
    }

    impl Simulation {
        fn new() -> Self {
            let now = Instant::now();
            Self {
                ceiling: Ceiling::default(),
                now,
                idle_at: now,
                in_flight: VecDeque::new(),
                own_packets: 0,
            }
        }

        /// Returns this sender's share of the line, and the queue at the end. Another sender keeps `foreign_packets` in flight.
        fn run(
            &mut self,
            seconds: u32,
            packets_per_second: u32,
            foreign_packets: u64,
        ) -> (f64, Duration) {
            let mut delivered = 0;
            for _ in 0..1000 * seconds {
                self.now += Duration::from_millis(1);
                while let Some((sent, _, is_own)) =
                    self.in_flight.pop_front_if(|it| it.1 <= self.now)
                {
                    if is_own {
                        (delivered, self.own_packets) = (delivered + 1, self.own_packets - 1);
                        self.ceiling
                            .acknowledge(self.now, sent, PACKET_BYTES, false);
                    }
                }
                let window = (self.ceiling.window() / PACKET_BYTES).min(UNLIMITED_PACKETS);
                let foreign = self.in_flight.len() as u64 - self.own_packets;
                // Both are paced.
                let own = window.saturating_sub(self.own_packets).min(4);
                let others = foreign_packets.saturating_sub(foreign).min(4);
                self.own_packets += own;
                for index in 0..own + others {
                    self.idle_at =
                        self.idle_at.max(self.now) + Duration::from_secs(1) / packets_per_second;
                    self.in_flight
                        .push_back((self.now, self.idle_at + ROUND_TRIP, index < own));
                }
            }
            let share = f64::from(delivered) / f64::from(seconds * packets_per_second);
            (share, self.idle_at - self.now)
        }
    }

    #[test]
    fn the_queue_stays_short_and_the_line_full_while_its_rate_changes() {
        let mut simulation = Simulation::new();
        for packets_per_second in [2000, 200, 2000, 700] {
            simulation.run(8, packets_per_second, 0);
            let (share, queue) = simulation.run(30, packets_per_second, 0);
            assert!(
                share > 0.97 && queue < 3 * ROUND_TRIP,
                "{packets_per_second}: {share}, {queue:?}"
            );
        }
    }

    #[test]
    fn a_sender_that_fills_the_queue_does_not_starve_it() {
        for foreign_packets in [300, 400, 1000] {
            let mut simulation = Simulation::new();
            simulation.run(5, 2000, 0);
            simulation.run(10, 2000, foreign_packets);
            let (share, _) = simulation.run(10, 2000, foreign_packets);
            assert!(share > 0.15, "{foreign_packets}: {share}");
        }
    }
}
