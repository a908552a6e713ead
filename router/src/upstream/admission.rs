//! Admits requests and connections under the limits of their tenant, their upstream and the tenant's owner.
//!
//! Each admission is a value that gives back what it took when it is dropped.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use config::limits::TrafficLimits;
use hashbrown::HashMap;
use tokio::time::timeout;

use super::endpoint::Upstream;
use crate::limits::traffic::{EPOCH, nanoseconds};
use crate::limits::{
    Account, Accounts, Budget, Claim, Limit, Owner, Shared, Slots, Tenant, Usage,
    charge_with_owner, is_within_share,
};
use crate::observe::metrics::Shard;
use crate::settings::ReloadableSettings;

/// A shorter wait only smooths a burst, and is not reported.
const NOTICEABLE_WAIT: Duration = Duration::from_millis(500);
/// Descriptors that other workers may take between a request's wait and its connect.
const DESCRIPTOR_MARGIN: usize = 8;

/// The levels of configured limits: the tenant, the upstream and the tenant's owner, in that order.
const LEVELS: usize = 3;

/// The gates of one worker.
pub(crate) struct Admission {
    worker: Rc<WorkerLoad>,
    /// By the id of the upstream.
    gates: RefCell<HashMap<u64, Rc<Gate>>>,
    pub(super) accounts: Accounts,
}

struct WorkerLoad {
    budget: Arc<Budget>,
    metrics: Arc<Shard>,
}

/// One worker's access to one upstream. Requests hold this instead of the shared reference count.
pub(crate) struct Gate {
    pub(crate) upstream: Arc<Upstream>,
    pub(crate) account: Rc<Account>,
    worker: Rc<WorkerLoad>,
}

/// A request in flight.
pub(crate) struct Admitted {
    permit: Permit,
    _share: Claim,
}

/// A slot under the configured limits of the tenant, the upstream and the owner, where they are set.
pub(crate) struct Permit {
    gate: Rc<Gate>,
    resource: Resource,
    /// Whether a slot was taken at each level.
    taken: [bool; LEVELS],
}

#[derive(Clone, Copy)]
enum Resource {
    Request,
    Connection,
}

/// A file descriptor for a connection to an endpoint.
pub(crate) struct Descriptor {
    tenant: Arc<Tenant>,
    owner: Option<Arc<Owner>>,
    worker: Rc<WorkerLoad>,
    /// Descriptors for all endpoints together, when this one was taken.
    capacity: usize,
}

impl Admission {
    pub(crate) fn new(budget: Arc<Budget>, metrics: Arc<Shard>) -> Self {
        Self {
            worker: Rc::new(WorkerLoad { budget, metrics }),
            gates: RefCell::default(),
            accounts: Accounts::default(),
        }
    }

    pub(crate) fn gate(&self, upstream: &Arc<Upstream>) -> Rc<Gate> {
        let mut gates = self.gates.borrow_mut();
        Rc::clone(gates.entry(upstream.id).or_insert_with(|| {
            Rc::new(Gate {
                upstream: Arc::clone(upstream),
                account: self.accounts.of(&upstream.owner),
                worker: Rc::clone(&self.worker),
            })
        }))
    }

    /// Forgets the gates that no request holds, and those whose tenant has another owner now.
    pub(crate) fn sweep(&self) {
        self.gates
            .borrow_mut()
            .retain(|_, gate| Rc::strong_count(gate) > 1 && !gate.account.is_outdated());
        self.accounts.sweep();
    }
}

impl Gate {
    /// Admits a request.
    pub(crate) fn request(
        self: &Rc<Self>,
        settings: &ReloadableSettings,
    ) -> Result<Admitted, Limit> {
        // A request can occupy a client connection, so the tenants share as many as there are of those.
        let capacity = self.worker.budget.clients(settings.limits.connections);
        let account = &self.account;
        let share = match account.try_claim(Shared::Requests, 1, capacity) {
            Some(share) => share,
            None if account.holds(Shared::Requests) == 0 || account.is_alone() => {
                account.claim(Shared::Requests, 1)
            }
            None => return Err(self.reject(Limit::RequestShare)),
        };
        let limits = self.limits();
        let permit = self.permit(Resource::Request, limits.map(|it| it.requests))?;
        self.take_tokens(limits.map(|it| it.requests_per_second))?;
        self.worker.metrics.requests_open.increment();
        Ok(Admitted {
            permit,
            _share: share,
        })
    }

