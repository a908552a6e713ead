//! Rules without endpoints, for the names that a tenant owns and has no route for.
//!
//! Ownership comes from the zones, which outlive leases and restarts. A zone has neither options nor a protocol, so
//! those of withdrawn routes are remembered.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use config::route::{HostMatch, RoutePolicy, UpstreamProtocol, zone_covers};
use registry::record::Pattern;
use registry::route::ExclusiveZones;
use serde::{Deserialize, Serialize};

use super::intern::Interner;
use crate::route::{Origin, RouteTable, RouteTarget};

/// Withdrawn routes that are remembered for one tenant.
const MAX_WITHDRAWN: usize = 64;
/// Seconds for which a name in a wildcard zone is expected back. Its route may have been removed on purpose.
const EXPECTED_FOR: u64 = 30 * 24 * 3600;

/// The rules, and what they are made from.
#[derive(Default)]
pub(super) struct Unavailable {
    pub(super) table: RouteTable,
    /// Whether [`Unavailable::withdrawn`] may have changed since it was saved.
    pub(super) is_unsaved: bool,
    owners: HashMap<Arc<str>, Owner>,
}

#[derive(Default)]
struct Owner {
    zones: BTreeSet<HostMatch>,
    /// Oldest first.
    withdrawn: VecDeque<Withdrawn>,
}

/// A route that has lost its last source.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Withdrawn {
    host: Pattern,
    tenant: String,
    passthrough: bool,
    policy: RoutePolicy,
    /// Unix seconds.
    at: u64,
}

impl Unavailable {
    /// Takes what an earlier process saved. It applies once its tenant's zones are set.
    pub(super) fn restore(&mut self, saved: Vec<Withdrawn>) {
        for route in saved {
            let owner = self.owners.entry(route.tenant.as_str().into()).or_default();
            owner.withdrawn.push_back(route);
        }
    }

    pub(super) fn withdrawn(&self) -> Vec<Withdrawn> {
        let owners = self.owners.values().filter(|it| !it.zones.is_empty());
        owners.flat_map(|it| &it.withdrawn).cloned().collect()
    }

    pub(super) fn set_zones(&mut self, changed: ExclusiveZones, interner: &mut Interner) {
        for (tenant, zones) in changed {
            let mut owner = self.owners.remove(&tenant).unwrap_or_default();
            let mut hosts = BTreeSet::from_iter(owner.zones.symmetric_difference(&zones).cloned());
            hosts.extend(owner.withdrawn.iter().map(|it| it.host.0.clone()));
            self.is_unsaved |= !owner.withdrawn.is_empty();
            owner.withdrawn.retain(|it| covers(&zones, &it.host.0));
            owner.zones = zones;
            for host in &hosts {
                owner.update_rule(&tenant, host, &mut self.table, interner);
            }
            if !owner.zones.is_empty() {
                self.owners.insert(tenant, owner);
            }
        }
    }

    pub(super) fn withdraw(&mut self, route: &RouteTarget, now: u64, interner: &mut Interner) {
        let (host, tenant) = (&route.host, &route.upstream.tenant);
        let Some(owner) = self
            .owners
            .get_mut(tenant)
            .filter(|it| covers(&it.zones, host))
        else {
            return;
        };
        owner.withdrawn.retain(|it| it.host.0 != *host);
        owner.withdrawn.push_back(Withdrawn {
            host: Pattern(host.clone()),
            tenant: tenant.to_string(),
            passthrough: route.upstream.protocol.is_passthrough(),
            policy: route.policy.clone(),
            at: now,
        });
        owner.update_rule(tenant, host, &mut self.table, interner);
        if owner.withdrawn.len() > MAX_WITHDRAWN
            && let Some(oldest) = owner.withdrawn.pop_front()
        {
            owner.update_rule(tenant, &oldest.host.0, &mut self.table, interner);
        }
        self.is_unsaved = true;
    }

    /// Whether a route for one of these rules is likely to return.
    pub(super) fn is_expected(&self, rule: &RouteTarget, now: u64) -> bool {
        self.owners.get(&rule.upstream.tenant).is_some_and(|owner| {
            let is_recent = |it: &Withdrawn| now.saturating_sub(it.at) < EXPECTED_FOR;
            owner.zones.contains(&rule.host) || owner.find(&rule.host).is_some_and(is_recent)
        })
    }
}

