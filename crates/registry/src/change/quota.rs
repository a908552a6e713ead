//! How much one tenant may have: a single credential in the wrong hands must not fill the store that
//! all share, nor the memory of every router. The decisions are pure.

use std::collections::{BTreeSet, HashSet};
use std::net::SocketAddr;
use std::time::Instant;

use config::route::HostMatch;
use registry_client::types::MAX_ENDPOINTS_TOGETHER;

use crate::keys::{self, API_SOURCE};
use crate::own_changes::Added;
use crate::problem::{Problem, reason};
use crate::record::RouteSource;
use crate::shared::RouteRegistry;
use crate::store::Revision;
use crate::view::{Usage, View};

/// An owner's tenants may store twice `bytes_per_tenant` together, and at least twice its default.
const MIN_OWNER_BYTES: usize = 128 << 20;

/// What one tenant may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// Rules that it holds.
    pub routes: usize,
    /// Instances that announce.
    pub instances: usize,
    /// Keys and values of its routes' and instances' records.
    pub bytes: usize,
}

/// The announcements of the tenant's other instances that will be committed in the same transaction.
/// They count against the quota although the store does not have them yet.
#[derive(Debug, Default)]
pub(super) struct PendingBatch<'a> {
    added: Vec<Added>,
    routes: Vec<&'a [(HostMatch, RouteSource)]>,
}

/// Checks that a source's routes fit into the tenant's quota, and returns the usage that they add, for
/// [`record_committed_usage`]. The check counts the view, this router's commits that the view still lacks,
/// and the pending batch. The caller must hold the tenant's lock. `source` is an instance, or [`API_SOURCE`].
pub(super) fn make_room(
    registry: &RouteRegistry,
    quota: Quota,
    (tenant, source): (&str, &str),
    routes: &[(&HostMatch, &RouteSource)],
    batch: &PendingBatch<'_>,
) -> Result<Added, Problem> {
    let view = registry.view();
    for (host, spec) in routes {
        check_endpoints(&view, (tenant, source), host, &spec.endpoints, batch)?;
        check_passthrough(&view, (tenant, source), host, spec, batch)?;
    }
    let added = added(&view, (tenant, source), routes);
    let mut earlier = registry
        .own_changes
        .added(tenant, view.revision(), Instant::now());
    earlier.extend_from_slice(&batch.added);
    // Instances that come at once announce the same names, and each counts once.
    let mut hosts: HashSet<&HostMatch> = earlier.iter().flat_map(|it| &it.hosts).collect();
    let mut instances: HashSet<&String> = earlier
        .iter()
        .filter_map(|it| it.instance.as_ref())
        .collect();
    let has = Usage {
        routes: hosts.len(),
        instances: instances.len(),
        bytes: earlier.iter().map(|it| it.bytes).sum(),
    };
    let (given_up, given_back) = given_up(&view, (tenant, source), routes);
    let new = added.hosts.iter().filter(|it| hosts.insert(it)).count();
    let adds = Usage {
        routes: new.saturating_sub(given_up),
        instances: added
            .instance
            .iter()
            .filter(|it| instances.insert(it))
            .count(),
        bytes: added.bytes.saturating_sub(given_back),
    };
    check(quota, view.usage(tenant).plus(has), adds)?;
    if let Some(owner) = view.owners().of(tenant) {
        let stored = view.owners().tenants(owner).map(|it| view.usage(it).bytes);
        check_owner(quota, stored.sum::<usize>() + has.bytes, adds.bytes)?;
    }
    Ok(added)
}

impl<'a> PendingBatch<'a> {
    pub(super) fn add(&mut self, added: &Added, routes: &'a [(HostMatch, RouteSource)]) {
        self.added.push(added.clone());
        self.routes.push(routes);
    }
}

/// Records that the usage which [`make_room`] returned was committed at `revision`, so that it counts
/// against the quota before the view has reached that revision.
pub(super) fn record_committed_usage(
    registry: &RouteRegistry,
    tenant: &str,
    added: Added,
    revision: Revision,
) {
    let followed = registry.view().revision();
    let now = Instant::now();
    registry
        .own_changes
        .add(tenant, added, revision, followed, now);
}

fn check(quota: Quota, has: Usage, added: Usage) -> Result<(), Problem> {
    let is_too_much = |has: usize, added: usize, most: usize| added > 0 && has + added > most;
    if is_too_much(has.routes, added.routes, quota.routes) {
        let most = quota.routes;
        let detail = format!(
            "the tenant has {} routes, and the limit is {most}",
            has.routes
        );
        return Err(Problem::conflict(reason::TOO_MANY_ROUTES, detail));
    }
    if is_too_much(has.instances, added.instances, quota.instances) {
        let (has, most) = (has.instances, quota.instances);
        let detail = format!("the tenant has {has} announcing instances, and the limit is {most}");
        return Err(Problem::conflict(reason::TOO_MANY_INSTANCES, detail));
    }
    if is_too_much(has.bytes, added.bytes, quota.bytes) {
        let (has, most) = (has.bytes, quota.bytes);
        let detail =
            format!("the tenant's routes and instances use {has} bytes, and the limit is {most}");
        return Err(Problem::conflict(reason::TOO_MUCH_DATA, detail));
    }
    Ok(())
}

