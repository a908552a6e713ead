//! Runs blocking calls on threads.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{iter, panic, thread};

/// Calls `action` for each item on at most `threads` new threads, and returns the results in the items' order.
/// A call's panic continues in the caller.
pub fn map<T: Sync, R: Send>(
    items: &[T],
    threads: usize,
    action: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let work = || {
        let indexes = iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        Vec::from_iter(indexes.map_while(|index| Some((index, action(items.get(index)?)))))
    };
    let results: BTreeMap<usize, R> = thread::scope(|scope| {
        let count = items.len().min(threads.max(1));
        let started = Vec::from_iter((0..count).map(|_| scope.spawn(work)));
        let joined = started.into_iter().map(thread::ScopedJoinHandle::join);
        joined
            .flat_map(|results| results.unwrap_or_else(|cause| panic::resume_unwind(cause)))
            .collect()
    });
    results.into_values().collect()
}

/// Like [`map`], with a thread for each item.
pub fn all<T: Sync, R: Send>(items: &[T], action: impl Fn(&T) -> R + Sync) -> Vec<R> {
    map(items, items.len(), action)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn results_keep_their_order_and_exactly_the_given_threads_work() {
        let (items, together) = (Vec::from_iter(0..30), Barrier::new(3));
        let results = map(&items, 3, |item| {
            together.wait();
            (*item, thread::current().id())
        });
        let (order, threads): (Vec<_>, HashSet<_>) = results.into_iter().unzip();
        assert_eq!(order, items);
        assert_eq!(threads.len(), 3);
    }

    #[test]
    #[should_panic(expected = "the second item")]
    fn a_panic_reaches_the_caller() {
        all(&[1, 2], |item| assert!(*item != 2, "the second item"));
    }
}
