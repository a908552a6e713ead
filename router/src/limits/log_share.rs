//! Each tenant's share of the diagnostic log, for events that it can cause at will.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use super::traffic::EPOCH;

/// Lines about one tenant in a minute.
const MAX_LINES: u64 = 100;

static LINES: Mutex<Lines> = Mutex::new(Lines::new(0));

/// Counts a line about `tenant`, and returns whether to log it.
pub(crate) fn may_log(tenant: &str) -> bool {
    let count = LINES
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .count(tenant, EPOCH.elapsed().as_secs() / 60);
    if count == MAX_LINES + 1 {
        tracing::warn!(
            tenant,
            "too many log lines about a tenant: omitting them for up to a minute; see the status page"
        );
    }
    count <= MAX_LINES
}

struct Lines {
    minute: u64,
    by_tenant: BTreeMap<Box<str>, u64>,
}

impl Lines {
    const fn new(minute: u64) -> Self {
        Self {
            minute,
            by_tenant: BTreeMap::new(),
        }
    }

    fn count(&mut self, tenant: &str, minute: u64) -> u64 {
        if minute > self.minute {
            *self = Self::new(minute);
        }
        let count = self.by_tenant.entry(tenant.into()).or_default();
        *count += 1;
        *count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_counted_by_tenant_and_minute() {
        let mut lines = Lines::new(0);
        let events = [("a", 0), ("a", 0), ("b", 0), ("a", 0), ("a", 1)];
        assert_eq!(
            events.map(|(tenant, minute)| lines.count(tenant, minute)),
            [1, 2, 1, 3, 1]
        );
    }
}
