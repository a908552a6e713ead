//! Counts a tenant's requests by host name.

use std::time::SystemTime;

use daemon::timestamp::since_epoch;
use registry_client::access_log::HostRequests;
use serde::{Deserialize, Serialize};

/// Anybody can send requests for any number of names below a wildcard. A further name replaces the one with the fewest requests.
const MAX_HOSTS: usize = 32;
const PERIOD_SECONDS: u64 = 30 * 60;

/// The counters of the current and the previous period.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct HostCounters {
    period: u64,
    hosts: Vec<CountedHost>,
}

#[derive(Serialize, Deserialize)]
struct CountedHost {
    name: Box<[u8]>,
    current: Counts,
    previous: Counts,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Counts {
    requests: u64,
    client_errors: u64,
    server_errors: u64,
}

/// A `Host` header without its port and its final dot.
pub(super) fn host_name(header: &[u8]) -> &[u8] {
    let name = match memchr::memrchr(b':', header) {
        // The name of a TCP port's route is only a colon and the port.
        Some(colon) if colon > 0 && header[colon + 1..].iter().all(u8::is_ascii_digit) => {
            &header[..colon]
        }
        _ => header,
    };
    name.strip_suffix(b".").unwrap_or(name)
}

impl HostCounters {
    pub(super) fn count(&mut self, name: &[u8], status: u16, now: SystemTime) {
        self.advance(now);
        let counts = &mut self.of_host(name).current;
        counts.requests += 1;
        counts.client_errors += u64::from(status / 100 == 4);
        counts.server_errors += u64::from(status / 100 == 5);
    }

    /// Adds the counts of another process.
    pub(super) fn add(&mut self, mut other: Self, now: SystemTime) {
        self.advance(now);
        other.advance(now);
        for host in other.hosts {
            let own = self.of_host(&host.name);
            own.current.add(host.current);
            own.previous.add(host.previous);
        }
    }

    fn of_host(&mut self, name: &[u8]) -> &mut CountedHost {
        let index = self
            .hosts
            .iter()
            .position(|it| it.name.eq_ignore_ascii_case(name));
        let index = index.unwrap_or_else(|| self.insert(name));
        &mut self.hosts[index]
    }

    pub(super) fn read(&mut self, now: SystemTime) -> Vec<HostRequests> {
        self.advance(now);
        let report = |it: &CountedHost| HostRequests {
            host: String::from_utf8_lossy(&it.name).into_owned(),
            requests: it.requests(),
            client_errors: it.current.client_errors + it.previous.client_errors,
            server_errors: it.current.server_errors + it.previous.server_errors,
        };
        self.hosts.iter().map(report).collect()
    }

    fn advance(&mut self, now: SystemTime) {
        let period = since_epoch(now).as_secs() / PERIOD_SECONDS;
        if period == self.period {
            return;
        }
        let is_next = period == self.period + 1;
        self.period = period;
        self.hosts.retain_mut(|host| {
            host.previous = std::mem::take(&mut host.current);
            is_next && host.previous.requests > 0
        });
    }

    /// Returns the new host's index.
    fn insert(&mut self, name: &[u8]) -> usize {
        if self.hosts.len() == MAX_HOSTS
            && let Some(quietest) = (0..MAX_HOSTS).min_by_key(|it| self.hosts[*it].requests())
        {
            self.hosts.swap_remove(quietest);
        }
        self.hosts.push(CountedHost {
            name: name.to_ascii_lowercase().into(),
            current: Counts::default(),
            previous: Counts::default(),
        });
        self.hosts.len() - 1
    }
}

impl Counts {
    fn add(&mut self, other: Self) {
        self.requests += other.requests;
        self.client_errors += other.client_errors;
        self.server_errors += other.server_errors;
    }
}

impl CountedHost {
    fn requests(&self) -> u64 {
        self.current.requests + self.previous.requests
    }
}
