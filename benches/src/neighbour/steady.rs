//! Requests on a fixed schedule.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::quantile::quantile;
use crate::load::Target;
use crate::load::exchange::{Connection, Version, client};

/// Tenant B's requests per second.
pub(crate) const RATE: u32 = 1_000;
pub(crate) const CONNECTIONS: u32 = 8;
/// A request that is this late is not sent any more, and counts as an error.
const TOO_LATE: Duration = Duration::from_secs(10);

/// Each request's latency in microseconds, in the order in which they were due; `None` if it failed.
pub(crate) struct Latencies {
    all: Vec<Option<u32>>,
    rate: u32,
}

impl Latencies {
    pub(crate) fn errors(&self) -> u32 {
        self.all.iter().map(|it| u32::from(it.is_none())).sum()
    }

    pub(crate) fn p99(&self) -> Option<u32> {
        p99(&self.all)
    }

    /// The median of the p99s of each quarter second. A virtual machine stalls for milliseconds a few
    /// times per second, which decides the p99 of a longer time whatever the contender does.
    pub(crate) fn typical_p99(&self) -> Option<u32> {
        let slices = self.all.chunks(self.rate as usize / 4);
        quantile(&slices.filter_map(p99).collect::<Vec<_>>(), 0.5)
    }
}

fn p99(latencies: &[Option<u32>]) -> Option<u32> {
    quantile(
        &latencies.iter().flatten().copied().collect::<Vec<_>>(),
        0.99,
    )
}

/// Sends `requests` requests at `rate` per second.
///
/// A latency counts from the time at which the request was due, so a stall also counts against the
/// requests that it delays.
pub(crate) fn run(requests: u32, rate: u32, target: &Target) -> Result<Latencies> {
    let config = client(Version::Tls13, &target.authority)?;
    let connect = || Connection::exchange(target.https, &config);
    let connections: Vec<_> = (0..CONNECTIONS).map(|_| connect().ok()).collect();
    let start = Instant::now();
    let send_share = |first: u32, mut connection: Option<Connection>| {
        let mut latencies = Vec::new();
        for number in (first..requests).step_by(CONNECTIONS as usize) {
            let due = start + Duration::from_secs(1) * number / rate;
            if due.elapsed() > TOO_LATE {
                break;
            }
            thread::sleep(due.saturating_duration_since(Instant::now()));
            connection = match connection {
                Some(mut open) => open.again().is_ok().then_some(open),
                None => connect().ok(),
            };
            if connection.is_some() {
                latencies.push((
                    number,
                    u32::try_from(due.elapsed().as_micros()).unwrap_or(u32::MAX),
                ));
            }
        }
        latencies
    };
    let mut all = vec![None; requests as usize];
    thread::scope(|scope| {
        let threads: Vec<_> = (0..)
            .zip(connections)
            .map(|(first, connection)| scope.spawn(move || send_share(first, connection)))
            .collect();
        let shares = threads
            .into_iter()
            .map(|it| it.join().expect("a client does not panic"));
        for (number, latency) in shares.flatten() {
            all[number as usize] = Some(latency);
        }
    });
    Ok(Latencies { all, rate })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rare_stall_is_not_typical_but_a_frequent_one_is() {
        let stalling = |every: u32| Latencies {
            all: (0..2000)
                .map(|it| Some(if it % every < 30 { 9000 } else { 100 }))
                .collect(),
            rate: 1000,
        };
        assert_eq!(stalling(1000).p99(), Some(9000));
        assert_eq!(stalling(1000).typical_p99(), Some(100));
        assert_eq!(stalling(250).typical_p99(), Some(9000));
    }
}
