//! What each tenant holds of one worker's resources.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use hashbrown::HashMap;

use super::pressure::{MemoryShare, Pressure};
use super::queue::Queue;
use super::traffic::{DropKind, EPOCH, TrafficCounts};
use super::{Limit, Tenant, is_within_share};

/// A resource of a worker that tenants claim.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shared {
    /// Requests in flight.
    Requests,
    /// Bytes of HTTP/2 flow-control windows beyond their initial size.
    UploadCredit,
    /// Bytes that distant endpoints may send ahead beyond the usual.
    DownloadCredit,
    /// Bytes of access log records that are not written yet.
    AccessLog,
    /// Measured bytes that wait for slow receivers.
    Buffers,
    /// Transfers that are too new to have been measured.
    Starting,
    /// Transfers that wait for a slow receiver.
    Blocked,
    /// Bytes of their bodies that queued requests can send ahead.
    QueuedBodies,
}

type Amounts = [Cell<usize>; 8];

/// The accounts of one worker.
#[derive(Default)]
pub(crate) struct Accounts {
    /// For clients that have not named a tenant's host.
    pub(crate) anonymous: Rc<Account>,
    tenants: RefCell<HashMap<Box<str>, Rc<Account>>>,
}

/// One tenant on one worker.
#[derive(Default)]
pub(crate) struct Account {
    tenant: Option<Arc<Tenant>>,
    own: Amounts,
    all: Rc<Amounts>,
    memory: Rc<Cell<MemoryShare>>,
    /// Requests that wait for room: those for HTTP/2 endpoints, and those that need a connection of their own.
    pub(crate) queues: [Queue; 2],
    /// Since the last [`Accounts::sweep`].
    pub(crate) traffic: RefCell<TrafficCounts>,
}

/// A part of a resource, released when dropped.
pub(crate) struct Claim {
    account: Rc<Account>,
    resource: Shared,
    amount: usize,
}

impl Accounts {
    pub(crate) fn of(&self, tenant: &Arc<Tenant>) -> Rc<Account> {
        let mut tenants = self.tenants.borrow_mut();
        if let Some(known) = tenants.get(tenant.name()) {
            return Rc::clone(known);
        }
        let account = Rc::new(Account {
            tenant: Some(Arc::clone(tenant)),
            own: Amounts::default(),
            all: Rc::clone(&self.anonymous.all),
            memory: Rc::clone(&self.anonymous.memory),
            queues: Default::default(),
            traffic: RefCell::default(),
        });
        tenants.insert(tenant.name().into(), Rc::clone(&account));
        account
    }

    /// Divides `capacity` bytes of buffer memory among the tenants. Returns how much is in use.
    pub(crate) fn divide_memory(&self, capacity: usize) -> usize {
        let used = self.anonymous.all[Shared::Buffers as usize].get();
        let mut held = Vec::new();
        if used > capacity / 2 {
            let tenants = self.tenants.borrow();
            let accounts = tenants.values().chain([&self.anonymous]);
            held.extend(accounts.map(|it| it.holds(Shared::Buffers)));
        }
        self.anonymous
            .memory
            .set(MemoryShare::divide(capacity, held));
        used
    }

    /// Publishes the traffic, and forgets the accounts that hold nothing.
    pub(crate) fn sweep(&self) {
        self.tenants.borrow_mut().retain(|_, account| {
            if let Some(tenant) = &account.tenant {
                tenant.traffic.add(&account.traffic.take());
            }
            Rc::strong_count(account) > 1
        });
    }
}

impl Account {
    /// Whether there is no other tenant to leave room for.
    pub(crate) fn is_alone(&self) -> bool {
        self.tenant.as_ref().is_some_and(|it| it.is_alone())
    }

    /// Whether it is one of several tenants.
    pub(crate) fn has_neighbours(&self) -> bool {
        self.tenant.as_ref().is_some_and(|it| !it.is_alone())
    }

    #[inline]
    pub(crate) fn holds(&self, resource: Shared) -> usize {
        self.own[resource as usize].get()
    }

    /// How short of buffer memory the tenant is.
    pub(crate) fn pressure(&self) -> Pressure {
        if self.is_alone() {
            return Pressure::None;
        }
        self.memory.get().pressure(self.holds(Shared::Buffers))
    }

    /// Whether its share of buffer memory has room for another transfer.
    #[inline]
    pub(crate) fn has_memory(&self) -> bool {
        let (own, starting) = (self.holds(Shared::Buffers), self.holds(Shared::Starting));
        self.memory.get().admits(own, starting) || self.is_alone()
    }

    /// Room for the body of a request that has to wait. It is apart from the buffers, or the queue could block itself.
    pub(crate) fn queue_body(self: &Rc<Self>, bytes: usize) -> Option<Claim> {
        let fits = bytes == 0 || self.holds(Shared::QueuedBodies) < self.memory.get().share;
        fits.then(|| self.claim(Shared::QueuedBodies, bytes))
    }

    /// Whether its share has room for so much more download credit. All credit together fits into the buffer memory.
    pub(crate) fn has_download_credit(&self, bytes: usize) -> bool {
        let used = self.all[Shared::DownloadCredit as usize].get() + bytes;
        let capacity = self.memory.get().capacity;
        is_within_share(self.holds(Shared::DownloadCredit), used, capacity)
            && self.pressure() == Pressure::None
    }

    /// Counts an upload whose window cannot grow, because the tenant's share is used up. A window belongs to no upstream.
    #[cold]
    pub(crate) fn count_slowed_upload(&self) {
        if let Some(tenant) = &self.tenant {
            tenant.slow(Limit::UploadShare, "", EPOCH.elapsed().as_secs());
        }
    }

    pub(crate) fn count_drop(&self, what: DropKind) {
        self.traffic.borrow_mut().count_drop(what);
    }

    /// Claims `amount` of a resource of size `capacity`, if that is within the tenant's share.
    #[inline]
    pub(crate) fn try_claim(
        self: &Rc<Self>,
        resource: Shared,
        amount: usize,
        capacity: usize,
    ) -> Option<Claim> {
        let used = self.all[resource as usize].get() + amount.saturating_sub(1);
        let fits = is_within_share(self.holds(resource), used, capacity)
            || (used < capacity && self.is_alone());
        fits.then(|| self.claim(resource, amount))
    }

    /// Claims `amount`, whatever the tenant's share.
    #[inline]
    pub(crate) fn claim(self: &Rc<Self>, resource: Shared, amount: usize) -> Claim {
        for amounts in [&self.own, &*self.all] {
            amounts[resource as usize].update(|it| it + amount);
        }
        Claim {
            account: Rc::clone(self),
            resource,
            amount,
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        for amounts in [&self.account.own, &*self.account.all] {
            amounts[self.resource as usize].update(|it| it - self.amount);
        }
    }
}

#[cfg(test)]
impl Account {
    pub(crate) fn slowed_uploads(&self) -> u64 {
        let tenant = self.tenant.as_ref();
        tenant.map_or(0, |it| it.slowed(Limit::UploadShare))
    }

    /// Two tenants on one worker.
    pub(crate) fn pair() -> [Rc<Self>; 2] {
        let (accounts, tenants) = (Accounts::default(), super::Tenants::default());
        ["acme", "globex"].map(|name| accounts.of(&tenants.tenant(&name.into())))
    }
}
