//! One tenant's traffic counters. Workers count locally and add to the tenant's [`TrafficMeter`] once a second.

use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

pub(crate) use config::limits::LATENCY_BOUNDS;

/// Recent traffic is that of the current period and the previous one.
const PERIOD_SECONDS: u64 = 30;

/// All threads measure time from this instant.
pub(crate) static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the time since [`EPOCH`].
pub(crate) fn nanoseconds() -> u64 {
    u64::try_from(EPOCH.elapsed().as_nanos()).unwrap_or(u64::MAX / 2)
}

/// The requests, bytes and drops that were counted during some interval.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrafficCounts {
    /// Responses are counted by status class. Index 0 counts statuses outside of 100 to 599.
    pub(crate) statuses: [u64; 6],
    /// Latencies are counted by bucket, not cumulatively. The last bucket is for those beyond [`LATENCY_BOUNDS`].
    pub(crate) durations: [u64; LATENCY_BOUNDS.len() + 1],
    pub(crate) microseconds: u64,
    pub(crate) received: u64,
    pub(crate) sent: u64,
    /// Drops are counted by [`DropKind`].
    pub(crate) dropped: [u64; 3],
}

/// What the router dropped because a resource ran out.
#[derive(Clone, Copy)]
pub(crate) enum DropKind {
    Connection,
    Transfer,
    LogRecord,
}

/// A tenant's traffic over all workers.
#[derive(Debug, Default)]
pub(crate) struct TrafficMeter(Mutex<Option<Box<TrafficPeriods>>>);

#[derive(Debug, Default)]
struct TrafficPeriods {
    total: TrafficCounts,
    /// The last even and the last odd period with traffic, each with its number.
    last: [(u64, TrafficCounts); 2],
}

/// A copy of a [`TrafficMeter`]'s counts at one point in time.
#[derive(Default)]
pub(crate) struct TrafficReading {
    pub(crate) total: TrafficCounts,
    pub(crate) recent: TrafficCounts,
    /// The seconds that `recent` covers.
    seconds: u64,
}

/// Returns the index of a status in counters by class.
#[inline]
pub(crate) fn status_class(status: u16) -> usize {
    match status / 100 {
        class @ 1..=5 => usize::from(class),
        _ => 0,
    }
}

impl TrafficCounts {
    /// Counts a request. A passthrough connection has no latency.
    #[inline]
    pub(crate) fn request(&mut self, status: u16, latency: Option<Duration>) {
        self.statuses[status_class(status)] += 1;
        if let Some(latency) = latency {
            let microseconds = latency.as_micros() as u64;
            self.durations[LATENCY_BOUNDS.partition_point(|bound| *bound < microseconds)] += 1;
            self.microseconds += microseconds;
        }
    }

    pub(crate) fn count_drop(&mut self, kind: DropKind) {
        self.dropped[kind as usize] += 1;
    }

    pub(crate) fn requests(&self) -> u64 {
        self.statuses.iter().sum()
    }

    pub(crate) fn server_errors(&self) -> u64 {
        self.statuses[5]
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.received + self.sent
    }

    /// Returns the mean latency in seconds, or `None` if no latency was counted.
    pub(crate) fn mean_latency(&self) -> Option<f64> {
        let mean = self.microseconds.checked_div(self.durations.iter().sum())?;
        Some(mean as f64 / 1e6)
    }

    fn add(&mut self, other: &Self) {
        let add = |sums: &mut [u64], more: &[u64]| {
            sums.iter_mut()
                .zip(more)
                .for_each(|(sum, count)| *sum += count)
        };
        add(&mut self.statuses, &other.statuses);
        add(&mut self.durations, &other.durations);
        add(&mut self.dropped, &other.dropped);
        self.microseconds += other.microseconds;
        self.received += other.received;
        self.sent += other.sent;
    }
}

impl TrafficMeter {
    pub(crate) fn add(&self, traffic: &TrafficCounts) {
        if *traffic != TrafficCounts::default() {
            let mut periods = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            periods
                .get_or_insert_default()
                .add(traffic, EPOCH.elapsed().as_secs());
        }
    }

    /// Returns the current counts, or `None` if the tenant has had no traffic yet.
    pub(crate) fn read(&self) -> Option<TrafficReading> {
        let periods = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Some(periods.as_ref()?.read(EPOCH.elapsed().as_secs()))
    }
}

impl TrafficPeriods {
    fn add(&mut self, traffic: &TrafficCounts, now: u64) {
        let number = now / PERIOD_SECONDS;
        let current = &mut self.last[(number % 2) as usize];
        if current.0 != number {
            *current = (number, TrafficCounts::default());
        }
        current.1.add(traffic);
        self.total.add(traffic);
    }

    fn read(&self, now: u64) -> TrafficReading {
        let first = (now / PERIOD_SECONDS).saturating_sub(1);
        let mut recent = TrafficCounts::default();
        for (_, traffic) in self.last.iter().filter(|(number, _)| *number >= first) {
            recent.add(traffic);
        }
        TrafficReading {
            total: self.total.clone(),
            recent,
            seconds: now + 1 - first * PERIOD_SECONDS,
        }
    }
}

impl TrafficReading {
    /// Returns the recent rate of a count, per second.
    pub(crate) fn rate(&self, count: fn(&TrafficCounts) -> u64) -> f64 {
        count(&self.recent) as f64 / self.seconds.max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_rate_is_read_at_any_time_and_ends_with_the_traffic() {
        let mut periods = TrafficPeriods::default();
        let mut second = TrafficCounts::default();
        second.request(200, Some(Duration::from_millis(5)));
        second.request(503, Some(Duration::from_millis(7)));
        (second.received, second.sent) = (4, 6);
        assert_eq!(
            (second.durations, second.mean_latency()),
            ([1, 1, 0, 0, 0, 0, 0], Some(0.006))
        );
        for now in 0..200 {
            periods.add(&second, now);
            let rates = [
                TrafficCounts::requests,
                TrafficCounts::server_errors,
                TrafficCounts::bytes,
            ]
            .map(|count| periods.read(now).rate(count));
            assert_eq!(rates, [2.0, 1.0, 10.0], "{now}");
        }
        let later = periods.read(200 + 2 * PERIOD_SECONDS);
        assert_eq!((later.recent.requests(), later.total.requests()), (0, 400));
    }
}
