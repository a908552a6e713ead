//! Which names need an automatic certificate. Pure.

use std::sync::Arc;

use config::route::HostMatch;
use config::router::AcmeConfig;
use registry::acme::{Name, OPERATOR, Records};

use super::timing::Validity;
use crate::route::snapshot::Snapshot;
use crate::route::{Origin, RouteTarget};
use crate::wire::host::NormalizedHost;

/// The tenant of a name that only needs its DNS-01 records removed. No real tenant has this name.
pub(super) const CLEANUP: &str = "@cleanup";

/// A name or wildcard that needs a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Wanted {
    pub(super) name: String,
    /// Whose budget pays for it.
    pub(super) tenant: Arc<str>,
    /// The key of that tenant's owner, whose budget pays too.
    pub(super) owner: Option<Arc<str>>,
    /// Of the unexpired automatic certificate that this router serves for it. The store may not
    /// have that one, as after a change of CA.
    pub(super) served: Option<Validity>,
}

impl Wanted {
    /// Of the certificate that an order would replace.
    pub(super) fn validity(&self, record: &Name) -> Option<Validity> {
        let stored = record.certificate.as_ref().map(|it| Validity {
            not_before: it.issued,
            not_after: it.not_after,
        });
        stored.or(self.served)
    }

    /// The tenant and its owner, if it has one.
    pub(super) fn payers(&self) -> Vec<&str> {
        std::iter::once(&*self.tenant)
            .chain(self.owner.as_deref())
            .collect()
    }

    /// Who waits for this order before it starts the next one: the owner, or else the tenant.
    pub(super) fn queue(&self) -> &str {
        self.owner.as_deref().unwrap_or(&self.tenant)
    }

    /// Whether it is one of `acme.dns.names`.
    pub(super) fn is_operators(&self) -> bool {
        &*self.tenant == OPERATOR
    }
}

/// `acme.dns.names` and the exact names of routes, sorted, except those that a certificate file or
/// one of `acme.dns.names` covers. `in_zone` tells whether a tenant's zones contain a name.
///
/// An unavailable name keeps its certificate renewed if its route `is_expected` back, but gets no first one.
///
/// A tenant's wildcard route orders nothing: its certificate would cover other tenants' names, and
/// ordering per server name would let any client cause orders.
pub(super) fn wanted(
    snapshot: &Snapshot,
    config: &AcmeConfig,
    now: u64,
    mut in_zone: impl FnMut(&str, &HostMatch) -> bool,
    is_expected: impl Fn(&RouteTarget) -> bool,
) -> Vec<Wanted> {
    let files = &snapshot.certificates;
    let listed = config.dns_names().iter().filter(|it| !files.covers_all(it));
    let listed = listed.map(|name| Wanted {
        name: name.to_string(),
        tenant: OPERATOR.into(),
        owner: None,
        served: served(snapshot, name, now),
    });
    let needs_one = |target: &&Arc<RouteTarget>| {
        matches!(target.host, HostMatch::Exact(_))
            && target.needs_certificate()
            && !files.covers_all(&target.host)
            && !config.dns_covers(&target.host)
            && (target.origin != Origin::Registry || in_zone(&target.upstream.tenant, &target.host))
    };
    let unavailable = snapshot.unavailable.iter().filter(|it| {
        snapshot.routes.get(&it.host).is_none()
            && served(snapshot, &it.host, now).is_some()
            && is_expected(it)
    });
    let rules = snapshot.routes.iter().chain(unavailable);
    let routed = rules.filter(needs_one).map(|it| Wanted {
        name: it.host.to_string(),
        tenant: Arc::clone(&it.upstream.tenant),
        owner: it
            .upstream
            .owner
            .owner()
            .map(|owner| Arc::clone(&owner.key)),
        served: served(snapshot, &it.host, now),
    });
    let mut wanted: Vec<Wanted> = listed.chain(routed).collect();
    wanted.sort_unstable();
    wanted
}

/// The names with DNS-01 records that are not among `wanted`, which is sorted.
pub(super) fn abandoned(wanted: &[Wanted], records: &Records) -> Vec<Wanted> {
    let names = records.names.iter().filter(|(name, record)| {
        !record.txt_records.is_empty() && wanted.binary_search_by(|it| it.name.cmp(name)).is_err()
    });
    names
        .map(|(name, _)| Wanted {
            name: name.clone(),
            tenant: CLEANUP.into(),
            owner: None,
            served: None,
        })
        .collect()
}

fn served(snapshot: &Snapshot, rule: &HostMatch, now: u64) -> Option<Validity> {
    let certificate = match rule {
        HostMatch::Exact(name) => {
            let host = NormalizedHost::parse(name.as_str()).ok()?;
            snapshot.automatic.select(&host)?.certificates().first()?
        }
        HostMatch::Suffix(_) => snapshot.automatic.get(&rule.to_string())?,
        HostMatch::Port(_) => return None,
    };
    let validity = Validity {
        not_before: certificate.not_before().try_into().unwrap_or(0),
        not_after: certificate.not_after().try_into().ok()?,
    };
    (now < validity.not_after).then_some(validity)
}