fn check_owner(quota: Quota, stored_bytes: usize, added_bytes: usize) -> Result<(), Problem> {
    let limit = MIN_OWNER_BYTES.max(2 * quota.bytes);
    if added_bytes == 0 || stored_bytes + added_bytes <= limit {
        return Ok(());
    }
    let detail = format!(
        "the routes and instances of all tenants of this owner use {stored_bytes} bytes, and the limit is {limit}: remove some routes"
    );
    Err(Problem::conflict(reason::TOO_MUCH_DATA, detail))
}

/// What a source adds to what the view has; nothing where it takes the place of as much.
fn added(
    view: &View,
    (tenant, source): (&str, &str),
    routes: &[(&HostMatch, &RouteSource)],
) -> Added {
    let mut hosts = Vec::new();
    let (mut bytes, mut replaced) = (0, 0);
    for (host, spec) in routes {
        let theirs = || view.sources(host).iter().filter(|it| *it.tenant == *tenant);
        if theirs().next().is_none() {
            hosts.push(HostMatch::clone(host));
        }
        let own = theirs().find(|it| *it.name == *source);
        replaced += own.map_or(0, |it| it.bytes as usize);
        let value = serde_json::to_vec(spec).map_or(0, |it| it.len());
        bytes += keys::route(host, tenant, source).len() + value;
    }
    let is_new = source != API_SOURCE && view.instance(tenant, source).is_none();
    Added {
        hosts,
        instance: is_new.then(|| source.to_owned()),
        bytes: usize::saturating_sub(bytes, replaced),
    }
}

/// What an instance gives up by announcing these routes and no others: rules that nobody else of the
/// tenant has, and bytes. Who is at the limit may put one name in the place of another.
fn given_up(
    view: &View,
    (tenant, source): (&str, &str),
    routes: &[(&HostMatch, &RouteSource)],
) -> (usize, usize) {
    let known = view.instance(tenant, source);
    let hosts = known.into_iter().flat_map(|it| &it.record.hosts);
    let (mut rules, mut bytes) = (0, 0);
    for host in hosts.filter_map(|host| HostMatch::parse(host).ok()) {
        if routes.iter().any(|(kept, _)| **kept == host) {
            continue;
        }
        let all = view.sources(&host);
        let (own, others): (Vec<_>, Vec<_>) = all
            .iter()
            .filter(|it| *it.tenant == *tenant)
            .partition(|it| *it.name == *source);
        rules += usize::from(!own.is_empty() && others.is_empty());
        bytes += own.iter().map(|it| it.bytes as usize).sum::<usize>();
    }
    (rules, bytes)
}

/// One passthrough source makes the whole route passthrough, where another source's HTTP options cannot apply.
fn check_passthrough(
    view: &View,
    (tenant, source): (&str, &str),
    host: &HostMatch,
    spec: &RouteSource,
    batch: &PendingBatch<'_>,
) -> Result<(), Problem> {
    let stored = view
        .sources(host)
        .iter()
        .filter(|it| *it.tenant == *tenant && *it.name != *source);
    let pending = batch
        .routes
        .iter()
        .copied()
        .flatten()
        .filter(|it| it.0 == *host);
    for other in stored.map(|it| &*it.spec).chain(pending.map(|it| &it.1)) {
        for (relayed, decrypted) in [(spec, other), (other, spec)] {
            if relayed.passthrough
                && let Some(option) = decrypted.policy.http_only().next()
            {
                let detail = format!(
                    "{host} would have `passthrough` from one source and `{option}` from another: remove one first"
                );
                return Err(Problem::invalid(detail).about(host));
            }
        }
    }
    Ok(())
}

fn check_endpoints(
    view: &View,
    (tenant, source): (&str, &str),
    host: &HostMatch,
    endpoints: &[SocketAddr],
    batch: &PendingBatch<'_>,
) -> Result<(), Problem> {
    let (mut before, mut after) = (BTreeSet::new(), BTreeSet::from_iter(endpoints));
    let others = batch.routes.iter().copied().flatten();
    after.extend(
        others
            .filter(|it| it.0 == *host)
            .flat_map(|it| &it.1.endpoints),
    );
    for known in view.sources(host).iter().filter(|it| *it.tenant == *tenant) {
        before.extend(&known.spec.endpoints);
        if *known.name != *source {
            after.extend(&known.spec.endpoints);
        }
    }
    // Fewer than before is fine, however many they are.
    if after.len() <= MAX_ENDPOINTS_TOGETHER || after.is_subset(&before) {
        return Ok(());
    }
    let detail = format!(
        "{host} would have {} endpoints across all instances, and the limit is \
         {MAX_ENDPOINTS_TOGETHER}",
        after.len()
    );
    Err(Problem::conflict(reason::TOO_MANY_ENDPOINTS, detail).about(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_stores_twice_a_tenants_bytes_and_can_always_shrink() {
        let quota = |bytes| Quota {
            routes: 1,
            instances: 1,
            bytes,
        };
        check_owner(quota(1 << 20), (128 << 20) - 1, 1).unwrap();
        check_owner(quota(64 << 20), 128 << 20, 1).unwrap_err();
        check_owner(quota(64 << 20), 256 << 20, 0).unwrap();
        check_owner(quota(256 << 20), 256 << 20, 1).unwrap();
    }
}
