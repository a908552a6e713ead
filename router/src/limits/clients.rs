//! Limits per client address.
//!
//! Each tenant has its own table, which all workers share and which outlives the tenant's routes and endpoints.
//! Only a request to a route with such a limit locks a shard of it.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use config::net::IpRange;
use config::route::{HostMatch, RouteOptions};
use daemon::token_bucket::{Refill, TokenBucket};
use hashbrown::HashMap;

const SECOND: u64 = 1_000_000_000;
/// A browser requests all parts of a page at once, so the default burst is this many seconds of the rate.
const BURST_SECONDS: u64 = 20;
/// Requests that suffice for a large page.
const PAGE_REQUESTS: u64 = 500;
/// A request over the rate waits for its turn if that takes less than this. It holds one of its tenant's slots meanwhile.
const MAX_DELAY: Duration = Duration::from_millis(500);

/// Clients of one tenant whose request rate is remembered.
const MAX_CLIENTS: usize = 8192;
const SHARDS: usize = 8;
const SHARD_CLIENTS: usize = MAX_CLIENTS / SHARDS;
/// A map of this size is not worth shrinking.
const SMALL: usize = 16;

/// The clients of one tenant. Allocates nothing until a limit applies.
#[derive(Debug, Default)]
pub(crate) struct Clients(OnceLock<Arc<Table>>);

/// The limit that a client exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientLimit {
    Rate,
    Connections,
}

/// Counts against `client_connections` until it is dropped.
#[derive(Debug)]
pub(crate) struct ClientPermit {
    table: Arc<Table>,
    key: u64,
}

#[derive(Debug, Default)]
struct Table {
    /// Keyed, so that a client cannot choose an address that collides with another's.
    hasher: RandomState,
    shards: [Mutex<Shard>; SHARDS],
}

#[derive(Debug, Default)]
struct Shard {
    /// Never evicted: it has at most one entry per request in flight.
    open: HashMap<u64, u64>,
    rates: HashMap<u64, TokenBucket>,
    /// The size at which `rates` is pruned next.
    prune_at: usize,
}

impl Clients {
    /// Admits a request at `now`, in nanoseconds of a monotonic clock, and returns how long it must wait. A rejected one uses up nothing.
    pub(crate) fn admit(
        &self,
        route: &HostMatch,
        options: &RouteOptions,
        client: IpAddr,
        now: u64,
    ) -> Result<(Option<ClientPermit>, Duration), ClientLimit> {
        let (rate, connections) = (
            options.client_requests_per_second,
            options.client_connections,
        );
        if rate.is_none() && connections.is_none() {
            return Ok((None, Duration::ZERO));
        }
        // At least 32, so an IPv4 address is always a client of its own.
        let prefix = options
            .client_ipv6_prefix
            .and_then(|it| u8::try_from(it).ok());
        let client = IpRange::around(client, prefix.unwrap_or(64));
        let table = self.0.get_or_init(Arc::default);
        let key = table.hasher.hash_one((route, client));
        let mut shard = table.shard(key);
        if connections.is_some_and(|limit| shard.open.get(&key).is_some_and(|it| *it >= limit)) {
            return Err(ClientLimit::Connections);
        }
        let mut delay = Duration::ZERO;
        if let Some(rate) = rate {
            let burst = options.client_request_burst.unwrap_or(default_burst(rate));
            let (bucket, refill) = (shard.rate(key, now), Refill::new(SECOND / rate, burst));
            delay = Duration::from_nanos(bucket.delay(refill, now));
            if delay >= MAX_DELAY {
                return Err(ClientLimit::Rate);
            }
            *bucket = bucket.taken(refill, now);
        }
        let permit = connections.map(|_| {
            *shard.open.entry(key).or_default() += 1;
            ClientPermit {
                table: Arc::clone(table),
                key,
            }
        });
        Ok((permit, delay))
    }
}

fn default_burst(rate: u64) -> u64 {
    (rate * BURST_SECONDS).min(PAGE_REQUESTS).max(rate)
}

