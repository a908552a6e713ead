//! Limits the bytes that a task may transfer before it yields the worker's thread.
//!
//! Tokio lets a task do 128 operations before it yields, whatever their size: 4 MiB of a download,
//! and milliseconds of delay for every other client of the worker. So bytes count as operations too.

use std::task::{Context, Poll};

use tokio::task::coop;

/// With Tokio's budget of 128 operations, a task yields after it has read or written 256 KiB in total.
const BYTES_PER_OPERATION: usize = 2048;

/// Counts `bytes` against the task's turn. Once that is used up, its sockets are pending until the
/// worker has polled for events and run the other tasks.
pub(crate) fn charge(bytes: usize, cx: &mut Context<'_>) {
    for _ in 0..bytes / BYTES_PER_OPERATION {
        let Poll::Ready(operation) = coop::poll_proceed(cx) else {
            return;
        };
        operation.made_progress();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test(flavor = "current_thread")]
    async fn a_turn_ends_after_256_kib() {
        let goes_on_after = |bytes| {
            tokio::spawn(poll_fn(move |cx| {
                charge(bytes, cx);
                Poll::Ready(coop::has_budget_remaining())
            }))
        };
        assert!(goes_on_after(200 * 1024).await.unwrap());
        assert!(!goes_on_after(256 * 1024).await.unwrap());
    }
}
