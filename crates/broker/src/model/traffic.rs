//! The recent traffic of every cluster, summed from the routers' counters. Each broker keeps its own, in memory.

use std::collections::{BTreeMap, HashMap};

use config::limits::LATENCY_BOUNDS;
use serde::{Deserialize, Serialize};
use tenant_api::{Traffic, TrafficPoint, TrafficRange};

use crate::model::clock::{Millis, rfc3339_seconds};

const MINUTE: Millis = 60_000;
/// Readings that are further apart say too little about when the requests came.
const LONGEST_INTERVAL: Millis = 2 * MINUTE;

/// One router's counters.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reading {
    /// Identifies the router.
    pub router: String,
    /// By cluster. `None` if the router did not respond.
    pub clusters: Option<HashMap<String, Counts>>,
}

/// A cluster's requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// All of them.
    pub requests: u64,
    /// Those with status 4xx.
    pub client_errors: u64,
    /// Those with status 5xx.
    pub server_errors: u64,
    /// The sum of their latencies.
    pub latency_microseconds: u64,
    /// How many are in each bucket of [`LATENCY_BOUNDS`], and beyond.
    pub latency_buckets: [u64; LATENCY_BOUNDS.len() + 1],
}

#[derive(Default)]
pub(crate) struct History {
    /// The last readings, by router, and their time.
    last: (HashMap<String, HashMap<String, Counts>>, Millis),
    /// For each [`TrafficRange`], by their start.
    periods: [BTreeMap<Millis, Period>; 2],
}

#[derive(Default)]
struct Period {
    /// The time in which its requests were counted.
    covered: Millis,
    is_partial: bool,
    clusters: HashMap<String, Counts>,
}

/// A range's length, and that of its periods.
fn lengths(range: TrafficRange) -> (Millis, Millis) {
    match range {
        TrafficRange::Hour => (60 * MINUTE, MINUTE),
        TrafficRange::Day => (24 * 60 * MINUTE, 15 * MINUTE),
    }
}

impl History {
    /// Adds what the routers have counted since their last readings.
    pub(crate) fn record(&mut self, readings: Vec<Reading>, now: Millis) {
        let routers = readings.len();
        let current = readings
            .into_iter()
            .filter_map(|it| Some((it.router, it.clusters?)));
        let (before, then) = std::mem::replace(&mut self.last, (current.collect(), now));
        let pairs = self
            .last
            .0
            .iter()
            .filter_map(|(router, it)| Some((it, before.get(router)?)));
        let pairs = Vec::from_iter(pairs);
        let interval = now.saturating_sub(then);
        if pairs.is_empty() || !(1..=LONGEST_INTERVAL).contains(&interval) {
            return;
        }
        for range in [TrafficRange::Hour, TrafficRange::Day] {
            let ((length, step), periods) = (lengths(range), &mut self.periods[range as usize]);
            periods.retain(|start, _| *start <= now && now - start < length);
            let period = periods.entry(now - now % step).or_default();
            period.covered += interval;
            period.is_partial |= pairs.len() < routers;
            for (current, before) in &pairs {
                for (cluster, counts) in current.iter().filter(|it| before.get(it.0) != Some(it.1))
                {
                    let added = counts.since(&before.get(cluster).copied().unwrap_or_default());
                    let sum = period.clusters.entry(cluster.clone()).or_default();
                    *sum = sum.combine(&added, u64::saturating_add);
                }
            }
        }
    }