impl Table {
    fn shard(&self, key: u64) -> MutexGuard<'_, Shard> {
        let shard = &self.shards[key as usize % SHARDS];
        shard.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shard {
    fn rate(&mut self, key: u64, now: u64) -> &mut TokenBucket {
        if self.rates.len() >= self.prune_at && !self.rates.contains_key(&key) {
            self.prune(now);
        }
        self.rates.entry(key).or_default()
    }

    /// Drops the buckets that have refilled. If that frees too little, the fuller half goes too: a flood of new
    /// addresses then neither locks out new clients nor resets the busiest ones.
    fn prune(&mut self, now: u64) {
        self.rates.retain(|_, bucket| bucket.until_full(now) > 0);
        if self.rates.len() > SHARD_CLIENTS * 3 / 4 {
            let mut order: Vec<_> = self
                .rates
                .iter()
                .map(|(key, bucket)| (*bucket, *key))
                .collect();
            let median = *order.select_nth_unstable(self.rates.len() / 2).1;
            self.rates.retain(|key, bucket| (*bucket, *key) > median);
        }
        self.prune_at = (2 * self.rates.len()).clamp(SMALL, SHARD_CLIENTS);
        self.rates.shrink_to(self.prune_at);
    }
}

impl Drop for ClientPermit {
    fn drop(&mut self) {
        let open = &mut self.table.shard(self.key).open;
        match open.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                open.remove(&self.key);
                open.shrink_to(SMALL.max(4 * open.len()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const RATE: RouteOptions = limits(Some(2), None);

    const fn limits(rate: Option<u64>, connections: Option<u64>) -> RouteOptions {
        let mut options = RouteOptions::NONE;
        options.client_requests_per_second = rate;
        options.client_request_burst = rate;
        options.client_connections = connections;
        options
    }

    fn route() -> HostMatch {
        HostMatch::parse("a.example.org").unwrap()
    }

    fn address(number: u32) -> IpAddr {
        number.to_be_bytes().into()
    }

    #[test]
    fn a_client_is_an_ipv4_address_or_an_ipv6_prefix() {
        for (first, second, prefix, is_same) in [
            ("192.0.2.1", "192.0.2.2", Some(32), false),
            ("192.0.2.1", "::ffff:192.0.2.1", None, true),
            ("2001:db8::1", "2001:db8::2", None, true),
            ("2001:db8::1", "2001:db8:0:1::1", None, false),
            ("2001:db8::1", "2001:db8:0:1::1", Some(48), true),
        ] {
            let (clients, mut options) = (Clients::default(), limits(Some(1), None));
            options.client_ipv6_prefix = prefix;
            let admit = |it: &str| clients.admit(&route(), &options, it.parse().unwrap(), 0);
            admit(first).unwrap();
            assert_eq!(admit(second).is_err(), is_same, "{first} {second}");
        }
    }

    #[test]
    fn a_flood_of_addresses_is_bounded_and_does_not_reset_a_busy_client() {
        let (clients, route) = (Clients::default(), route());
        let admits = |client, now| {
            clients
                .admit(&route, &RATE, address(client), now)
                .is_ok_and(|it| it.1.is_zero())
        };
        assert!(admits(0, 0) && admits(0, 0));
        assert!((1..50_000).all(|client| admits(client, 1)));
        let shards = clients.0.get().unwrap().shards.iter();
        assert!(
            shards
                .map(|it| it.lock().unwrap().rates.len())
                .sum::<usize>()
                <= MAX_CLIENTS
        );
        assert!(!admits(0, 2));
        assert!(admits(0, SECOND));
    }

    #[test]
    fn a_burst_passes_at_once_and_refills() {
        for (rate, burst, expected) in [
            (1, None, 20),
            (50, None, 500),
            (800, None, 800),
            (50, Some(60), 60),
        ] {
            let (clients, route, mut options) =
                (Clients::default(), route(), limits(Some(rate), None));
            options.client_request_burst = burst;
            let admitted = |now| {
                let admits = |_: &u32| {
                    clients
                        .admit(&route, &options, address(1), now)
                        .is_ok_and(|it| it.1.is_zero())
                };
                (0..1000).filter(admits).count() as u64
            };
            assert_eq!([0, 99 * SECOND].map(admitted), [expected; 2]);
        }
    }

    #[test]
    fn requests_beyond_the_burst_are_spaced_at_the_rate_and_then_rejected() {
        let (clients, options) = (Clients::default(), limits(Some(5), None));
        let delays = |now| {
            let admitted = (0..99).flat_map(|_| clients.admit(&route(), &options, address(1), now));
            Vec::from_iter(admitted.map(|it| it.1.as_millis()))
        };
        assert_eq!(delays(0), [0, 0, 0, 0, 0, 200, 400]);
        assert_eq!(delays(SECOND), [0, 0, 0, 200, 400]);
    }

    #[test]
    fn workers_share_one_limit() {
        let (clients, options) = (Clients::default(), limits(Some(100), None));
        let admits = |_: &u32| {
            clients
                .admit(&route(), &options, address(1), 0)
                .is_ok_and(|it| it.1.is_zero())
        };
        let admitted: usize = std::thread::scope(|scope| {
            let workers = [(); 4].map(|()| scope.spawn(move || (0..100).filter(admits).count()));
            workers.into_iter().map(|it| it.join().unwrap()).sum()
        });
        assert_eq!(admitted, 100);
    }

    proptest! {
        #[test]
        fn connections_are_counted_exactly(steps in prop::collection::vec((0..3_u32, any::<bool>()), 1..80)) {
            let (clients, options) = (Clients::default(), limits(None, Some(2)));
            let mut held: [Vec<ClientPermit>; 3] = Default::default();
            for (client, closes) in steps {
                let own = &mut held[client as usize];
                let admitted = clients.admit(&route(), &options, address(client), 0);
                prop_assert_eq!(admitted.is_ok(), own.len() < 2);
                own.extend(admitted.ok().and_then(|it| it.0));
                if closes {
                    own.pop();
                }
            }
            drop(held);
            let shards = &clients.0.get().unwrap().shards;
            prop_assert!(shards.iter().all(|it| it.lock().unwrap().open.is_empty()));
        }
    }
}
