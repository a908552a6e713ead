//! Congestion control that fills a line with random loss, as BBR does for TCP.
//!
//! CUBIC takes each loss for congestion, and uses a few percent of a mobile line. quinn's own BBR is no remedy: its estimate of
//! the bandwidth never falls, and nothing uses its pacing rate. So the window is CUBIC's, with BBR's model of the line as a
//! floor: a little more than what the client has received per minimum round trip. The floor follows only what was
//! delivered, so it falls with the line's rate, and it backs off when the loss is too heavy to be random.
//!
//! A deep queue loses nothing for seconds, so the window also has a [`Ceiling`].

mod ceiling;

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn_proto::RttEstimator;
use quinn_proto::congestion::{
    Controller, ControllerFactory, ControllerMetrics, Cubic, CubicConfig,
};

use self::ceiling::Ceiling;

/// The round trips over which the highest delivery rate counts.
const RATE_ROUNDS: usize = 8;
/// The floor in bandwidth-delay products: until the rate stops growing, from then on, and after heavy loss.
const STARTUP_GAIN: f64 = 2.0;
const STEADY_GAIN: f64 = 1.25;
const BACKOFF_GAIN: f64 = 1.0;
/// The round trips for which the floor backs off.
const BACKOFF_ROUNDS: u8 = 6;
/// Startup ends after this many round trips in which the rate has not grown by a quarter.
const STARTUP_PLATEAU_ROUNDS: u8 = 3;
/// Loss is heavy from this share of a round trip's bytes, and these packets.
const HEAVY_LOSS_SHARE: f64 = 0.08;
const HEAVY_LOSS_PACKETS: u64 = 4;
const PACKET_BYTES: u64 = 1200;
/// Marks are an eighth of the minimum round trip apart, so these cover four of them. With a longer queue, CUBIC decides.
const MAX_MARKS: usize = 32;

/// Gives each connection its controller.
pub(crate) struct LossTolerantFactory;

#[derive(Clone)]
struct LossTolerant {
    cubic: Cubic,
    line: LineModel,
    ceiling: Ceiling,
}

/// What a connection has learnt about its line. Pure.
#[derive(Clone, Default)]
struct LineModel {
    min_rtt: Duration,
    delivered_bytes: u64,
    /// Recent times and their `delivered_bytes`, oldest first.
    marks: VecDeque<(Instant, u64)>,
    /// The highest rate of each recent round trip in bytes per second, newest first.
    rates: [f64; RATE_ROUNDS],
    round: Option<Round>,
    startup_rate: f64,
    plateau_rounds: u8,
    backoff_rounds: u8,
}

/// One round trip. It ends when a packet that was sent during it is acknowledged.
#[derive(Clone, Copy)]
struct Round {
    began: Instant,
    delivered_bytes: u64,
    lost_bytes: u64,
}

impl LineModel {
    /// The least window, in bytes.
    fn floor(&self) -> u64 {
        let gain = if self.backoff_rounds > 0 {
            BACKOFF_GAIN
        } else if self.plateau_rounds < STARTUP_PLATEAU_ROUNDS {
            STARTUP_GAIN
        } else {
            STEADY_GAIN
        };
        (gain * self.rate() * self.min_rtt.as_secs_f64()) as u64
    }

    fn rate(&self) -> f64 {
        self.rates.into_iter().fold(0.0, f64::max)
    }

    /// `is_app_limited`: the connection had less to send than it could, so a low rate says nothing about the line.
    fn acknowledge(&mut self, now: Instant, sent: Instant, bytes: u64, is_app_limited: bool) {
        // Each sample spans a whole round trip, so acknowledgements that arrive in a burst do not inflate it.
        while self.marks.get(1).is_some_and(|(at, _)| *at <= sent) {
            self.marks.pop_front();
        }
        self.delivered_bytes += bytes;
        if let Some((at, delivered_bytes)) = self
            .marks
            .front()
            .filter(|(at, _)| *at <= sent && *at < now)
        {
            let rate = (self.delivered_bytes - delivered_bytes) as f64 / (now - *at).as_secs_f64();
            self.rates[0] = self.rates[0].max(rate);
        }
        match self.marks.back_mut() {
            Some((at, delivered_bytes)) if *at == now => *delivered_bytes = self.delivered_bytes,
            Some((at, _)) if now < *at + self.min_rtt / 8 => {}
            _ => {
                if self.marks.len() == MAX_MARKS {
                    self.marks.pop_front();
                }
                self.marks.push_back((now, self.delivered_bytes));
            }
        }
        if let Some(ended) = self.round.take_if(|round| round.began <= sent) {
            self.end_round(ended, is_app_limited);
        }
        let round = self.round.get_or_insert(Round {
            began: now,
            delivered_bytes: 0,
            lost_bytes: 0,
        });
        round.delivered_bytes += bytes;
    }

    fn end_round(&mut self, round: Round, is_app_limited: bool) {
        let sent_bytes = round.lost_bytes + round.delivered_bytes;
        let is_loss_heavy = round.lost_bytes >= HEAVY_LOSS_PACKETS * PACKET_BYTES
            && round.lost_bytes as f64 >= HEAVY_LOSS_SHARE * sent_bytes as f64;
        self.backoff_rounds = self.backoff_rounds.saturating_sub(1);
        if is_loss_heavy {
            self.backoff_rounds = BACKOFF_ROUNDS;
            self.plateau_rounds = STARTUP_PLATEAU_ROUNDS;
            // What the line delivered before does not hold any more.
            self.rates[2..].fill(0.0);
        } else if is_app_limited {
            return;
        }
        if self.plateau_rounds < STARTUP_PLATEAU_ROUNDS {
            if self.rate() >= 1.25 * self.startup_rate {
                self.startup_rate = self.rate();
                self.plateau_rounds = 0;
            } else {
                self.plateau_rounds += 1;
            }
        }
        self.rates.rotate_right(1);
        self.rates[0] = 0.0;
    }

