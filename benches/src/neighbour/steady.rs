//! Tenant B: requests on a fixed schedule.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::load::Target;
use crate::load::exchange::{Connection, Version, client};

/// Requests per second.
pub(crate) const RATE: u32 = 1_000;
pub(crate) const CONNECTIONS: u32 = 8;
/// A request that is this late is not sent any more, and counts as an error.
const TOO_LATE: Duration = Duration::from_secs(10);

/// The latencies, in microseconds, of those of `requests` requests that succeeded.
///
/// A latency counts from the time at which the request was due, so a stall also counts against the
/// requests that it delays.
pub(crate) fn run(requests: u32, target: &Target) -> Result<Vec<u32>> {
    let config = client(Version::Tls13, &target.authority)?;
    let connect = || Connection::exchange(target.https, &config);
    let connections: Vec<_> = (0..CONNECTIONS).map(|_| connect().ok()).collect();
    let start = Instant::now();
    let send_share = |first: u32, mut connection: Option<Connection>| {
        let mut latencies = Vec::new();
        for number in (first..requests).step_by(CONNECTIONS as usize) {
            let due = start + Duration::from_secs(1) * number / RATE;
            if due.elapsed() > TOO_LATE {
                break;
            }
            thread::sleep(due.saturating_duration_since(Instant::now()));
            connection = match connection {
                Some(mut open) => open.again().is_ok().then_some(open),
                None => connect().ok(),
            };
            if connection.is_some() {
                latencies.push(u32::try_from(due.elapsed().as_micros()).unwrap_or(u32::MAX));
            }
        }
        latencies
    };
    Ok(thread::scope(|scope| {
        let threads: Vec<_> = (0..)
            .zip(connections)
            .map(|(first, connection)| scope.spawn(move || send_share(first, connection)))
            .collect();
        let shares = threads
            .into_iter()
            .map(|it| it.join().expect("a client does not panic"));
        shares.flatten().collect()
    }))
}
