//! What each tenant holds of one worker's resources.
//!
//! An account keeps the owner with which it was opened, so a claim is always returned to the counters that it was taken from. When a
//! tenant gets another owner, the next sweep retires its account, and new requests use a new one.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use hashbrown::HashMap;

use super::pressure::{MemoryShare, Pressure};
use super::queue::Queue;
use super::traffic::{DropKind, EPOCH, TrafficCounts};
use super::{Limit, Owner, Tenant, charge_with_owner, is_within_share};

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

pub(crate) type Amounts = [Cell<usize>; 8];

/// The accounts of one worker.
#[derive(Default)]
pub(crate) struct Accounts {
    /// For clients that have not named a tenant's host.
    pub(crate) anonymous: Rc<Account>,
    tenants: RefCell<HashMap<Box<str>, Rc<Account>>>,
    /// The accounts whose tenants have changed their owner, until they hold nothing.
    retired: RefCell<Vec<Rc<Account>>>,
    owners: RefCell<HashMap<Arc<str>, Rc<Amounts>>>,
}

/// What all tenants of one owner hold on one worker.
struct OwnerAccount {
    owner: Arc<Owner>,
    held: Rc<Amounts>,
}

/// One tenant on one worker.
#[derive(Default)]
pub(crate) struct Account {
    tenant: Option<Arc<Tenant>>,
    owner: Option<OwnerAccount>,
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
        let owner = tenant.owner().map(|owner| {
            let mut owners = self.owners.borrow_mut();
            let held = Rc::clone(owners.entry(Arc::clone(&owner.key)).or_default());
            OwnerAccount { owner, held }
        });
        let account = Rc::new(Account {
            tenant: Some(Arc::clone(tenant)),
            owner,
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
            let retired = self.retired.borrow();
            let accounts = tenants.values().chain(&*retired).chain([&self.anonymous]);
            let without_owner = accounts.filter(|it| it.owner.is_none());
            held.extend(without_owner.map(|it| it.holds(Shared::Buffers)));
            let owners = self.owners.borrow();
            held.extend(owners.values().map(|it| it[Shared::Buffers as usize].get()));
        }
        self.anonymous
            .memory
            .set(MemoryShare::divide(capacity, held));
        used
    }

