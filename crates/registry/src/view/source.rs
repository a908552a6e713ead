//! What several sources say of one rule, and the route that comes of it. Pure.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use config::route::{HostMatch, RoutePolicy, UpstreamProtocol};
use registry_client::types::AnnouncedRoute;

use crate::keys::API_SOURCE;
use crate::record::{RouteSource, Tls};
use crate::route::{RegistryEndpoint, RegistryRoute};
use crate::store::{LeaseId, Revision};

/// What one source adds to a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// Whose it is.
    pub tenant: Arc<str>,
    /// An instance's name, or `@api`.
    pub name: Arc<str>,
    /// What it adds, but for `tls`.
    pub spec: Box<RouteSource>,
    /// TLS towards its endpoints; the same object for all sources that say the same.
    pub tls: Option<Arc<Tls>>,
    /// SHA-256 of the authorities' PEM in `tls`, in hexadecimal, if it has any.
    pub ca: Option<Arc<str>>,
    /// When it came.
    pub created: Revision,
    /// When it changed last.
    pub modified: Revision,
    /// What it hangs on.
    pub lease: Option<LeaseId>,
    /// Of its key and value.
    pub bytes: u32,
}

/// A route of all sources of the tenant that holds the rule: whoever's source is the oldest.
///
/// Claims let no second tenant in; should one stand in the store all the same, it gets no traffic.
/// Where sources differ in what is spoken, the larger group of endpoints serves (of equal ones the
/// one that changed last) until the others follow: a tenant moves its instances one by one.
/// An endpoint that is a last resort counts only while that group has no other.
/// Protection is not decided by majority: one passthrough source makes the route passthrough, and a
/// client must be in the allow list of every source that has one.
pub fn resolve(host: &HostMatch, sources: &[Source]) -> Option<RegistryRoute> {
    resolve_cached(host, sources, &OnceLock::new())
}

/// As [`resolve`]. `merged` keeps the route's policy from one call to the next.
pub(super) fn resolve_cached(
    host: &HostMatch,
    sources: &[Source],
    merged: &OnceLock<RoutePolicy>,
) -> Option<RegistryRoute> {
    let oldest = sources.iter().min_by_key(|it| it.created)?;
    let tenant = Arc::clone(&oldest.tenant);
    let sources: Vec<_> = sources.iter().filter(|it| it.tenant == tenant).collect();
    let size = |protocol: &UpstreamProtocol| {
        let group = sources
            .iter()
            .filter(|it| it.spec.upstream_protocol() == *protocol);
        group.fold((0, Revision::default()), |(count, newest), it| {
            (count + it.spec.endpoints.len(), newest.max(it.modified))
        })
    };
    // Of equal ones the last wins.
    let candidates = match sources.iter().any(|it| it.spec.passthrough) {
        true => {
            [true, false].map(|proxy_protocol| UpstreamProtocol::Passthrough { proxy_protocol })
        }
        false => [UpstreamProtocol::Http2, UpstreamProtocol::Http1],
    };
    let protocol = candidates.into_iter().max_by_key(size)?;
    let speaking = sources
        .iter()
        .filter(|it| it.spec.upstream_protocol() == protocol);
    let mut by_address: HashMap<SocketAddr, &Source> = HashMap::new();
    for source in speaking.clone() {
        for address in &source.spec.endpoints {
            // Two sources may name one address; the newer knows better how to speak to it.
            let known = by_address.get(address);
            if known.is_none_or(|known| known.modified < source.modified) {
                by_address.insert(*address, source);
            }
        }
    }
    let is_regular = |address: &SocketAddr, source: &Source| {
        source.spec.weights.get(address) != Some(&AnnouncedRoute::LAST_RESORT)
    };
    if by_address
        .iter()
        .any(|(address, it)| is_regular(address, it))
    {
        by_address.retain(|address, it| is_regular(address, it));
    }
    let endpoint = |(address, source): (SocketAddr, &Source)| RegistryEndpoint {
        address,
        tls: source.tls.clone(),
        weight: source
            .spec
            .weights
            .get(&address)
            .map_or(1, |it| *it.max(&1)),
    };
    let mut endpoints: Vec<_> = by_address.into_iter().map(endpoint).collect();
    endpoints.sort();
    let mut policy = merged.get_or_init(|| merge_policies(&sources)).clone();
    // The API rejects this, but two routers may each accept one half at the same moment.
    if protocol.is_passthrough() && policy.http_only().next().is_some() {
        policy = RoutePolicy::allowing(&[]);
    }
    let newest_check = speaking
        .filter(|it| it.spec.check.is_some())
        .max_by_key(|it| it.modified);
    Some(RegistryRoute {
        host: host.clone(),
        tenant,
        shared: sources.iter().any(|it| it.spec.shared),
        protocol,
        policy,
        endpoints,
        check: newest_check.and_then(|it| it.spec.check.clone()),
    })
}

/// In an order that is the same on every router.
fn merge_policies(sources: &[&Source]) -> RoutePolicy {
    let mut sources: Vec<_> = sources
        .iter()
        .filter(|it| !it.spec.policy.is_empty())
        .collect();
    sources.sort_unstable_by_key(|it| (*it.name != *API_SOURCE, &it.name));
    RoutePolicy::merge(sources.iter().map(|it| &it.spec.policy))
}
