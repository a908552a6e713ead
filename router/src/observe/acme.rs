//! The state of automatic certificates, for the admin listener and its metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use arc_swap::ArcSwap;
use daemon::prometheus::Page;
use daemon::write_metrics;
use serde::Serialize;

/// What the ACME thread reports.
#[derive(Debug, Default)]
pub struct AcmeMetrics {
    status: ArcSwap<AcmeStatus>,
    issued: AtomicU64,
    failed: AtomicU64,
}

/// The state of automatic certificates. Errors may quote text from the CA or a tenant's server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct AcmeStatus {
    /// Why this router cannot order at all: a problem with the CA, the account or the store.
    pub error: Option<String>,
    /// Every name that needs an automatic certificate, sorted.
    pub names: Vec<NameStatus>,
}

/// The state of one name or wildcard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NameStatus {
    /// The name.
    pub name: String,
    /// Whose route has it; `None` for `acme.dns.names`.
    pub tenant: Option<String>,
    /// Its state.
    pub state: NameState,
    /// When the certificate that this router has for it expires, in Unix seconds.
    pub expires: Option<u64>,
    /// Whether its renewal is due, and less than a quarter of that certificate's lifetime is left.
    pub overdue: bool,
    /// Whether the fallback CA issued it.
    pub fallback: bool,
    /// Whether the store has a certificate that this router cannot use.
    #[serde(skip)]
    pub is_unusable: bool,
    /// When the next order is due, in Unix seconds; `None` if it is due or in progress.
    pub next_attempt: Option<u64>,
    /// Why the last order failed, or which limit holds back the next one.
    pub error: Option<String>,
}

/// See [`NameStatus`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NameState {
    /// It has a certificate that is not due for renewal.
    Valid,
    /// An order is due or in progress.
    Pending,
    /// The last order failed, or this router cannot use the certificate.
    Failed,
    /// One of `acme.limits` holds back the order.
    Limited,
}

impl AcmeStatus {
    /// Whether the store has certificates, and this router serves none because it cannot use them. A name that is only
    /// waiting for its first certificate does not count: the CA must reach the router to validate it.
    pub fn is_locked_out(&self) -> bool {
        self.names.iter().all(|it| it.expires.is_none())
            && self.names.iter().any(|it| it.is_unusable)
    }
}

impl AcmeMetrics {
    /// The latest state; empty without `acme:`.
    pub fn status(&self) -> Arc<AcmeStatus> {
        self.status.load_full()
    }

    pub(crate) fn set_status(&self, status: AcmeStatus) {
        self.status.store(Arc::new(status));
    }

    pub(crate) fn count_order(&self, issued: bool) {
        let counter = if issued { &self.issued } else { &self.failed };
        counter.fetch_add(1, Relaxed);
    }

    pub(super) fn render(&self, page: &mut Page) {
        let status = self.status();
        let names = || status.names.iter();
        let states = [
            (NameState::Valid, "valid"),
            (NameState::Pending, "pending"),
            (NameState::Failed, "failed"),
            (NameState::Limited, "limited"),
        ];
        write_metrics! { page,
            /// Names that need an automatic certificate, by state.
            router_acme_names{state: label} = names().filter(|it| it.state == state).count(), for (state, label) in states;
            /// ACME orders that this router completed, by outcome.
            router_acme_orders_total{outcome: outcome} = count.load(Relaxed),
                for (outcome, count) in [("issued", &self.issued), ("failed", &self.failed)];
            /// When the first automatic certificate in use expires, in Unix seconds; absent without any.
            router_acme_soonest_expiry_timestamp_seconds = *time, for time in names().filter_map(|it| it.expires).min().iter();
            /// Automatic certificates that are due and in the last quarter of their lifetime.
            router_acme_renewals_overdue = names().filter(|it| it.overdue).count();
            /// Automatic certificates in use that the fallback CA issued.
            router_acme_fallback_certificates = names().filter(|it| it.fallback).count();
            /// 1 while a problem with the CA, the account or the store prevents all orders.
            router_acme_error = status.error.is_some();
        }
    }
}
