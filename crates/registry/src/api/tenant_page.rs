//! Pages of the collections that have one entry for each tenant.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Bound;

use super::queries::ListQuery;
use super::valid;
use crate::auth::Caller;
use crate::problem::Problem;

/// The entries that a query selects among those that the caller may see.
pub(super) struct TenantPage<T> {
    pub items: Vec<T>,
    /// The last tenant of this page, if another page follows.
    pub next: Option<String>,
}

impl<T> TenantPage<T> {
    pub(super) fn select<K: Borrow<str> + Ord, V>(
        entries: &BTreeMap<K, V>,
        caller: &Caller,
        query: &ListQuery,
        show: impl Fn(&str, &V) -> T,
    ) -> Result<Self, Problem> {
        let wanted = valid::limited_to(caller, query.tenant.as_deref())?;
        let page_size = valid::page(query.limit)?;
        let after = query.after.as_deref();
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut found = entries
            .range::<str, _>((start, Bound::Unbounded))
            .map(|(tenant, value)| (tenant.borrow(), value))
            .filter(|(tenant, _)| wanted.is_none_or(|wanted| *tenant == wanted));
        let page = Vec::from_iter(found.by_ref().take(page_size));
        let last_before_more = found.next().and(page.last());
        Ok(Self {
            next: last_before_more.map(|(tenant, _)| (*tenant).to_owned()),
            items: Vec::from_iter(page.into_iter().map(|(tenant, value)| show(tenant, value))),
        })
    }
}
