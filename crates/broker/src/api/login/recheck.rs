//! The timing of a recheck, in which one request asks the provider about a person while the others wait.

use std::time::Duration;

use crate::model::clock::Millis;

/// How often a waiting request reads the store.
pub(super) const POLL: Duration = Duration::from_millis(100);
/// Outlasts the requests of one recheck.
const TIMEOUT: Millis = 40_000;

/// Whether a recheck that began at `since` may still be running. After the timeout, its broker is taken to have died.
pub(super) fn is_running(since: Option<Millis>, now: Millis) -> bool {
    since.is_some_and(|it| it.abs_diff(now) < TIMEOUT)
}
