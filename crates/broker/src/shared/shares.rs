//! Limits on concurrent work, of which each tenant or cluster has its own share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Semaphore;

/// The lists of restore points that are read at once. Each takes a thread, and memory.
const READERS: usize = 8;
const READERS_PER_TENANT: usize = 1;

/// A semaphore for each key, which exists only while it is used.
pub(crate) struct Shares {
    permits: usize,
    by_key: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

/// Runs tenants' slow reads on blocking threads. A tenant queues for its own share before it queues for a thread, so it delays
/// another tenant by one read at most, and only while all threads are taken.
pub(crate) struct Readers {
    tenants: Shares,
    threads: Arc<Semaphore>,
}

impl Shares {
    pub(crate) fn new(permits: usize) -> Self {
        Self {
            permits,
            by_key: Mutex::default(),
        }
    }

    pub(crate) fn of(&self, key: &str) -> Arc<Semaphore> {
        let mut all = self.by_key.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, share| Arc::strong_count(share) > 1);
        let share = all.entry(key.to_owned());
        Arc::clone(share.or_insert_with(|| Arc::new(Semaphore::new(self.permits))))
    }
}

impl Default for Readers {
    fn default() -> Self {
        Self {
            tenants: Shares::new(READERS_PER_TENANT),
            threads: Arc::new(Semaphore::new(READERS)),
        }
    }
}

impl Readers {
    /// `None` if `read` panics. A request that is dropped while it waits starts no thread. One that is dropped later keeps its
    /// tenant's share until the thread ends.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        tenant: &str,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let share = self.tenants.of(tenant).acquire_owned().await.ok()?;
        let thread = Arc::clone(&self.threads).acquire_owned().await.ok()?;
        let run = move || {
            let _permits = (share, thread);
            read()
        };
        tokio::task::spawn_blocking(run).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn abandoned_reads_keep_one_thread_and_delay_no_other_tenant() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let (readers, gate) = (Readers::default(), Arc::new(OnceLock::new()));
        let reads = Arc::new(AtomicUsize::new(0));
        for _ in 0..2 * READERS {
            let (gate, reads) = (Arc::clone(&gate), Arc::clone(&reads));
            let request = readers.run("slow", move || {
                gate.wait();
                reads.fetch_add(1, Ordering::SeqCst)
            });
            // As a request that times out, it is polled and then dropped.
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = request => unreachable!("the gate is closed"),
                    () = std::future::ready(()) => {}
                }
            });
        }
        assert_eq!(readers.threads.available_permits(), READERS - 1);
        assert_eq!(runtime.block_on(readers.run("other", || 7)), Some(7));
        gate.set(()).unwrap();
        let count = move || reads.load(Ordering::SeqCst);
        assert_eq!(runtime.block_on(readers.run("slow", count)), Some(1));
    }
}
