//! Tenants and the limits in force for each. The control plane sets them; workers only read atomics.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use arc_swap::ArcSwapOption;
use config::limits::{TenantLimits, TrafficLimits};
use config::router::Limits;

use super::clients::Clients;
use super::traffic::TrafficMeter;
use super::{Limit, Owner, Usage};

/// Seconds between two warnings about the same tenant.
const WARNING_INTERVAL: u64 = 60;

/// All tenants that have an upstream or a request in flight.
#[derive(Debug, Default)]
pub struct Tenants {
    state: Mutex<State>,
    count: Arc<AtomicUsize>,
}

#[derive(Debug, Default)]
struct State {
    policy: Policy,
    /// Weak, so that a tenant keeps its counters while requests outlive its routes.
    known: HashMap<Arc<str>, Weak<Tenant>>,
}

/// Every source of limits.
#[derive(Debug, Default)]
struct Policy {
    default: TenantLimits,
    named: BTreeMap<String, TenantLimits>,
    registry: HashMap<Arc<str>, TenantLimits>,
    route_files: HashMap<Arc<str>, TrafficLimits>,
    per_owner: TrafficLimits,
    /// By tenant.
    owners: HashMap<Arc<str>, Arc<Owner>>,
}

/// One tenant's limits and counters.
#[derive(Debug)]
pub struct Tenant {
    name: Arc<str>,
    owner: ArcSwapOption<Owner>,
    pub(crate) per_tenant: AtomicLimits,
    pub(crate) per_upstream: AtomicLimits,
    pub(crate) usage: Usage,
    pub(crate) clients: Clients,
    pub(crate) traffic: TrafficMeter,
    /// Open connections to its endpoints, idle ones included.
    pub(crate) sockets: AtomicUsize,
    rejected: [AtomicU64; Limit::ALL.len()],
    slowed: [AtomicU64; Limit::ALL.len()],
    next_warning: AtomicU64,
    next_slowed_warning: AtomicU64,
    tenants: Arc<AtomicUsize>,
}

/// [`TrafficLimits`] that change while workers read them; 0 is no limit.
#[derive(Debug, Default)]
pub(crate) struct AtomicLimits([AtomicU32; 3]);

impl Tenants {
    /// The tenant of this name; the same object for as long as anything holds it.
    pub fn tenant(&self, name: &Arc<str>) -> Arc<Tenant> {
        let mut state = self.lock();
        if let Some(known) = state.known.get(name).and_then(Weak::upgrade) {
            return known;
        }
        let count = self.count.fetch_add(1, Relaxed);
        if state.known.len() > 2 * count {
            state.known.retain(|_, tenant| tenant.strong_count() > 0);
        }
        let tenant = Arc::new(Tenant {
            name: Arc::clone(name),
            owner: ArcSwapOption::empty(),
            per_tenant: AtomicLimits::default(),
            per_upstream: AtomicLimits::default(),
            usage: Usage::default(),
            clients: Clients::default(),
            traffic: TrafficMeter::default(),
            sockets: AtomicUsize::new(0),
            rejected: Default::default(),
            slowed: Default::default(),
            next_warning: AtomicU64::new(0),
            next_slowed_warning: AtomicU64::new(0),
            tenants: Arc::clone(&self.count),
        });
        state.policy.apply_to(&tenant);
        state
            .known
            .insert(Arc::clone(name), Arc::downgrade(&tenant));
        tenant
    }

    /// Replaces the limits from `router.yaml` and from route files.
    pub fn set_file_limits(&self, router: &Limits, route_files: HashMap<Arc<str>, TrafficLimits>) {
        self.change(|policy| {
            policy.default = router.default_tenant;
            policy.named.clone_from(&router.tenants);
            policy.route_files = route_files;
            policy.per_owner = router.per_owner;
        });
    }

    /// Replaces the limits from the registry.
    pub fn set_registry_limits(&self, limits: HashMap<Arc<str>, TenantLimits>) {
        self.change(|policy| policy.registry = limits);
    }

    /// Replaces the owners, which are given by tenant. An owner that stays keeps its counters.
    pub fn set_owners(&self, names: BTreeMap<Arc<str>, Arc<str>>) {
        self.change(|policy| {
            let before = std::mem::take(&mut policy.owners).into_values();
            let mut known: HashMap<_, _> = before
                .map(|owner| (Arc::clone(&owner.key), owner))
                .collect();
            for (tenant, name) in names {
                let fresh = Owner::new(&name);
                let owner = known
                    .entry(Arc::clone(&fresh.key))
                    .or_insert_with(|| Arc::new(fresh));
                policy.owners.insert(tenant, Arc::clone(owner));
            }
        });
    }

    /// Every tenant, sorted by name.
    pub fn all(&self) -> Vec<Arc<Tenant>> {
        let mut all: Vec<_> = self
            .lock()
            .known
            .values()
            .filter_map(Weak::upgrade)
            .collect();
        all.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        all
    }