    fn lose(&mut self, bytes: u64) {
        if let Some(round) = &mut self.round {
            round.lost_bytes += bytes;
        }
    }
}

impl ControllerFactory for LossTolerantFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(LossTolerant {
            cubic: Cubic::new(Arc::new(CubicConfig::default()), now, current_mtu),
            line: LineModel::default(),
            ceiling: Ceiling::default(),
        })
    }
}

impl Controller for LossTolerant {
    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        // A window that is not in use must not grow.
        let is_capped = self.ceiling.window() < self.cubic.window();
        self.cubic
            .on_ack(now, sent, bytes, app_limited || is_capped, rtt);
        self.ceiling.acknowledge(now, sent, bytes, app_limited);
        self.line.min_rtt = rtt.min();
        self.line.acknowledge(now, sent, bytes, app_limited);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        self.cubic
            .on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
        if is_persistent_congestion {
            self.line = LineModel::default();
        } else if lost_bytes == 0 {
            // An ECN mark is never random.
            self.line.rates.fill(0.0);
            self.line.plateau_rounds = STARTUP_PLATEAU_ROUNDS;
        } else {
            self.line.lose(lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        let window = self.cubic.window().max(self.line.floor());
        window.min(self.ceiling.window())
    }

    fn metrics(&self) -> ControllerMetrics {
        let mut metrics = self.cubic.metrics();
        metrics.congestion_window = self.window();
        metrics
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(80);

    /// A sender whose window is only the floor, or ten packets, and its line. Time advances in milliseconds.
    struct Simulation {
        model: LineModel,
        now: Instant,
        sent_packets: u64,
        /// When the bottleneck has sent its queue.
        idle_at: Instant,
        /// When each packet in flight was sent, when its fate is known, and whether it was lost.
        in_flight: VecDeque<(Instant, Instant, bool)>,
    }

    /// The shares of the line's capacity that was used, and of the packets that were lost, and the longest queue.
    #[derive(Debug)]
    struct Outcome {
        used: f64,
        lost: f64,
        queue: Duration,
    }

    impl Simulation {
        fn new() -> Self {
            let now = Instant::now();
            let model = LineModel {
                min_rtt: ROUND_TRIP,
                ..LineModel::default()
            };
            Self {
                model,
                now,
                sent_packets: 0,
                idle_at: now,
                in_flight: VecDeque::new(),
            }
        }

        /// Runs for three seconds. The line loses every hundredth packet, and those that would wait longer than `buffer`.
        fn run(&mut self, packets_per_second: u32, buffer: Duration) -> Outcome {
            let mut delivered = 0.0;
            let mut lost = 0.0;
            let mut queue = Duration::ZERO;
            let mut tokens = 0.0;
            for _ in 0..3000 {
                self.now += Duration::from_millis(1);
                while let Some((sent, _, is_lost)) =
                    self.in_flight.pop_front_if(|it| it.1 <= self.now)
                {
                    if is_lost {
                        lost += 1.0;
                        self.model.lose(PACKET_BYTES);
                    } else {
                        delivered += 1.0;
                        self.model.acknowledge(self.now, sent, PACKET_BYTES, false);
                    }
                }
                let window = (self.model.floor() / PACKET_BYTES).max(10);
                // quinn's pacer.
                tokens = f64::min(
                    10.0,
                    tokens + 1.25 * window as f64 / ROUND_TRIP.as_millis() as f64,
                );
                while (self.in_flight.len() as u64) < window && tokens >= 1.0 {
                    tokens -= 1.0;
                    self.sent_packets += 1;
                    self.idle_at = self.idle_at.max(self.now);
                    queue = queue.max(self.idle_at - self.now);
                    let is_lost =
                        self.sent_packets.is_multiple_of(100) || self.idle_at - self.now > buffer;
                    if !is_lost {
                        self.idle_at += Duration::from_secs(1) / packets_per_second;
                    }
                    self.in_flight
                        .push_back((self.now, self.idle_at + ROUND_TRIP, is_lost));
                }
            }
            Outcome {
                used: delivered / f64::from(3 * packets_per_second),
                lost: lost / (lost + delivered),
                queue,
            }
        }
    }

    #[test]
    fn the_floor_follows_a_lossy_line_up_and_down_without_filling_its_buffer() {
        let buffer = 4 * ROUND_TRIP;
        let mut simulation = Simulation::new();
        for packets_per_second in [2000, 400, 3000] {
            simulation.run(packets_per_second, buffer);
            simulation.run(packets_per_second, buffer);
            let outcome = simulation.run(packets_per_second, buffer);
            assert!(
                outcome.used > 0.9 && outcome.queue < ROUND_TRIP / 2,
                "{packets_per_second}: {outcome:?}"
            );
        }
    }

    #[test]
    fn a_line_without_a_buffer_is_not_flooded() {
        let buffer = Duration::from_millis(3);
        let mut simulation = Simulation::new();
        simulation.run(2000, buffer);
        let outcome = simulation.run(2000, buffer);
        assert!(
            outcome.used > 0.7 && outcome.lost < HEAVY_LOSS_SHARE,
            "{outcome:?}"
        );
    }
}
