//! Looks up the addresses of endpoints that are given by DNS name.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use config::net::HostName;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{LookupIpStrategy, NameServerConfig, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::RecordType;
use tokio::task::JoinSet;

/// The last good addresses of each name, sorted; none if it has never resolved.
pub(super) type Addresses = HashMap<HostName, Vec<IpAddr>>;

/// Lookups at the same time: each takes a file descriptor.
pub(super) const MOST_AT_ONCE: usize = 64;

/// Addresses of one name that are used.
const MOST_ADDRESSES: usize = 64;

/// Bounds on how long a result is used, whatever its TTL. `/etc/hosts` has none.
const SHORTEST_TTL: Duration = Duration::from_secs(1);
const LONGEST_TTL: Duration = Duration::from_secs(300);

/// How long loading the configuration waits for all new names together.
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// Resolvers for A and for AAAA records, or why there are none.
#[derive(Clone)]
pub(crate) struct Resolver(Result<[TokioResolver; 2], NetError>);

/// A successful lookup.
pub(super) struct Found {
    /// At least one, sorted.
    pub(super) addresses: Vec<IpAddr>,
    pub(super) ttl: Duration,
}

impl Resolver {
    /// Queries `name_servers`, or else those in `/etc/resolv.conf`. Reads that file and `/etc/hosts` now.
    pub(crate) fn new(name_servers: &[SocketAddr]) -> Self {
        let build = |strategy| {
            let mut builder = match name_servers {
                [] => TokioResolver::builder_tokio()?,
                _ => TokioResolver::builder_with_config(
                    ResolverConfig::from_name_servers(
                        name_servers.iter().map(name_server).collect(),
                    ),
                    TokioRuntimeProvider::default(),
                ),
            };
            builder.options_mut().ip_strategy = strategy;
            builder.build()
        };
        Self(
            build(LookupIpStrategy::Ipv4Only)
                .and_then(|v4| Ok([v4, build(LookupIpStrategy::Ipv6Only)?])),
        )
    }

    /// The records of one type, in lower case and sorted; `None` if the query fails.
    pub(crate) async fn records(&self, name: &str, kind: RecordType) -> Option<Vec<String>> {
        let [resolver, _] = self.0.as_ref().ok()?;
        let lookup = match resolver.lookup(format!("{name}."), kind).await {
            Ok(lookup) => lookup,
            Err(error) => return error.is_no_records_found().then(Vec::new),
        };
        let answers = lookup
            .answers()
            .iter()
            .filter(|it| it.record_type() == kind);
        let mut records =
            Vec::from_iter(answers.map(|it| it.data.to_string().to_ascii_lowercase()));
        records.sort_unstable();
        Some(records)
    }

    /// Resolves a name; an error says why it has no address.
    pub(super) async fn look_up(&self, name: &HostName) -> Result<Found, String> {
        let [v4, v6] = self.0.as_ref().map_err(ToString::to_string)?;
        let result = match v4.lookup_ip(name.as_str()).await {
            // Only then: a failed query must not replace working addresses with ones that may be unreachable.
            Err(error) if error.is_no_records_found() => v6.lookup_ip(name.as_str()).await,
            result => result,
        };
        let lookup = match result {
            Ok(lookup) => lookup,
            Err(error) if error.is_no_records_found() => return Err("no such record".to_owned()),
            Err(error) => return Err(error.to_string()),
        };
        let ttl = lookup
            .valid_until()
            .saturating_duration_since(Instant::now());
        Found::new(lookup.iter(), ttl).ok_or_else(|| "no unicast address".to_owned())
    }
}

impl Found {
    fn new(addresses: impl Iterator<Item = IpAddr>, ttl: Duration) -> Option<Self> {
        let addresses = addresses.map(|it| it.to_canonical());
        let unicast = addresses.filter(|it| !it.is_unspecified() && !it.is_multicast());
        let mut addresses: Vec<_> = unicast.collect();
        // Name servers rotate the order, which is no change.
        addresses.sort_unstable();
        addresses.dedup();
        addresses.truncate(MOST_ADDRESSES);
        let ttl = ttl.clamp(SHORTEST_TTL, LONGEST_TTL);
        (!addresses.is_empty()).then_some(Self { addresses, ttl })
    }
}

fn name_server(address: &SocketAddr) -> NameServerConfig {
    let mut server = NameServerConfig::udp_and_tcp(address.ip());
    for connection in &mut server.connections {
        connection.port = address.port();
    }
    server
}

/// Resolves names before their routes become active, so that the first request has an endpoint. A name that fails or
/// takes too long gets no address. Blocks.
pub(super) fn resolve_new(names: Vec<&HostName>, name_servers: &[SocketAddr]) -> Addresses {
    let mut found = Addresses::new();
    let mut waiting: VecDeque<_> = names
        .into_iter()
        .filter(|&it| found.insert(it.clone(), vec![]).is_none())
        .cloned()
        .collect();
    if found.is_empty() {
        return found;
    }
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let Ok(runtime) = runtime.enable_all().build() else {
        return found;
    };

    let all = async {
        let (resolver, mut lookups) = (Resolver::new(name_servers), JoinSet::new());
        loop {
            while lookups.len() < MOST_AT_ONCE
                && let Some(name) = waiting.pop_front()
            {
                let resolver = resolver.clone();
                lookups.spawn(async move { (resolver.look_up(&name).await, name) });
            }
            match lookups.join_next().await {
                Some(Ok((Ok(it), name))) => drop(found.insert(name, it.addresses)),
                Some(_) => {}
                None => return,
            }
        }
    };
    let _ = runtime.block_on(async { tokio::time::timeout(LOAD_TIMEOUT, all).await });
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(addresses: &[&str], seconds: u64) -> Option<Found> {
        let addresses = addresses.iter().map(|it| it.parse().unwrap());
        Found::new(addresses, Duration::from_secs(seconds))
    }

    #[test]
    fn a_result_is_normalized_and_bounded() {
        let odd = found(&["10.0.0.2", "::ffff:10.0.0.1", "0.0.0.0", "10.0.0.1"], 0).unwrap();
        let plain = found(&["10.0.0.1", "10.0.0.2"], 86_400).unwrap();
        assert_eq!(odd.addresses, plain.addresses);
        assert_eq!((odd.ttl, plain.ttl), (SHORTEST_TTL, LONGEST_TTL));
        assert!(found(&["::", "224.0.0.1"], 60).is_none());
        let many = (0..=255).map(|it| IpAddr::from([10, 0, 0, it]));
        let many = Found::new(many, LONGEST_TTL).unwrap();
        assert_eq!(many.addresses.len(), MOST_ADDRESSES);
    }
}
