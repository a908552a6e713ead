//! A lane's tasks in the order of their times.

use std::collections::{BTreeSet, HashMap};

use crate::model::clock::Millis;

/// A task's time and its record's key.
pub(super) type Entry = (Millis, String);

/// Passing over a tenant costs one step, however many tasks it has.
#[derive(Default)]
pub(super) struct Queue {
    tenants: HashMap<String, BTreeSet<Entry>>,
    /// Each tenant's earliest task, with the tenant.
    heads: BTreeSet<(Entry, String)>,
}

impl Queue {
    pub(super) fn insert(&mut self, tenant: &str, entry: Entry) {
        self.change(tenant, |entries| entries.insert(entry));
    }

    pub(super) fn remove(&mut self, tenant: &str, entry: &Entry) {
        self.change(tenant, |entries| entries.remove(entry));
    }

    /// The earliest task of a tenant that `may_start`, with that tenant.
    pub(super) fn first(&self, may_start: impl Fn(&str) -> bool) -> Option<&(Entry, String)> {
        self.heads.iter().find(|(_, tenant)| may_start(tenant))
    }

    pub(super) fn count_due(&self, now: Millis) -> usize {
        let due = |entries: &BTreeSet<Entry>| entries.iter().take_while(|it| it.0 <= now).count();
        self.tenants.values().map(due).sum()
    }

    fn change(&mut self, tenant: &str, change: impl FnOnce(&mut BTreeSet<Entry>) -> bool) {
        let head = |entries: &BTreeSet<Entry>| Some((entries.first()?.clone(), tenant.to_owned()));
        let mut entries = self.tenants.remove(tenant).unwrap_or_default();
        if let Some(head) = head(&entries) {
            self.heads.remove(&head);
        }
        change(&mut entries);
        if let Some(head) = head(&entries) {
            self.heads.insert(head);
            self.tenants.insert(tenant.to_owned(), entries);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_busy_tenant_is_passed_over_in_one_step() {
        let mut queue = Queue::default();
        (0..1000)
            .rev()
            .for_each(|at| queue.insert("busy", (at, format!("k{at}"))));
        queue.insert("other", (2000, "k".to_owned()));
        let steps = Cell::new(0);
        let first = queue.first(|tenant| {
            steps.set(steps.get() + 1);
            tenant != "busy"
        });
        assert_eq!((first.unwrap().0.0, steps.get()), (2000, 2));
        queue.remove("busy", &(0, "k0".to_owned()));
        assert_eq!(queue.first(|_| true).unwrap().0.0, 1);
        assert_eq!(queue.count_due(1999), 999);
    }
}
