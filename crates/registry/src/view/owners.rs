//! Which tenants belong to which owner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The tenants that have an owner, indexed in both directions.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Owners {
    by_tenant: BTreeMap<Arc<str>, Arc<str>>,
    by_owner: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
}

impl Owners {
    /// The owner of each tenant that has one.
    pub fn by_tenant(&self) -> &BTreeMap<Arc<str>, Arc<str>> {
        &self.by_tenant
    }

    /// A tenant's owner.
    pub fn of(&self, tenant: &str) -> Option<&str> {
        self.by_tenant.get(tenant).map(|owner| &**owner)
    }

    /// An owner's tenants.
    pub fn tenants(&self, owner: &str) -> impl Iterator<Item = &str> {
        self.by_owner
            .get(owner)
            .into_iter()
            .flatten()
            .map(|tenant| &**tenant)
    }

    pub(super) fn set(&mut self, tenant: &str, owner: &str) {
        self.remove(tenant);
        let tenant = Arc::<str>::from(tenant);
        let owner = Arc::<str>::from(owner);
        let siblings = self.by_owner.entry(Arc::clone(&owner)).or_default();
        siblings.insert(Arc::clone(&tenant));
        self.by_tenant.insert(tenant, owner);
    }

    /// Returns whether the tenant had an owner.
    pub(super) fn remove(&mut self, tenant: &str) -> bool {
        let Some(owner) = self.by_tenant.remove(tenant) else {
            return false;
        };
        if let Some(siblings) = self.by_owner.get_mut(&owner) {
            siblings.remove(tenant);
            if siblings.is_empty() {
                self.by_owner.remove(&owner);
            }
        }
        true
    }
}