    /// Whether an admitted request must [wait](Self::wait_for_room). `connects`: it needs a connection of its own.
    #[inline]
    pub(crate) fn is_crowded(&self, connects: bool, settings: &ReloadableSettings) -> bool {
        !self.account.queues[usize::from(connects)].is_empty()
            || self.shortage(connects, settings).is_some()
    }

    /// Waits for the tenant's transfers to free memory or descriptors, for up to `body_idle`.
    pub(crate) async fn wait_for_room(
        &self,
        connects: bool,
        settings: &ReloadableSettings,
    ) -> Result<(), Limit> {
        let shortage = || self.shortage(connects, settings);
        let queue = &self.account.queues[usize::from(connects)];
        let on_arrival = shortage();
        let mut turn = pin!(queue.wait(|| shortage().is_none()));
        if timeout(NOTICEABLE_WAIT, &mut turn).await.is_ok() {
            return Ok(());
        }
        // There may be room right now, which an earlier request is about to take.
        if let Some(limit) = shortage().or(on_arrival) {
            self.slow(limit);
        }
        let _ = timeout(settings.timeouts.body_idle, turn).await;
        match shortage() {
            Some(Limit::BufferShare) => Err(self.reject(Limit::BufferShare)),
            // Taking the descriptor decides.
            _ => Ok(()),
        }
    }

    /// The share that is used up, if waiting can help.
    #[inline]
    fn shortage(&self, connects: bool, settings: &ReloadableSettings) -> Option<Limit> {
        let account = &self.account;
        if !account.has_memory() {
            return Some(Limit::BufferShare);
        }
        // Slow clients give their connections back. Watches and a backend that hangs may never do so.
        if !connects || account.holds(Shared::Starting) + account.holds(Shared::Blocked) == 0 {
            return None;
        }
        let budget = &self.worker.budget;
        let capacity = budget.endpoints(settings.limits.connections);
        let used = budget.sockets.load(Relaxed) + DESCRIPTOR_MARGIN;
        (!is_within_share(self.own_sockets(), used, capacity)).then_some(Limit::ConnectionShare)
    }

    /// The connections that count against the tenant's share.
    fn own_sockets(&self) -> usize {
        let tenant = &self.upstream.owner;
        if tenant.is_alone() {
            0
        } else {
            charged_sockets(tenant, self.account.owner())
        }
    }

    /// Admits the use of a connection, new or pooled.
    pub(super) fn connection(self: &Rc<Self>) -> Result<Permit, Limit> {
        let limits = self.limits().map(|limits| limits.connections);
        self.permit(Resource::Connection, limits)
    }

    /// Admits a new connection for a request.
    pub(super) fn descriptor(&self, settings: &ReloadableSettings) -> Result<Descriptor, Limit> {
        self.spare_descriptor(settings)
            .ok_or_else(|| self.reject(Limit::ConnectionShare))
    }

    /// A descriptor, if the tenant's share has room for one.
    pub(super) fn spare_descriptor(&self, settings: &ReloadableSettings) -> Option<Descriptor> {
        let (tenant, budget) = (&self.upstream.owner, &self.worker.budget);
        let capacity = budget.endpoints(settings.limits.connections);
        let own = self.own_sockets();
        let next = |used| is_within_share(own, used, capacity).then(|| used + 1);
        budget.sockets.try_update(Relaxed, Relaxed, next).ok()?;
        tenant.sockets.fetch_add(1, Relaxed);
        let owner = self.account.owner().cloned();
        if let Some(owner) = &owner {
            owner.sockets.fetch_add(1, Relaxed);
        }
        self.worker.metrics.upstream_connections_open.increment();
        Some(Descriptor {
            tenant: Arc::clone(tenant),
            owner,
            worker: Rc::clone(&self.worker),
            capacity,
        })
    }

    /// The limits at each level.
    fn limits(&self) -> [TrafficLimits; LEVELS] {
        let Upstream { owner, limits, .. } = &*self.upstream;
        [
            owner.per_tenant.get(),
            owner.per_upstream.get().lowest(*limits),
            self.account
                .owner()
                .map(|it| it.limits.get())
                .unwrap_or_default(),
        ]
    }

    /// The counters of a level at which a limit is set.
    fn usage_at(&self, level: usize) -> &Usage {
        match self.account.owner() {
            Some(owner) if level == LEVELS - 1 => &owner.usage,
            _ => self.upstream.usage_at(level),
        }
    }

