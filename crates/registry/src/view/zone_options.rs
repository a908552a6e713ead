//! The options that the operator has set on zones, and the routes that get them. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::route::{HostMatch, RoutePolicy};

use crate::claims::zones_overlap;
use crate::route::RegistryRoute;

/// By tenant and pattern. Most zones have no options, and are not in it.
#[derive(Debug, Default)]
pub(super) struct ZoneOptions(BTreeMap<Arc<str>, BTreeMap<HostMatch, RoutePolicy>>);

impl ZoneOptions {
    /// Returns whether they have changed.
    pub(super) fn set(
        &mut self,
        tenant: &Arc<str>,
        pattern: &HostMatch,
        options: &RoutePolicy,
    ) -> bool {
        let zones = self.0.entry(Arc::clone(tenant)).or_default();
        let old = match options.is_empty() {
            true => zones.remove(pattern),
            false => zones.insert(pattern.clone(), options.clone()),
        };
        if zones.is_empty() {
            self.0.remove(tenant);
        }
        old.unwrap_or_default() != *options
    }

    /// The tenants whose options differ.
    pub(super) fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Arc<str>> {
        let tenants = self.0.keys().chain(other.0.keys());
        tenants.filter(|it| self.0.get(*it) != other.0.get(*it))
    }

    /// A wildcard gets the options of the narrower zones too, because it can serve their names.
    pub(super) fn apply(&self, mut route: RegistryRoute) -> RegistryRoute {
        if let Some(zones) = self.0.get(&route.tenant) {
            let options = zones
                .iter()
                .filter(|it| zones_overlap(it.0, &route.host))
                .map(|it| it.1);
            route.policy = RoutePolicy::merge(options.chain([&route.policy]));
        }
        route
    }
}
