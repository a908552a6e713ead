//! The last minutes of traffic, so that the status page shows its charts as soon as it is opened.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::observe::metrics::{Metrics, Totals};

/// Time between two samples.
const INTERVAL: Duration = Duration::from_secs(2);
/// Samples that are kept: five minutes.
const SAMPLES: usize = 150;
/// Intervals that one point averages: ten seconds.
const WINDOW: usize = 5;

/// Samples of the traffic counters.
#[derive(Debug, Default)]
pub struct History(Mutex<VecDeque<(Instant, Totals)>>);

/// The traffic of ten seconds. Rates are per second, durations in seconds.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Point {
    /// Seconds from its end to the newest sample.
    age: f64,
    requests: f64,
    client_errors: f64,
    server_errors: f64,
    p50: Option<f64>,
    p99: Option<f64>,
    connections: u64,
}

impl History {
    /// Takes samples until it is dropped.
    pub async fn record(self: Arc<Self>, metrics: Arc<Metrics>) {
        loop {
            self.push(Instant::now(), metrics.totals());
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn push(&self, at: Instant, totals: Totals) {
        let mut samples = self.lock();
        if samples.len() > SAMPLES {
            samples.pop_front();
        }
        samples.push_back((at, totals));
    }

    /// The oldest first.
    pub(super) fn points(&self) -> Vec<Point> {
        let samples = self.lock();
        let point = |index: usize| {
            let (start, before) = &samples[index.saturating_sub(WINDOW)];
            let (end, after) = &samples[index];
            let interval = after.since(before);
            let rate = |count: u64| count as f64 / (*end - *start).as_secs_f64();
            Point {
                age: (samples[samples.len() - 1].0 - *end).as_secs_f64(),
                requests: rate(interval.requests()),
                client_errors: rate(interval.client_errors),
                server_errors: rate(interval.server_errors),
                p50: interval.quantile(0.5),
                p99: interval.quantile(0.99),
                connections: interval.connections,
            }
        };
        (1..samples.len()).map(point).collect()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(Instant, Totals)>> {
        // The queue is consistent after every statement.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_averaged_and_old_samples_dropped() {
        let (history, start) = (History::default(), Instant::now());
        assert_eq!(history.points(), []);
        let mut totals = Totals::default();
        for index in 0..1000 {
            totals.durations[0] += if index == 999 { 120 } else { 20 };
            history.push(start + INTERVAL * index, totals.clone());
        }
        let points = history.points();
        assert_eq!(points.len(), SAMPLES);
        let shown = |point: &Point| (point.age, point.requests);
        assert_eq!(shown(&points[0]), (298.0, 10.0));
        assert_eq!(shown(&points[SAMPLES - 1]), (0.0, 20.0));
    }
}
