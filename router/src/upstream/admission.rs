//! Admits requests and connections under the limits of their tenant and upstream.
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
    Account, Accounts, Budget, Claim, Limit, Shared, Slots, Tenant, Usage, is_within_share,
};
use crate::observe::metrics::Shard;
use crate::settings::ReloadableSettings;

/// A shorter wait only smooths a burst, and is not reported.
const NOTICEABLE_WAIT: Duration = Duration::from_millis(500);
/// Descriptors that other workers may take between a request's wait and its connect.
const DESCRIPTOR_MARGIN: usize = 8;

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

/// A slot under the configured limits of the tenant and of the upstream, where they are set.
pub(crate) struct Permit {
    gate: Rc<Gate>,
    resource: Resource,
    /// Whether a slot of the tenant and of the upstream was taken.
    taken: [bool; 2],
}

#[derive(Clone, Copy)]
enum Resource {
    Request,
    Connection,
}

/// A file descriptor for a connection to an endpoint.
pub(crate) struct Descriptor {
    tenant: Arc<Tenant>,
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

    /// Forgets the gates that no request holds.
    pub(crate) fn sweep(&self) {
        self.gates
            .borrow_mut()
            .retain(|_, gate| Rc::strong_count(gate) > 1);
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
        let [tenant, upstream] = self.limits();
        let permit = self.permit(Resource::Request, [tenant.requests, upstream.requests])?;
        self.take_tokens(tenant.requests_per_second, upstream.requests_per_second)?;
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
            tenant.sockets()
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
        budget.sockets.fetch_update(Relaxed, Relaxed, next).ok()?;
        tenant.sockets.fetch_add(1, Relaxed);
        self.worker.metrics.upstream_connections_open.increment();
        Some(Descriptor {
            tenant: Arc::clone(tenant),
            worker: Rc::clone(&self.worker),
            capacity,
        })
    }

    /// The limits of the tenant and of the upstream.
    fn limits(&self) -> [TrafficLimits; 2] {
        let Upstream { owner, limits, .. } = &*self.upstream;
        [
            owner.per_tenant.get(),
            owner.per_upstream.get().lowest(*limits),
        ]
    }

    fn permit(
        self: &Rc<Self>,
        resource: Resource,
        limits: [Option<u32>; 2],
    ) -> Result<Permit, Limit> {
        let mut permit = Permit {
            gate: Rc::clone(self),
            resource,
            taken: [false; 2],
        };
        for (level, limit) in limits.into_iter().enumerate() {
            let Some(limit) = limit else { continue };
            permit.taken[level] = resource.slots(self.upstream.usage_at(level)).take(limit);
            if !permit.taken[level] {
                return Err(self.reject(resource.limits()[level]));
            }
        }
        Ok(permit)
    }

    fn take_tokens(&self, of_tenant: Option<u32>, of_upstream: Option<u32>) -> Result<(), Limit> {
        if of_tenant.is_none() && of_upstream.is_none() {
            return Ok(());
        }
        let now = nanoseconds();
        let bucket = |level| &self.upstream.usage_at(level).rate;
        if of_upstream.is_some_and(|rate| !bucket(1).take(rate, now)) {
            return Err(self.reject(Limit::UpstreamRate));
        }
        if of_tenant.is_some_and(|rate| !bucket(0).take(rate, now)) {
            if let Some(rate) = of_upstream {
                bucket(1).refund(rate);
            }
            return Err(self.reject(Limit::TenantRate));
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

impl Resource {
    fn slots(self, usage: &Usage) -> &Slots {
        match self {
            Self::Request => &usage.requests,
            Self::Connection => &usage.connections,
        }
    }

    /// What is exceeded at the tenant and at the upstream.
    fn limits(self) -> [Limit; 2] {
        match self {
            Self::Request => [Limit::TenantRequests, Limit::UpstreamRequests],
            Self::Connection => [Limit::TenantConnections, Limit::UpstreamConnections],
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
        is_within_share(2 * self.tenant.sockets(), used, self.capacity)
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.permit.gate.worker.metrics.requests_open.decrement();
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        for level in (0..2).filter(|level| self.taken[*level]) {
            self.resource
                .slots(self.gate.upstream.usage_at(level))
                .release();
        }
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        self.tenant.sockets.fetch_sub(1, Relaxed);
        self.worker.budget.sockets.fetch_sub(1, Relaxed);
        self.worker.metrics.upstream_connections_open.decrement();
    }
}
