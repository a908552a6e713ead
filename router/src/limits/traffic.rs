//! One tenant's traffic counters. Workers count locally and add to the tenant's [`Meter`] once a second.

use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

pub(crate) use config::limits::LATENCY_BOUNDS as BOUNDS;

/// Recent traffic is that of the current period and the one before, in seconds.
const PERIOD: u64 = 30;

/// Zero of the clock that all threads share.
pub(crate) static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The time since [`EPOCH`].
pub(crate) fn nanoseconds() -> u64 {
    u64::try_from(EPOCH.elapsed().as_nanos()).unwrap_or(u64::MAX / 2)
}

/// Counts over some interval.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    /// By status class; index 0 is a status outside of 100 to 599.
    pub(crate) statuses: [u64; 6],
    /// By bucket, not cumulative; the last is beyond [`BOUNDS`].
    pub(crate) durations: [u64; BOUNDS.len() + 1],
    pub(crate) microseconds: u64,
    pub(crate) received: u64,
    pub(crate) sent: u64,
    /// By [`Dropped`].
    pub(crate) dropped: [u64; 3],
}

/// What the router dropped because a resource ran out.
#[derive(Clone, Copy)]
pub(crate) enum Dropped {
    Connection,
    Transfer,
    LogRecord,
}

/// A tenant's traffic over all workers.
#[derive(Debug, Default)]
pub(crate) struct Meter(Mutex<Option<Box<Periods>>>);

#[derive(Debug, Default)]
struct Periods {
    total: Traffic,
    /// The last even and the last odd period with traffic, each with its number.
    last: [(u64, Traffic); 2],
}

/// What a [`Meter`] shows.
#[derive(Default)]
pub(crate) struct Reading {
    pub(crate) total: Traffic,
    pub(crate) recent: Traffic,
    /// The seconds that `recent` covers.
    seconds: u64,
}

/// The index of a status in counters by class.
#[inline]
pub(crate) fn status_class(status: u16) -> usize {
    match status / 100 {
        class @ 1..=5 => usize::from(class),
        _ => 0,
    }
}

impl Traffic {
    /// Counts a request. A passthrough connection has no latency.
    #[inline]
    pub(crate) fn request(&mut self, status: u16, latency: Option<Duration>) {
        self.statuses[status_class(status)] += 1;
        if let Some(latency) = latency {
            let microseconds = latency.as_micros() as u64;
            self.durations[BOUNDS.partition_point(|it| *it < microseconds)] += 1;
            self.microseconds += microseconds;
        }
    }

    pub(crate) fn count_drop(&mut self, what: Dropped) {
        self.dropped[what as usize] += 1;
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

    /// In seconds.
    pub(crate) fn mean_latency(&self) -> Option<f64> {
        let mean = self.microseconds.checked_div(self.durations.iter().sum())?;
        Some(mean as f64 / 1e6)
    }

    fn add(&mut self, other: &Self) {
        let add = |sums: &mut [u64], more: &[u64]| {
            sums.iter_mut().zip(more).for_each(|(sum, it)| *sum += it)
        };
        add(&mut self.statuses, &other.statuses);
        add(&mut self.durations, &other.durations);
        add(&mut self.dropped, &other.dropped);
        self.microseconds += other.microseconds;
        self.received += other.received;
        self.sent += other.sent;
    }
}

impl Meter {
    pub(crate) fn add(&self, traffic: &Traffic) {
        if *traffic != Traffic::default() {
            let mut periods = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            periods
                .get_or_insert_default()
                .add(traffic, EPOCH.elapsed().as_secs());
        }
    }

    /// `None` before the first traffic.
    pub(crate) fn read(&self) -> Option<Reading> {
        let periods = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Some(periods.as_ref()?.read(EPOCH.elapsed().as_secs()))
    }
}

impl Periods {
    fn add(&mut self, traffic: &Traffic, now: u64) {
        let number = now / PERIOD;
        let current = &mut self.last[(number % 2) as usize];
        if current.0 != number {
            *current = (number, Traffic::default());
        }
        current.1.add(traffic);
        self.total.add(traffic);
    }

    fn read(&self, now: u64) -> Reading {
        let first = (now / PERIOD).saturating_sub(1);
        let mut recent = Traffic::default();
        for (_, traffic) in self.last.iter().filter(|(number, _)| *number >= first) {
            recent.add(traffic);
        }
        Reading {
            total: self.total.clone(),
            recent,
            seconds: now + 1 - first * PERIOD,
        }
    }
}

impl Reading {
    /// A recent count, per second.
    pub(crate) fn rate(&self, count: fn(&Traffic) -> u64) -> f64 {
        count(&self.recent) as f64 / self.seconds.max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_rate_is_read_at_any_time_and_ends_with_the_traffic() {
        let (mut periods, mut second) = (Periods::default(), Traffic::default());
        second.request(200, Some(Duration::from_millis(5)));
        second.request(503, Some(Duration::from_millis(7)));
        (second.received, second.sent) = (4, 6);
        assert_eq!(
            (second.durations, second.mean_latency()),
            ([1, 1, 0, 0, 0, 0, 0], Some(0.006))
        );
        for now in 0..200 {
            periods.add(&second, now);
            let rates = [Traffic::requests, Traffic::server_errors, Traffic::bytes]
                .map(|it| periods.read(now).rate(it));
            assert_eq!(rates, [2.0, 1.0, 10.0], "{now}");
        }
        let later = periods.read(200 + 2 * PERIOD);
        assert_eq!((later.recent.requests(), later.total.requests()), (0, 400));
    }
}
