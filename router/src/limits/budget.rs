//! How the file descriptors and the memory of the process are divided.

use std::sync::atomic::AtomicUsize;

/// Descriptors of one worker that are not connections: listeners, epoll, wakers.
const PER_WORKER: usize = 8;

/// The file descriptors that connections may use.
#[derive(Debug)]
pub struct Budget {
    usable: usize,
    workers: usize,
    clients_per_worker: usize,
    /// The default of `limits.buffer_memory`.
    memory: u64,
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
            // Linux lets TCP use about a tenth (`net.ipv4.tcp_mem`), and some of the buffers are in user space.
            memory: nix::sys::sysinfo::sysinfo().map_or(u64::MAX, |it| it.ram_total() / 8),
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

    /// Bytes that one worker may buffer when `limits.buffer_memory` is `configured`.
    pub fn memory(&self, configured: Option<u64>) -> usize {
        usize::try_from(configured.unwrap_or(self.memory)).unwrap_or(usize::MAX) / self.workers
    }

    /// Connections to endpoints that all workers together may hold.
    #[inline]
    pub fn endpoints(&self, configured: usize) -> usize {
        let clients = self.workers * self.clients(configured);
        self.usable.saturating_sub(clients).max(1)
    }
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
}
