//! Which orders start now. Pure.
//!
//! Renewals and new names never compete: each has its own slots and its own budgets. Within either,
//! a tenant has one order in progress at a time, across all routers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use config::router::AcmeLimits;
use registry::acme::{ALL_TENANTS, Budget, Rate, Records};

use super::timing::retry_since;
use super::wanted::Wanted;

/// Jobs of each kind that one router runs at once.
const SLOTS: usize = 8;
/// The periods of Let's Encrypt's limits on orders and on certificates.
const ORDER_PERIOD: Duration = Duration::from_secs(3 * 3600);
const CERTIFICATE_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);

/// `acme.limits`, and when this process started.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    orders: Rate,
    certificates: Rate,
    new_orders: Rate,
    started: u64,
}

/// Something to do for a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    /// Order its first certificate.
    First,
    /// Order the next one.
    Renewal,
    /// Ask the CA when to renew.
    RenewalInfo,
}

/// What is next for a name. Times are Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Order now.
    Order(Job),
    /// Its order, or another one of the tenant, is in progress.
    Busy,
    /// The certificate is not due before this time.
    Valid(u64),
    /// The last order failed; retry at this time.
    Backoff(u64),
    /// This field of `acme.limits` allows no order before this time.
    Limited(&'static str, u64),
    /// This version must not replace its record.
    Frozen,
}

/// The jobs to start.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) jobs: Vec<(Job, Wanted)>,
    /// When time alone changes the plan.
    pub(super) until: u64,
}

impl Rules {
    pub(super) fn new(limits: AcmeLimits, started: u64) -> Self {
        let rate = |count, period| Rate { count, period };
        Self {
            orders: rate(limits.orders_per_tenant, ORDER_PERIOD),
            certificates: rate(limits.certificates_per_tenant, CERTIFICATE_PERIOD),
            new_orders: rate(limits.new_orders, ORDER_PERIOD),
            started,
        }
    }

    pub(super) fn step(&self, wanted: &Wanted, records: &Records, now: u64) -> Step {
        let record = records.names.get(&wanted.name);
        let certificate = record.and_then(|it| it.certificate.as_ref());
        if let Some(certificate) = certificate.filter(|it| now < it.renew_at) {
            return Step::Valid(certificate.renew_at);
        }
        if records.is_frozen(&wanted.name) {
            return Step::Frozen;
        }
        if records.orders.contains_key(&wanted.name) {
            return Step::Busy;
        }
        let failure = record.and_then(|it| it.failure.as_ref());
        let retry_at = failure.map_or(0, |it| retry_since(it, self.started));
        if now < retry_at {
            return Step::Backoff(retry_at);
        }
        let renewal = certificate.is_some();
        let (until, limit) = self.limit(wanted, renewal, records);
        if now < until {
            return Step::Limited(limit, until);
        }
        let mut orders = records.orders.values();
        match renewal {
            _ if orders.any(|it| *it.tenant == *wanted.tenant && it.renewal == renewal) => {
                Step::Busy
            }
            true => Step::Order(Job::Renewal),
            false => Step::Order(Job::First),
        }
    }

    /// The limit that holds an order back longest, and until when.
    fn limit(&self, wanted: &Wanted, renewal: bool, records: &Records) -> (u64, &'static str) {
        let own = records.budget(&wanted.tenant);
        if wanted.is_operators() {
            return (0, "");
        }
        if renewal {
            return (own.renewals.available_at(self.orders), "orders_per_tenant");
        }
        let all = records.budget(ALL_TENANTS).new_orders;
        let certificates = own.certificates.available_at(self.certificates);
        (
            own.new_orders.available_at(self.orders),
            "orders_per_tenant",
        )
            .max((certificates, "certificates_per_tenant"))
            .max((all.available_at(self.new_orders), "new_orders"))
    }

    /// The budgets after an order has started.
    pub(super) fn charge_order<'a>(
        &self,
        wanted: &'a Wanted,
        job: Job,
        records: &Records,
        now: u64,
    ) -> Vec<(&'a str, Budget)> {
        let mut own = records.budget(&wanted.tenant);
        if job == Job::Renewal {
            own.renewals.take(self.orders, now);
            return vec![(&wanted.tenant, own)];
        }
        let mut all = records.budget(ALL_TENANTS);
        own.new_orders.take(self.orders, now);
        all.new_orders.take(self.new_orders, now);
        vec![(&wanted.tenant, own), (ALL_TENANTS, all)]
    }

    /// A tenant's budget after a new name got its certificate.
    pub(super) fn charge_certificate(&self, mut budget: Budget, now: u64) -> Budget {
        budget.certificates.take(self.certificates, now);
        budget
    }

    /// Fills the free slots; `running` has this router's jobs. Names that have failed less go
    /// first; then certificates that expire sooner, and tenants that have ordered less.
    pub(super) fn plan(
        &self,
        wanted: &[Wanted],
        records: &Records,
        running: &BTreeMap<Wanted, Job>,
        now: u64,
    ) -> Plan {
        let (mut due, mut until) = (Vec::new(), u64::MAX);
        for wanted in wanted.iter().filter(|it| !running.contains_key(it)) {
            let record = records.names.get(&wanted.name);
            let certificate = record.and_then(|it| it.certificate.as_ref());
            let failure = record.and_then(|it| it.failure.as_ref());
            let used = records.budget(&wanted.tenant).new_orders;
            let rank = (
                failure.map_or(0, |it| it.count),
                certificate.map(|it| it.not_after),
                used,
            );
            match self.step(wanted, records, now) {
                Step::Order(job) => due.push((rank, job, wanted)),
                Step::Valid(renew_at) => match certificate.map_or(renew_at, |it| it.check_at) {
                    _ if records.is_frozen(&wanted.name) => until = until.min(renew_at),
                    check_at if check_at <= now => due.push((rank, Job::RenewalInfo, wanted)),
                    check_at => until = until.min(check_at).min(renew_at),
                },
                Step::Backoff(at) | Step::Limited(_, at) => until = until.min(at),
                Step::Busy | Step::Frozen => {}
            }
        }
        due.sort_unstable();
        let taken = running.iter().map(|(wanted, job)| (*job, &*wanted.tenant));
        let mut taken: BTreeSet<(Job, &str)> = taken.collect();
        let mut jobs = Vec::new();
        for (_, job, wanted) in due {
            let is_free = taken.iter().filter(|it| it.0 == job).count() < SLOTS;
            if is_free && taken.insert((job, &wanted.tenant)) {
                jobs.push((job, wanted.clone()));
            }
        }
        Plan { jobs, until }
    }
}
