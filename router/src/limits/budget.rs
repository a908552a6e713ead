//! How the file descriptors of the process are divided.

use std::sync::atomic::AtomicUsize;

/// Descriptors of one worker that are not connections: listeners, epoll, wakers.
const PER_WORKER: usize = 8;

/// The file descriptors that connections may use.
#[derive(Debug)]
pub struct Budget {
    usable: usize,
    workers: usize,
    clients_per_worker: usize,
    /// Open connections to endpoints, over all workers and tenants.
    pub(crate) sockets: AtomicUsize,
}

impl Budget {
    /// Keeps an eighth of `descriptors` for files, health checks, the registry and the admin page.
    /// Clients get at most two thirds of the rest, because many of them are idle or multiplex.
    pub fn new(descriptors: usize, workers: usize) -> Self {
        let usable = (descriptors - descriptors / 8).saturating_sub(workers * PER_WORKER);
        Self {
            usable,
            workers,
            clients_per_worker: (usable / 3 * 2 / workers).max(1),
            sockets: AtomicUsize::new(0),
        }
    }

    /// Client connections that one worker may hold when `limits.connections` is `configured`.
    #[inline]
    pub fn clients(&self, configured: usize) -> usize {
        configured.min(self.clients_per_worker)
    }

    /// Connections to endpoints that all workers together may hold.
    #[inline]
    pub fn endpoints(&self, configured: usize) -> usize {
        let clients = self.workers * self.clients(configured);
        self.usable.saturating_sub(clients).max(1)
    }
}

/// Whether a tenant that holds `own` of the `used` units of a resource may take one more.
///
/// It may while it holds less than is free, so it gets at most half of what the others leave and a
/// small tenant finds room beside several large ones. These are the dynamic thresholds of shared
/// switch buffers (Choudhury and Hahne, IEEE/ACM Transactions on Networking 6(2), 1998).
#[inline]
pub fn is_within_share(own: usize, used: usize, capacity: usize) -> bool {
    own < capacity.saturating_sub(used)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_never_use_every_descriptor() {
        for (descriptors, workers) in [(256, 1), (1024, 8), (20_000, 2), (1 << 20, 64)] {
            let budget = Budget::new(descriptors, workers);
            for configured in [1, 40, 20_000, 1_000_000] {
                let clients = budget.clients(configured) * workers;
                let endpoints = budget.endpoints(configured);
                assert!(clients + endpoints <= descriptors - descriptors / 8);
                assert!(endpoints >= clients / 2);
            }
        }
        assert_eq!(Budget::new(1 << 20, 2).clients(20_000), 20_000);
    }

    #[test]
    fn each_greedy_tenant_leaves_half_of_what_it_found() {
        let mut used = 0;
        for expected in [500, 250, 125] {
            let own = (0..).find(|own| !is_within_share(*own, used + own, 1000));
            assert_eq!(own, Some(expected));
            used += expected;
        }
    }
}
