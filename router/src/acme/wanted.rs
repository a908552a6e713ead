//! Which names need an automatic certificate. Pure.

use std::sync::Arc;

use config::route::HostMatch;
use config::router::AcmeConfig;
use registry::acme::OPERATOR;

use crate::route::{Origin, RouteTarget};
use crate::snapshot::Snapshot;

/// A name or wildcard that needs a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Wanted {
    pub(super) name: String,
    /// Whose budget pays for it.
    pub(super) tenant: Arc<str>,
}

impl Wanted {
    /// Whether it is one of `acme.dns.names`.
    pub(super) fn is_operators(&self) -> bool {
        &*self.tenant == OPERATOR
    }
}

/// `acme.dns.names` and the exact names of routes, sorted, except those that a certificate file or
/// one of `acme.dns.names` covers. `in_zone` tells whether a tenant's zones contain a name.
///
/// A tenant's wildcard route orders nothing: its certificate would cover other tenants' names, and
/// ordering per server name would let any client cause orders.
pub(super) fn wanted(
    snapshot: &Snapshot,
    config: &AcmeConfig,
    mut in_zone: impl FnMut(&str, &HostMatch) -> bool,
) -> Vec<Wanted> {
    let files = &snapshot.certificates;
    let listed = config.dns_names().iter().filter(|it| !files.covers_all(it));
    let listed = listed.map(|name| Wanted {
        name: name.to_string(),
        tenant: OPERATOR.into(),
    });
    let needs_one = |target: &&Arc<RouteTarget>| {
        matches!(target.host, HostMatch::Exact(_))
            && target.needs_certificate()
            && !files.covers_all(&target.host)
            && !config.dns_covers(&target.host)
            && (target.origin != Origin::Registry || in_zone(&target.upstream.tenant, &target.host))
    };
    let routed = snapshot.routes.iter().filter(needs_one).map(|it| Wanted {
        name: it.host.to_string(),
        tenant: Arc::clone(&it.upstream.tenant),
    });
    let mut wanted: Vec<Wanted> = listed.chain(routed).collect();
    wanted.sort_unstable();
    wanted
}
