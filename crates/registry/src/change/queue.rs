//! Announcements that wait for their tenant's turn. Whoever gets it makes those of the others as well.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use registry_client::types::Announced;
use tokio::sync::oneshot;

use super::announce::Announce;
use crate::problem::Problem;

/// What waits, by tenant, in the order of asking.
#[derive(Debug, Default)]
pub struct Queue {
    tenants: Mutex<HashMap<String, Vec<Queued>>>,
}

/// One announcement.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) request: Arc<Announce>,
    pub(super) answer: oneshot::Sender<Result<Announced, Problem>>,
}

/// The place of whoever asked for it; given up when dropped.
pub(super) struct Place<'a> {
    queue: &'a Queue,
    request: Arc<Announce>,
    answer: oneshot::Receiver<Result<Announced, Problem>>,
}

impl Queue {
    pub(super) fn join(&self, request: Announce) -> Place<'_> {
        let request = Arc::new(request);
        let (sender, answer) = oneshot::channel();
        let queued = Queued {
            request: Arc::clone(&request),
            answer: sender,
        };
        let mut tenants = self.tenants();
        tenants
            .entry(request.tenant.clone())
            .or_default()
            .push(queued);
        Place {
            queue: self,
            request,
            answer,
        }
    }

    /// Takes out what waits for a tenant's turn. Of one instance only what it asked for first: what
    /// comes after that takes its place, and not the other way round.
    pub(super) fn take(&self, tenant: &str) -> Vec<Queued> {
        let mut taken: Vec<Queued> = Vec::new();
        self.update(tenant, |waiting| {
            for queued in std::mem::take(waiting) {
                let instance = &queued.request.instance;
                match taken.iter().any(|it| it.request.instance == *instance) {
                    true => waiting.push(queued),
                    false => taken.push(queued),
                }
            }
        });
        taken
    }

    fn update(&self, tenant: &str, change: impl FnOnce(&mut Vec<Queued>)) {
        let mut tenants = self.tenants();
        if let Some(waiting) = tenants.get_mut(tenant) {
            change(waiting);
            if waiting.is_empty() {
                tenants.remove(tenant);
            }
        }
    }

    fn tenants(&self) -> MutexGuard<'_, HashMap<String, Vec<Queued>>> {
        // Nothing in here panics between two changes that belong together.
        self.tenants.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Place<'_> {
    /// Waits until somebody has made the announcement.
    pub(super) async fn answer(&mut self) -> Result<Announced, Problem> {
        let lost =
            || Problem::busy("the request that this change was batched with was interrupted");
        (&mut self.answer).await.unwrap_or_else(|_| Err(lost()))
    }

    /// Gives it up, unless somebody is about to make the announcement: false then.
    pub(super) fn leave(&self) -> bool {
        let mut waited = false;
        self.queue.update(&self.request.tenant, |waiting| {
            let before = waiting.len();
            waiting.retain(|it| !Arc::ptr_eq(&it.request, &self.request));
            waited = waiting.len() < before;
        });
        waited
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.leave();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::Quota;

    fn announce(tenant: &str, instance: &str, ttl: u32) -> Announce {
        Announce {
            tenant: tenant.into(),
            instance: instance.into(),
            ttl,
            digest: String::new(),
            routes: Vec::new(),
            credential: "token:1".into(),
            quota: Quota {
                routes: 1,
                instances: 1,
                bytes: 1,
            },
        }
    }

    #[tokio::test]
    async fn whoever_has_the_turn_takes_all_of_its_tenant_and_one_of_each_instance() {
        let queue = Queue::default();
        let mut first = queue.join(announce("a", "w1", 5));
        let gone = queue.join(announce("a", "w2", 5));
        let other = queue.join(announce("b", "w1", 5));
        let again = queue.join(announce("a", "w1", 6));
        let _third = queue.join(announce("a", "w3", 5));
        assert!(gone.leave() && !gone.leave());
        let taken = queue.take("a");
        let found: Vec<_> = taken
            .iter()
            .map(|it| (&*it.request.instance, it.request.ttl))
            .collect();
        assert_eq!(found, [("w1", 5), ("w3", 5)]);
        assert!(!first.leave(), "it is about to be made");
        drop(taken);
        assert_eq!(first.answer().await.unwrap_err().reason, "busy");
        drop((again, other));
        assert!(queue.tenants().is_empty(), "tenants are forgotten");
    }
}
