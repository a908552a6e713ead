//! How full the kernel's connection tracking table is. A full table drops every new tracked connection.

use std::fs;

use config::guard::CONNTRACK_WARNING_PERCENT;
use serde::{Deserialize, Serialize};

/// From here on, SSH bypasses the table.
const FULL_PERCENT: u64 = 95;

/// The use of the table in this network namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConntrackUsage {
    /// `nf_conntrack_count`.
    pub entries: u64,
    /// `nf_conntrack_max`; 0 without connection tracking.
    pub limit: u64,
}

impl ConntrackUsage {
    /// Asks the kernel.
    #[must_use]
    pub fn read() -> Self {
        let read = |name: &str| {
            let text = fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}"));
            text.unwrap_or_default().trim().parse().unwrap_or(0)
        };
        Self {
            entries: read("count"),
            limit: read("max"),
        }
    }

    /// Whether the table counts as full. Once it does, it stays so until it is no longer a [problem](Self::problem).
    #[must_use]
    pub fn is_full(self, was_full: bool) -> bool {
        self.percent()
            >= if was_full {
                CONNTRACK_WARNING_PERCENT
            } else {
                FULL_PERCENT
            }
    }

    /// What `status` says about a filling table.
    #[must_use]
    pub fn problem(self) -> Option<String> {
        let percent = self.percent();
        (percent >= CONNTRACK_WARNING_PERCENT).then(|| {
            format!(
                "the connection tracking table is {percent}% full, and drops new connections at 100%: find their source with \
                 `conntrack -L`, or raise net.netfilter.nf_conntrack_max"
            )
        })
    }

    fn percent(self) -> u64 {
        (self.entries * 100).checked_div(self.limit).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_a_problem_before_it_is_full_and_does_not_flap() {
        for (entries, limit, expected) in [
            (0, 0, [false; 3]),
            (799, 1000, [false; 3]),
            (800, 1000, [true, true, false]),
            (950, 1000, [true; 3]),
        ] {
            let it = ConntrackUsage { entries, limit };
            assert_eq!(
                [it.problem().is_some(), it.is_full(true), it.is_full(false)],
                expected
            );
        }
    }
}
