//! `dns:` in `router.yaml`: the zone that the routers serve as its authoritative name servers.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde_json::json;

use super::StaticRecord;
use crate::error::InvalidValue;
use crate::net::HostName;
use crate::net::kinds::{duration, host_name, ip_address, socket_address};
use crate::reader::declare_mapping;
use crate::reader::kinds::{Boolean, list, mapping, placed, refuse_twice, values};

/// The bounds of `ttl`.
pub(crate) const TTL_RANGE: (Duration, Duration) =
    (Duration::from_secs(1), Duration::from_secs(3600));

declare_mapping! {
    /// `dns:`.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct ServedZone {
        /// The zone that is delegated to the routers. Every name below it has the addresses of the routers that serve.
        pub zone: HostName = required(host_name()),
        /// Addresses to listen on, for UDP and TCP. Each is one of the host's own, because a local resolver usually has port 53
        /// of the loopback.
        pub addresses: Vec<SocketAddr> = required(list(placed(socket_address())).of_length(1..=32)) => values(addresses?),
        /// All routers, this one included. Give each router the same list.
        pub routers: Vec<ZoneRouter> = required(list(placed(mapping::<ZoneRouter>())).of_length(1..=16)) => values(routers?),
        /// How long resolvers may cache the routers' addresses. 1s to 1h.
        pub ttl: Duration = defaulted(duration().within(TTL_RANGE.0, TTL_RANGE.1), json!("30s")),
        /// TXT and CAA records to serve besides the routers' own, such as `_psl` for the Public Suffix List.
        pub records: Vec<StaticRecord> = defaulted(list(mapping::<StaticRecord>()).of_length(0..=100), json!([])),
    }
    check(f) {
        if let Some(addresses) = &addresses {
            refuse_twice(f, addresses, "this address", |address| *address);
            for address in addresses.iter().filter(|it| it.value.ip().is_unspecified()) {
                let reason = InvalidValue::new(format!("{} is a wildcard address", address.value.ip()));
                f.refuse_item(address, reason.help("list the host's own addresses"));
            }
        }
        if let Some(routers) = &routers {
            refuse_twice(f, routers, "this name server", |router| router.name_server.clone());
            refuse_twice(f, routers, "this `check` address", |router| router.check);
        }
        if let (Some(addresses), Some(routers)) = (&addresses, &routers)
            && !routers.iter().any(|router| addresses.iter().any(|it| it.value == router.value.check))
        {
            let reason = InvalidValue::new("does not list this router");
            f.refuse("routers", reason.help("add an entry whose `check` is one of `dns.addresses`"));
        }
    }
}

declare_mapping! {
    /// One of the routers of a served zone.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct ZoneRouter {
        /// Its name in the zone's NS records.
        pub name_server: HostName = required(host_name()),
        /// The addresses at which clients and resolvers reach it.
        pub addresses: Vec<IpAddr> = required(list(ip_address()).of_length(1..=4)),
        /// The entry of its `dns.addresses` at which the other routers check its health.
        pub check: SocketAddr = required(socket_address()),
        /// Whether clients are sent to it while it is healthy.
        pub enabled: bool = defaulted(Boolean, json!(true)),
    }
}

/// Whether a name is `zone` or below it. It may be a wildcard, and may end with a dot.
#[must_use]
pub fn is_in_zone(name: &str, zone: &HostName) -> bool {
    let below = name.trim_end_matches('.').strip_suffix(zone.as_str());
    below.is_some_and(|labels| labels.is_empty() || labels.ends_with('.'))
}
