//! Upstreams and their endpoints as the control plane publishes them: shared, and but for flags
//! immutable.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use config::limits::TrafficLimits;
use config::net::HostName;
use config::route::{self, UpstreamProtocol};
use registry_client::types::Check;

use super::health::Unhealthy;
use crate::limits::{Tenant, Usage};
use crate::tls::UpstreamTls;

/// Failed attempts in a row from which an upstream is failing.
const FAILING: u8 = 5;

/// A group of interchangeable endpoints.
///
/// The control plane hands out the same `Arc` again after a change that did not touch it, so that
/// workers keep what they know by `id`.
#[derive(Debug)]
pub struct Upstream {
    /// Unique for the life of the process; never used again.
    pub id: u64,
    /// Who owns it.
    pub tenant: Arc<str>,
    /// The limits and counters of that tenant.
    pub owner: Arc<Tenant>,
    /// The limits that its route file sets.
    pub limits: TrafficLimits,
    /// What it uses of its limits, once it has any.
    pub usage: OnceLock<Arc<Usage>>,
    /// Attempts in a row that failed, up to the number from which it is failing.
    pub failures: AtomicU8,
    /// Its name in the tenant's route file.
    pub name: Arc<str>,
    /// What is spoken towards the endpoints.
    pub protocol: UpstreamProtocol,
    /// At least one, unless all are DNS names that have not resolved yet.
    pub endpoints: Vec<Arc<Endpoint>>,
    /// The weight of each endpoint; `None` if all are equal.
    pub weights: Option<Box<[u16]>>,
    /// What `endpoints` were made from, if that includes a DNS name.
    pub named: Option<Box<Named>>,
    /// How a route file wants the endpoints checked. The registry's checks are its routes' own.
    pub check: Option<Check>,
    /// What the router's checks say, once it makes any.
    pub unhealthy: OnceLock<Arc<Unhealthy>>,
    /// Whether nothing in force leads to it any more.
    pub retired: Retired,
}

/// The endpoints of an upstream as its route file lists them.
#[derive(Debug)]
pub struct Named {
    /// Addresses and names.
    pub endpoints: Vec<route::Endpoint>,
    /// TLS to each of them, with the hash under which the control plane keeps it.
    pub tls: Option<(Arc<UpstreamTls>, u64)>,
}

impl Upstream {
    /// Continues the counts of the upstream that this one replaces, whose requests may still be in flight.
    pub fn succeed(&self, old: &Self) {
        if let Some(usage) = old.usage.get().filter(|_| old.tenant == self.tenant) {
            self.usage.get_or_init(|| Arc::clone(usage));
        }
    }

    /// The counters of its tenant at level 0, and its own at level 1.
    pub(crate) fn usage_at(&self, level: usize) -> &Usage {
        match level {
            0 => &self.owner.usage,
            _ => self.usage.get_or_init(Arc::default),
        }
    }

    /// Whether its last attempts have all failed.
    pub fn is_failing(&self) -> bool {
        self.failures.load(Relaxed) >= FAILING
    }

    /// Writes only on a change, because all workers share the counter.
    #[inline]
    pub(super) fn count_attempt(&self, has_failed: bool) {
        let before = self.failures.load(Relaxed);
        let after = if has_failed {
            FAILING.min(before + 1)
        } else {
            0
        };
        if after != before {
            self.failures.store(after, Relaxed);
        }
    }

    /// The DNS names among its endpoints.
    pub fn names(&self) -> impl Iterator<Item = &HostName> {
        let listed = self.named.iter().flat_map(|it| &it.endpoints);
        listed.filter_map(route::Endpoint::name)
    }

    /// Whether the placement of pods may choose among its endpoints. Weights promise exact shares.
    pub(crate) fn follows_placement(&self) -> bool {
        self.endpoints.len() > 1 && self.weights.is_none()
    }

    /// Whether its endpoints are reached by TLS.
    pub fn is_tls(&self) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.tls.is_some())
    }

    /// Whether the endpoint of this index fails the router's checks.
    #[inline]
    pub fn is_unhealthy(&self, index: usize) -> bool {
        self.unhealthy.get().is_some_and(|flags| flags.get(index))
    }
}

/// One address of an upstream.
///
/// Kept across changes like [`Upstream`], and never shared between tenants, so that one tenant's
/// requests cannot ride on another's connection.
#[derive(Debug)]
pub struct Endpoint {
    /// Unique for the life of the process; pools are keyed by it.
    pub id: u64,
    /// Whose it is.
    pub tenant: Arc<str>,
    /// Where to connect.
    pub address: SocketAddr,
    /// What is spoken.
    pub protocol: UpstreamProtocol,
    /// TLS towards it; `None` is plain text.
    pub tls: Option<Arc<UpstreamTls>>,
    /// Whether nothing in force leads to it any more.
    pub retired: Retired,
}

/// Set once nothing in force uses an object: workers forget it when they come across it. They need
/// not look at what is in force for that, which may be a million routes.
#[derive(Debug, Default)]
pub struct Retired(AtomicBool);

impl Retired {
    /// From now on it is. There is no way back.
    pub fn set(&self) {
        self.0.store(true, Relaxed);
    }

    /// Whether it is.
    pub fn get(&self) -> bool {
        self.0.load(Relaxed)
    }
}
