//! The metrics of the name server.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use daemon::prometheus::Page;
use daemon::write_metrics;

/// What became of a DNS message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueryOutcome {
    Answered,
    /// The resolver has to repeat it over TCP.
    Truncated,
    /// It is for another zone, a zone transfer, or a challenge that this router cannot know.
    Refused,
    Invalid,
}

/// What the name server's thread reports.
#[derive(Debug, Default)]
pub struct NameServerMetrics {
    queries: [AtomicU64; 4],
    serving: AtomicUsize,
    removed: AtomicUsize,
}

impl NameServerMetrics {
    pub(crate) fn count(&self, outcome: QueryOutcome) {
        self.queries[outcome as usize].fetch_add(1, Relaxed);
    }

    pub(crate) fn set_routers(&self, serving: usize, removed: usize) {
        self.serving.store(serving, Relaxed);
        self.removed.store(removed, Relaxed);
    }

    pub(super) fn render(&self, page: &mut Page) {
        let outcomes = [
            (QueryOutcome::Answered, "answered"),
            (QueryOutcome::Truncated, "truncated"),
            (QueryOutcome::Refused, "refused"),
            (QueryOutcome::Invalid, "invalid"),
        ];
        write_metrics! { page,
            /// Messages that the name server has received, by outcome. They include the other routers' health checks.
            router_dns_queries_total{outcome: label} = self.queries[outcome as usize].load(Relaxed), for (outcome, label) in outcomes;
            /// Entries of `dns.routers`, by whether this router sends clients to them.
            router_dns_routers{state: label} = count.load(Relaxed), for (label, count) in [("serving", &self.serving), ("removed", &self.removed)];
        }
    }
}