    /// Publishes the traffic, and forgets the accounts that hold nothing.
    pub(crate) fn sweep(&self) {
        let is_in_use = |account: &Rc<Account>| {
            if let Some(tenant) = &account.tenant {
                tenant.traffic.add(&account.traffic.take());
            }
            Rc::strong_count(account) > 1
        };
        let mut tenants = self.tenants.borrow_mut();
        let mut retired = self.retired.borrow_mut();
        retired.extend(
            tenants
                .extract_if(|_, account| account.is_outdated())
                .map(|it| it.1),
        );
        retired.retain(is_in_use);
        tenants.retain(|_, account| is_in_use(account));
        self.owners
            .borrow_mut()
            .retain(|_, held| Rc::strong_count(held) > 1);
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

    /// What counts against the tenant's share of a resource.
    #[inline]
    fn charge(&self, resource: Shared) -> usize {
        let own = self.holds(resource);
        let with_owner =
            |it: &OwnerAccount| charge_with_owner(own, it.held[resource as usize].get());
        self.owner.as_ref().map_or(own, with_owner)
    }

    #[inline]
    pub(crate) fn owner(&self) -> Option<&Arc<Owner>> {
        self.owner.as_ref().map(|it| &it.owner)
    }

    /// Whether its tenant has got another owner since it was opened.
    pub(crate) fn is_outdated(&self) -> bool {
        self.tenant
            .as_ref()
            .is_some_and(|it| !it.has_owner(self.owner()))
    }

    /// A value that is the same for exactly the accounts that have one share.
    pub(crate) fn share_id(&self) -> *const Amounts {
        self.owner
            .as_ref()
            .map_or(&raw const self.own, |it| Rc::as_ptr(&it.held))
    }

    /// Changes the counters of the tenant, of its owner and of the worker.
    #[inline]
    fn count(&self, resource: Shared, change: impl Fn(usize) -> usize) {
        self.own[resource as usize].update(&change);
        self.all[resource as usize].update(&change);
        if let Some(owner) = &self.owner {
            owner.held[resource as usize].update(&change);
        }
    }

    /// How short of buffer memory the tenant is.
    pub(crate) fn pressure(&self) -> Pressure {
        if self.is_alone() {
            return Pressure::None;
        }
        self.memory.get().pressure(self.charge(Shared::Buffers))
    }

    /// Whether its share of buffer memory has room for another transfer.
    #[inline]
    pub(crate) fn has_memory(&self) -> bool {
        let (own, starting) = (self.charge(Shared::Buffers), self.charge(Shared::Starting));
        self.memory.get().admits(own, starting) || self.is_alone()
    }

    /// Room for the body of a request that has to wait. It is apart from the buffers, or the queue could block itself.
    pub(crate) fn queue_body(self: &Rc<Self>, bytes: usize) -> Option<Claim> {
        let fits = bytes == 0 || self.charge(Shared::QueuedBodies) < self.memory.get().share;
        fits.then(|| self.claim(Shared::QueuedBodies, bytes))
    }

    /// Whether its share has room for so much more download credit. All credit together fits into the buffer memory.
    pub(crate) fn has_download_credit(&self, bytes: usize) -> bool {
        let used = self.all[Shared::DownloadCredit as usize].get() + bytes;
        let capacity = self.memory.get().capacity;
        is_within_share(self.charge(Shared::DownloadCredit), used, capacity)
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
        let fits = is_within_share(self.charge(resource), used, capacity)
            || (used < capacity && self.is_alone());
        fits.then(|| self.claim(resource, amount))
    }

    /// Claims `amount`, whatever the tenant's share.
    #[inline]
    pub(crate) fn claim(self: &Rc<Self>, resource: Shared, amount: usize) -> Claim {
        self.count(resource, |held| held + amount);
        Claim {
            account: Rc::clone(self),
            resource,
            amount,
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.account.count(self.resource, |held| held - self.amount);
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Tenants;
    use super::*;

    const CAPACITY: usize = 1000;

    /// The accounts of `count` clusters of one owner, and that of another tenant.
    fn accounts(count: usize) -> (Vec<Rc<Account>>, Rc<Account>) {
        let tenants = Tenants::default();
        let names = Vec::from_iter((0..count).map(|number| Arc::<str>::from(format!("k{number}"))));
        tenants.set_owners(
            names
                .iter()
                .map(|name| (Arc::clone(name), "acme".into()))
                .collect(),
        );
        let accounts = Accounts::default();
        let owned = names.iter().map(|name| accounts.of(&tenants.tenant(name)));
        (
            owned.collect(),
            accounts.of(&tenants.tenant(&"other".into())),
        )
    }

    fn claim_all(account: &Rc<Account>) -> Vec<Claim> {
        std::iter::from_fn(|| account.try_claim(Shared::Requests, 1, CAPACITY)).collect()
    }

    proptest! {
        #[test]
        fn an_owner_holds_at_most_half_however_many_tenants_it_has(turns in prop::collection::vec(0..20_usize, 1..40)) {
            let (owned, other) = accounts(20);
            let claims = Vec::from_iter(turns.iter().flat_map(|turn| claim_all(&owned[*turn])));
            prop_assert!((450..=CAPACITY / 2).contains(&claims.len()), "{}", claims.len());
            prop_assert!(claim_all(&other).len() >= CAPACITY / 4);
        }
    }

    #[test]
    fn a_flooded_tenant_leaves_room_for_the_others_of_its_owner() {
        let (owned, _other) = accounts(2);
        let _flood = claim_all(&owned[0]);
        assert!(claim_all(&owned[1]).len() >= 25);
    }

    #[test]
    fn a_claim_outlives_a_change_of_its_tenants_owner() {
        let tenants = Tenants::default();
        let accounts = Accounts::default();
        let tenant = tenants.tenant(&"k1".into());
        let claim = accounts.of(&tenant).claim(Shared::Requests, 3);
        tenants.set_owners([("k1".into(), "acme".into())].into());
        accounts.sweep();
        let account = accounts.of(&tenant);
        assert_eq!(&*account.owner().unwrap().key, "owner:acme");
        drop(claim);
        assert_eq!(account.all[Shared::Requests as usize].get(), 0);
        drop(account);
        accounts.sweep();
        assert!(accounts.retired.borrow().is_empty() && accounts.owners.borrow().is_empty());
    }
}