    fn change(&self, edit: impl FnOnce(&mut Policy)) {
        let mut state = self.lock();
        edit(&mut state.policy);
        for tenant in state.known.values().filter_map(Weak::upgrade) {
            state.policy.apply_to(&tenant);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Each field is replaced as a whole, so a panic leaves nothing half done.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Policy {
    /// The operator's most specific setting counts. A tenant may write its own route file, so that
    /// can only lower the result.
    fn limits(&self, tenant: &str) -> TenantLimits {
        let named = self.named.get(tenant).copied().unwrap_or_default();
        let registry = self.registry.get(tenant).copied().unwrap_or_default();
        let own = self.route_files.get(tenant).copied().unwrap_or_default();
        let mut limits = named.or(registry).or(self.default);
        limits.per_tenant = limits.per_tenant.lowest(own);
        limits
    }

    fn apply_to(&self, tenant: &Tenant) {
        let limits = self.limits(&tenant.name);
        tenant.per_tenant.set(limits.per_tenant);
        tenant.per_upstream.set(limits.per_upstream);
        let owner = self.owners.get(&tenant.name);
        if let Some(owner) = owner {
            owner.limits.set(self.per_owner);
        }
        if !tenant.has_owner(owner) {
            tenant.owner.store(owner.cloned());
        }
    }
}

impl Tenant {
    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn owner(&self) -> Option<Arc<Owner>> {
        self.owner.load_full()
    }

    /// Whether this is its current owner, or it has none and `owner` is `None`.
    pub(crate) fn has_owner(&self, owner: Option<&Arc<Owner>>) -> bool {
        self.owner.load().as_ref().map(Arc::as_ptr) == owner.map(Arc::as_ptr)
    }

    /// Open connections to its endpoints.
    pub fn sockets(&self) -> usize {
        self.sockets.load(Relaxed)
    }

    /// How many of its requests a limit has rejected.
    pub fn rejected(&self, limit: Limit) -> u64 {
        self.rejected[limit as usize].load(Relaxed)
    }

    /// How many of its requests a limit has delayed or throttled.
    pub fn slowed(&self, limit: Limit) -> u64 {
        self.slowed[limit as usize].load(Relaxed)
    }

    /// Whether there is no other tenant to leave room for.
    pub(crate) fn is_alone(&self) -> bool {
        self.tenants.load(Relaxed) == 1
    }

    /// Counts a rejected request, and logs a warning at most once a minute.
    pub(crate) fn reject(&self, limit: Limit, upstream: &str, now_seconds: u64) {
        self.rejected[limit as usize].fetch_add(1, Relaxed);
        if is_due(&self.next_warning, now_seconds) {
            let (tenant, limit) = (self.name(), limit.reason());
            tracing::warn!(tenant, upstream, limit, "rejecting requests over a limit");
        }
    }

    /// Likewise for a request that is delayed or throttled.
    pub(crate) fn slow(&self, limit: Limit, upstream: &str, now_seconds: u64) {
        self.slowed[limit as usize].fetch_add(1, Relaxed);
        if is_due(&self.next_slowed_warning, now_seconds) {
            let (tenant, limit) = (self.name(), limit.reason());
            tracing::warn!(tenant, upstream, limit, "slowing requests at a limit");
        }
    }
}

fn is_due(next_warning: &AtomicU64, now_seconds: u64) -> bool {
    let next = |due| (due <= now_seconds).then_some(now_seconds + WARNING_INTERVAL);
    next_warning.try_update(Relaxed, Relaxed, next).is_ok()
}

impl Drop for Tenant {
    fn drop(&mut self) {
        self.tenants.fetch_sub(1, Relaxed);
    }
}

impl AtomicLimits {
    #[inline]
    pub(crate) fn get(&self) -> TrafficLimits {
        let limit = |at: usize| Some(self.0[at].load(Relaxed)).filter(|limit| *limit > 0);
        TrafficLimits {
            connections: limit(0),
            requests: limit(1),
            requests_per_second: limit(2),
        }
    }

    fn set(&self, limits: TrafficLimits) {
        let limits = [
            limits.connections,
            limits.requests,
            limits.requests_per_second,
        ];
        for (stored, limit) in self.0.iter().zip(limits) {
            stored.store(limit.unwrap_or(0), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(limit: u32) -> TenantLimits {
        let mut limits = TenantLimits::default();
        limits.per_tenant.requests = Some(limit);
        limits
    }

    #[test]
    fn the_most_specific_limit_counts_and_a_route_file_only_lowers_it() {
        let mut policy = Policy {
            default: requests(10),
            ..Policy::default()
        };
        let limit = |policy: &Policy| policy.limits("acme").per_tenant.requests;
        assert_eq!(limit(&policy), Some(10));
        policy.registry.insert("acme".into(), requests(20));
        assert_eq!(limit(&policy), Some(20));
        policy.named.insert("acme".into(), requests(30));
        assert_eq!(limit(&policy), Some(30));
        for (own, expected) in [(99, 30), (5, 5)] {
            policy
                .route_files
                .insert("acme".into(), requests(own).per_tenant);
            assert_eq!(limit(&policy), Some(expected));
        }
        assert_eq!(policy.limits("globex"), requests(10));
    }

    #[test]
    fn tenants_that_are_gone_are_forgotten() {
        let tenants = Tenants::default();
        let kept = tenants.tenant(&"acme".into());
        for number in 0..100 {
            let _passing = tenants.tenant(&format!("t{number}").into());
            assert!(!kept.is_alone());
        }
        assert!(kept.is_alone() && tenants.lock().known.len() < 5);
        assert!(Arc::ptr_eq(&kept, &tenants.tenant(&"acme".into())));
    }
}