    pub(crate) fn of(&self, cluster: &str, range: TrafficRange, now: Millis) -> Traffic {
        let (length, step) = lengths(range);
        let point = |(start, period): (&Millis, &Period)| {
            let counts = period.clusters.get(cluster).copied().unwrap_or_default();
            let rate = |count: u64| count as f64 * 1e3 / period.covered as f64;
            let timed: u64 = counts.latency_buckets.iter().sum();
            TrafficPoint {
                time: rfc3339_seconds(*start),
                age_seconds: (now - start) / 1000,
                requests: rate(counts.requests),
                client_errors: rate(counts.client_errors),
                server_errors: rate(counts.server_errors),
                mean_latency: counts
                    .latency_microseconds
                    .checked_div(timed)
                    .map(|it| it as f64 / 1e6),
                p95_latency: (timed > 0).then(|| counts.latency_at(0.95 * timed as f64)),
                partial: period.is_partial,
            }
        };
        let periods = self.periods[range as usize].range(now.saturating_sub(length)..=now);
        Traffic {
            range_seconds: length / 1000,
            step_seconds: step / 1000,
            points: periods.map(point).collect(),
        }
    }
}

impl Counts {
    fn combine(&self, other: &Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: with(self.requests, other.requests),
            client_errors: with(self.client_errors, other.client_errors),
            server_errors: with(self.server_errors, other.server_errors),
            latency_microseconds: with(self.latency_microseconds, other.latency_microseconds),
            latency_buckets: std::array::from_fn(|it| {
                with(self.latency_buckets[it], other.latency_buckets[it])
            }),
        }
    }

    /// If any counter has fallen, the router has restarted, and all are new.
    fn since(&self, before: &Self) -> Self {
        if self.combine(before, u64::max) == *self {
            self.combine(before, u64::saturating_sub)
        } else {
            *self
        }
    }

    /// The latency of the request at this rank, in seconds. It interpolates within a bucket, as Prometheus does.
    fn latency_at(&self, mut rank: f64) -> f64 {
        let mut lower = 0.0;
        for (bound, count) in LATENCY_BOUNDS.into_iter().zip(self.latency_buckets) {
            let (upper, count) = (bound as f64 / 1e6, count as f64);
            if rank <= count {
                return lower + (upper - lower) * rank / count;
            }
            (lower, rank) = (upper, rank - count);
        }
        lower
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each request takes 10 ms.
    fn read(history: &mut History, minute: u64, requests: [Option<u64>; 2]) {
        let counts = |requests| Counts {
            requests,
            latency_microseconds: requests * 10_000,
            latency_buckets: [0, requests, 0, 0, 0, 0, 0],
            ..Counts::default()
        };
        let readings = ["a", "b"]
            .into_iter()
            .zip(requests)
            .map(|(router, it)| Reading {
                router: router.to_owned(),
                clusters: it.map(|it| [("k1".to_owned(), counts(it))].into()),
            });
        history.record(readings.collect(), minute * MINUTE);
    }

    #[test]
    fn routers_are_summed_and_a_restart_or_an_outage_makes_no_spike() {
        let mut history = History::default();
        read(&mut history, 1, [Some(6000), Some(600)]);
        read(&mut history, 2, [Some(6060), Some(720)]);
        read(&mut history, 3, [Some(60), Some(840)]);
        read(&mut history, 4, [None, Some(960)]);
        read(&mut history, 5, [Some(9000), Some(1080)]);
        read(&mut history, 30, [Some(90_000), Some(90_000)]);
        let points = history.of("k1", TrafficRange::Hour, 30 * MINUTE).points;
        let rates = Vec::from_iter(points.iter().map(|it| (it.requests, it.partial)));
        assert_eq!(
            rates,
            [(3.0, false), (3.0, false), (2.0, true), (2.0, true)]
        );
        assert_eq!(points[0].mean_latency, Some(0.01));
        assert!((points[0].p95_latency.unwrap() - 0.024).abs() < 1e-9);
        let other = &history.of("k2", TrafficRange::Hour, 30 * MINUTE).points[0];
        assert_eq!((other.requests, other.p95_latency), (0.0, None));
    }

    #[test]
    fn old_periods_are_dropped() {
        let mut history = History::default();
        (0..3000).for_each(|it| read(&mut history, it, [Some(it); 2]));
        assert_eq!(history.periods.each_ref().map(BTreeMap::len), [60, 96]);
    }
}