    fn permit(
        self: &Rc<Self>,
        resource: Resource,
        limits: [Option<u32>; LEVELS],
    ) -> Result<Permit, Limit> {
        let mut permit = Permit {
            gate: Rc::clone(self),
            resource,
            taken: [false; LEVELS],
        };
        for (level, limit) in limits.into_iter().enumerate() {
            let Some(limit) = limit else { continue };
            permit.taken[level] = resource.slots(self.usage_at(level)).take(limit);
            if !permit.taken[level] {
                return Err(self.reject(resource.limits()[level]));
            }
        }
        Ok(permit)
    }

    /// Takes a token at every level that has a rate, or at none.
    fn take_tokens(&self, rates: [Option<u32>; LEVELS]) -> Result<(), Limit> {
        // The narrowest limit comes first, so that a flood of one upstream touches no wider bucket.
        const ORDER: [(usize, Limit); LEVELS] = [
            (1, Limit::UpstreamRate),
            (0, Limit::TenantRate),
            (2, Limit::OwnerRate),
        ];
        if rates == [None; LEVELS] {
            return Ok(());
        }
        let now = nanoseconds();
        for (position, (level, limit)) in ORDER.into_iter().enumerate() {
            if rates[level].is_none_or(|rate| self.usage_at(level).rate.take(rate, now)) {
                continue;
            }
            for (earlier, _) in &ORDER[..position] {
                if let Some(rate) = rates[*earlier] {
                    self.usage_at(*earlier).rate.refund(rate);
                }
            }
            return Err(self.reject(limit));
        }
        Ok(())
    }

    /// Counts a request that a limit delays or throttles.
    #[cold]
    pub(crate) fn slow(&self, limit: Limit) {
        let Upstream { owner, name, .. } = &*self.upstream;
        owner.slow(limit, name, EPOCH.elapsed().as_secs());
    }

    #[cold]
    pub(crate) fn reject(&self, limit: Limit) -> Limit {
        let Upstream { owner, name, .. } = &*self.upstream;
        owner.reject(limit, name, EPOCH.elapsed().as_secs());
        limit
    }
}

/// The connections to endpoints that count against a tenant's share.
fn charged_sockets(tenant: &Tenant, owner: Option<&Arc<Owner>>) -> usize {
    let own = tenant.sockets();
    owner.map_or(own, |owner| {
        charge_with_owner(own, owner.sockets.load(Relaxed))
    })
}

impl Resource {
    fn slots(self, usage: &Usage) -> &Slots {
        match self {
            Self::Request => &usage.requests,
            Self::Connection => &usage.connections,
        }
    }

    /// What is exceeded at each level.
    fn limits(self) -> [Limit; LEVELS] {
        match self {
            Self::Request => [
                Limit::TenantRequests,
                Limit::UpstreamRequests,
                Limit::OwnerRequests,
            ],
            Self::Connection => [
                Limit::TenantConnections,
                Limit::UpstreamConnections,
                Limit::OwnerConnections,
            ],
        }
    }
}

impl Admitted {
    pub(crate) fn gate(&self) -> &Rc<Gate> {
        &self.permit.gate
    }

    /// Where the request goes.
    pub(crate) fn upstream(&self) -> &Arc<Upstream> {
        &self.permit.gate.upstream
    }
}

impl Permit {
    /// Whether a configured limit counts it.
    pub(super) fn is_limited(&self) -> bool {
        self.taken.contains(&true)
    }
}

impl Descriptor {
    /// Whether the connection may stay open while it is idle: only while the tenant is well within
    /// its share, since one worker cannot use the idle connections of another.
    pub(super) fn may_idle(&self) -> bool {
        let used = self.worker.budget.sockets.load(Relaxed);
        is_within_share(
            2 * charged_sockets(&self.tenant, self.owner.as_ref()),
            used,
            self.capacity,
        )
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.permit.gate.worker.metrics.requests_open.decrement();
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        for level in (0..LEVELS).filter(|level| self.taken[*level]) {
            self.resource.slots(self.gate.usage_at(level)).release();
        }
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        self.tenant.sockets.fetch_sub(1, Relaxed);
        if let Some(owner) = &self.owner {
            owner.sockets.fetch_sub(1, Relaxed);
        }
        self.worker.budget.sockets.fetch_sub(1, Relaxed);
        self.worker.metrics.upstream_connections_open.decrement();
    }
}
