//! The traffic counters of all workers as numbers, for the status page.

use std::collections::HashSet;
use std::time::SystemTime;

use super::super::counters::{Counter, HISTOGRAM_BUCKETS, HISTOGRAM_LOW};
use super::{Metrics, Shard, sum};

/// Requests since the process started, or within an interval.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Responses with a status of 400 to 499.
    pub client_errors: u64,
    /// Responses with a status of 500 to 599.
    pub server_errors: u64,
    /// All requests, by bucket of their duration.
    pub durations: [u64; HISTOGRAM_BUCKETS + 1],
    /// Client connections open at the end.
    pub connections: u64,
}

impl Metrics {
    /// The sums over all workers.
    pub fn totals(&self) -> Totals {
        let shards = self.lock().clone();
        let class = |class: usize| {
            let of_shard = |it: &Shard| it.requests.iter().map(|it| it[class].value()).sum();
            sum(&shards, of_shard)
        };
        let bucket = |index: usize| sum(&shards, |it| it.request_duration.buckets[index].value());
        Totals {
            client_errors: class(4),
            server_errors: class(5),
            durations: std::array::from_fn(bucket),
            connections: sum(&shards, Shard::open_connections),
        }
    }

    /// How many requests were sent to an endpoint, and how many the router has failed because no endpoint responded.
    pub fn forwarded_and_failed(&self) -> (u64, u64) {
        let shards = self.lock().clone();
        let forwarded = |it: &Shard| it.upstream_requests.iter().map(Counter::value).sum();
        let failed = |it: &Shard| it.upstream_faults.values().map(|(_, count)| count).sum();
        (sum(&shards, forwarded), sum(&shards, failed))
    }

    /// The IDs of the endpoints that at least one worker has ejected.
    pub fn ejected_endpoints(&self) -> HashSet<u64> {
        let mut all = HashSet::new();
        for shard in self.lock().iter() {
            all.extend(shard.ejected_endpoints.load().iter());
        }
        all
    }

    /// When the process started.
    pub fn started(&self) -> SystemTime {
        self.started
    }
}

impl Totals {
    /// What was counted after `earlier`.
    pub fn since(&self, earlier: &Self) -> Self {
        let bucket = |index: usize| self.durations[index].saturating_sub(earlier.durations[index]);
        Self {
            client_errors: self.client_errors.saturating_sub(earlier.client_errors),
            server_errors: self.server_errors.saturating_sub(earlier.server_errors),
            durations: std::array::from_fn(bucket),
            connections: self.connections,
        }
    }

    /// The number of requests.
    pub fn requests(&self) -> u64 {
        self.durations.iter().sum()
    }

    /// A quantile of the durations in seconds, interpolated within its bucket like Prometheus's
    /// `histogram_quantile`. `None` without requests.
    pub fn quantile(&self, quantile: f64) -> Option<f64> {
        let bound = |index: usize| (1_u64 << (HISTOGRAM_LOW as usize + index)) as f64 / 1e6;
        let mut rank = quantile * self.requests() as f64;
        for (index, count) in self.durations.iter().map(|it| *it as f64).enumerate() {
            if count > 0.0 && rank <= count {
                let lower = index.checked_sub(1).map_or(0.0, bound);
                let upper = bound(index.min(HISTOGRAM_BUCKETS - 1));
                return Some(lower + (upper - lower) * rank / count);
            }
            rank -= count;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::ClientProtocol;
    use super::*;

    #[test]
    fn an_interval_has_its_own_errors_and_quantiles() {
        let metrics = Metrics::new(SystemTime::now());
        let shards = [metrics.add_shard(), metrics.add_shard()];
        shards[0].request(ClientProtocol::Http1, 500, Duration::from_secs(9));
        let before = metrics.totals();
        assert_eq!(before.since(&before).quantile(0.5), None);
        for (shard, status) in [(0, 200), (1, 404), (1, 404)] {
            shards[shard].request(ClientProtocol::Http2, status, Duration::from_micros(100));
        }
        shards[1].request(ClientProtocol::Http1, 502, Duration::from_secs(3600));
        let interval = metrics.totals().since(&before);
        let counts = (interval.client_errors, interval.server_errors);
        assert_eq!((interval.requests(), counts), (4, (2, 1)));
        let microseconds = |quantile| (interval.quantile(quantile).unwrap() * 1e6).round();
        // Two thirds into the bucket from 64 to 128; the last bucket has no upper bound.
        assert_eq!([0.5, 0.99].map(microseconds), [107.0, 67_108_864.0]);
    }
}
