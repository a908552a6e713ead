//! The domains under which several tenants have names.
//!
//! A domain is shared if a rule at or below it is made for a zone (`*-apps-7.DOMAIN`, or a shared wildcard), or if the route files
//! of two tenants have names there. Other names from the registry do not count: each cluster is a tenant of its own, and a customer
//! may spread its domain over several.

use std::hash::BuildHasher;
use std::iter::successors;

use config::route::HostMatch;
use foldhash::fast::RandomState;

use super::shards::Shards;
use super::{Origin, RouteTarget};

/// The weight from which a domain is shared. Each tenant adds 1, and each rule of a zone all of it.
const SHARED: i32 = 2;

/// An index of a route table. A clone costs one counter.
#[derive(Clone, Default)]
pub struct SharedDomains {
    /// The weight of each domain, and the number of each tenant's rules in it. Only the keys' hashes are stored.
    counts: Shards<i32>,
    hasher: RandomState,
}

impl SharedDomains {
    /// Whether a domain, in lower case and without a trailing dot, is shared.
    pub fn contains(&self, domain: &str) -> bool {
        let weight = self.counts.find(self.hasher.hash_one(domain), |_| true);
        weight.is_some_and(|it| *it >= SHARED)
    }

    pub(super) fn insert(&mut self, target: &RouteTarget) {
        self.count(target, 1);
    }

    pub(super) fn remove(&mut self, target: &RouteTarget) {
        self.count(target, -1);
    }

    fn count(&mut self, target: &RouteTarget, change: i32) {
        let (lowest, is_of_zone) = match &target.host {
            HostMatch::Exact(name) => (Some(name.as_str()), false),
            HostMatch::Suffix(suffix) => (parent(suffix), target.shared || suffix.starts_with('-')),
            HostMatch::Port(_) => return,
        };
        if !is_of_zone && target.origin == Origin::Registry {
            return;
        }
        for domain in successors(lowest, |it| parent(it)) {
            let weight = if is_of_zone {
                SHARED
            } else {
                let key = self.hasher.hash_one((domain, &target.upstream.tenant));
                let rules = self.add(key, change);
                // Only a tenant's first rule and its last one count.
                i32::from(rules == change.max(0))
            };
            self.add(self.hasher.hash_one(domain), weight * change);
        }
    }

    fn add(&mut self, key: u64, change: i32) -> i32 {
        let count = self.counts.remove(key, |_| true).unwrap_or(0) + change;
        if count != 0 {
            self.counts.insert(key, count);
        }
        count
    }
}

fn parent(name: &str) -> Option<&str> {
    name.split_once('.').map(|(_, parent)| parent)
}