impl Owner {
    fn find(&self, host: &HostMatch) -> Option<&Withdrawn> {
        self.withdrawn.iter().find(|it| it.host.0 == *host)
    }

    /// Adds, replaces or removes this tenant's rule for `host`.
    fn update_rule(
        &self,
        tenant: &Arc<str>,
        host: &HostMatch,
        table: &mut RouteTable,
        interner: &mut Interner,
    ) {
        let withdrawn = self.find(host);
        let is_owned = withdrawn.is_some() || self.zones.contains(host);
        // The zone may already have moved to another tenant.
        if !is_owned
            && table
                .get(host)
                .is_some_and(|it| it.upstream.tenant != *tenant)
        {
            return;
        }
        let old = table.remove(host);
        if is_owned {
            let protocol = if withdrawn.is_some_and(|it| it.passthrough) {
                UpstreamProtocol::Passthrough {
                    proxy_protocol: false,
                }
            } else {
                UpstreamProtocol::Http1
            };
            let rule = RouteTarget {
                host: host.clone(),
                upstream: interner.without_endpoints(tenant, protocol),
                shared: false,
                policy: withdrawn.map(|it| it.policy.clone()).unwrap_or_default(),
                origin: Origin::Registry,
            };
            table
                .insert(Arc::new(rule))
                .expect("the old rule was removed");
        }
        if let Some(old) = old {
            old.upstream.retired.set();
        }
    }
}

fn covers(zones: &BTreeSet<HostMatch>, host: &HostMatch) -> bool {
    zones.contains(host) || zones.iter().any(|it| zone_covers(it, host))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::host::NormalizedHost;

    fn zones(tenant: &str, patterns: &[&str]) -> (Arc<str>, BTreeSet<HostMatch>) {
        (
            tenant.into(),
            patterns.iter().map(|it| it.parse().unwrap()).collect(),
        )
    }

    fn route(tenant: &str, host: &str, interner: &mut Interner) -> RouteTarget {
        RouteTarget {
            host: host.parse().unwrap(),
            upstream: interner.without_endpoints(&tenant.into(), UpstreamProtocol::Http1),
            shared: false,
            policy: RoutePolicy::allowing(&[]),
            origin: Origin::Registry,
        }
    }

    #[test]
    fn the_next_owner_of_a_zone_inherits_nothing() {
        for (old, new) in [("a", "b"), ("b", "a")] {
            let (mut rules, interner) = (Unavailable::default(), &mut Interner::default());
            rules.set_zones([zones(old, &["*.example.org"])].into(), interner);
            for host in ["*.example.org", "www.shop.example.org"] {
                rules.withdraw(&route(old, host, interner), 0, interner);
            }
            rules.set_zones(
                [zones(old, &[]), zones(new, &["*.example.org"])].into(),
                interner,
            );
            let host = NormalizedHost::parse("www.shop.example.org").unwrap();
            let rule = rules.table.lookup_at_any_depth(&host).unwrap();
            assert!(*rule.upstream.tenant == *new && rule.policy.is_empty());
            assert!(rules.withdrawn().is_empty());
        }
    }

    #[test]
    fn withdrawn_routes_are_bounded_in_number_and_expected_for_a_limited_time() {
        let (mut rules, interner) = (Unavailable::default(), &mut Interner::default());
        rules.set_zones(
            [zones("a", &["*.example.org", "shop.example"])].into(),
            interner,
        );
        for number in 0..100 {
            rules.withdraw(
                &route("a", &format!("n{number}.example.org"), interner),
                0,
                interner,
            );
        }
        assert_eq!(rules.table.len(), 2 + MAX_WITHDRAWN);
        let mut is_expected = |host, now| rules.is_expected(&route("a", host, interner), now);
        assert!(is_expected("n99.example.org", EXPECTED_FOR - 1));
        assert!(!is_expected("n99.example.org", EXPECTED_FOR));
        assert!(is_expected("shop.example", u64::MAX));
    }
}
