//! Which orders start now. Pure.
//!
//! Renewals and new names never compete: each has its own slots and its own budgets. Within either,
//! a tenant, or all tenants of one owner, have one order in progress at a time, across all routers. No wait outlasts a certificate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use config::router::AcmeLimits;
use registry::acme::{ALL_TENANTS, Bucket, Budget, Ca, Charge, Delays, Name, Rate, Records};

use super::timing::{Validity, before_expiry, retry_since};
use super::wanted::{CLEANUP, Wanted};

/// Jobs of each kind that one router runs at once.
const SLOTS: usize = 8;
/// The periods of Let's Encrypt's limits on orders and on certificates.
const ORDER_PERIOD: Duration = Duration::from_secs(3 * 3600);
const CERTIFICATE_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);

/// What one router decides by, besides the records.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    orders: Rate,
    owner_orders: Rate,
    certificates: Rate,
    new_orders: Rate,
    /// When this process started.
    started: u64,
    /// `acme.fallback.after`, in seconds.
    pub(super) fallback_after: Option<u64>,
    /// Problems that concern all names. The cause may be on this host, so they are not stored.
    pub(super) outages: Delays,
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
    /// Remove its DNS-01 records.
    Cleanup,
}

/// What is next for a name. Times are Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Order now, or resume the order.
    Order(Job, Ca),
    /// Its order, or another one of the tenant, is in progress.
    Busy,
    /// The certificate is not due before this time.
    Valid(u64),
    /// The last order failed; retry at this time.
    Backoff(u64),
    /// No CA can be asked before this time.
    Delayed(u64),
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
            owner_orders: rate(limits.orders_of_owner(), ORDER_PERIOD),
            certificates: rate(limits.certificates_per_tenant, CERTIFICATE_PERIOD),
            new_orders: rate(limits.new_orders, ORDER_PERIOD),
            started,
            fallback_after: None,
            outages: Delays::new(),
        }
    }

    pub(super) fn step(&self, wanted: &Wanted, records: &Records, now: u64) -> Step {
        match records.names.get(&wanted.name) {
            Some(record) => self.step_of(wanted, record, records, now),
            None => self.step_of(wanted, &Name::default(), records, now),
        }
    }

    fn step_of(&self, wanted: &Wanted, record: &Name, records: &Records, now: u64) -> Step {
        if let Some(certificate) = record.certificate.as_ref().filter(|it| now < it.renew_at) {
            return Step::Valid(certificate.renew_at);
        }
        if records.is_frozen(&wanted.name) {
            return Step::Frozen;
        }
        if records.orders.contains_key(&wanted.name) {
            return Step::Busy;
        }
        let validity = wanted.validity(record);
        // A rate limit has a delay for its own CA, unless an older version stored it.
        if let Some(failure) = &record.failure
            && (!failure.rate_limited || record.delays.is_empty())
        {
            let retry_at = before_expiry(failure.at, retry_since(failure, self.started), validity);
            if now < retry_at {
                return Step::Backoff(retry_at);
            }
        }
        let (ready_at, ca) = self.choose_ca(record, validity, records, now);
        if now < ready_at {
            return Step::Delayed(ready_at);
        }
        let renewal = validity.is_some();
        if charge(wanted, record, ca, now).is_some() {
            let (until, limit) = self.limit(wanted, renewal, records);
            if now < until {
                let urgent_at = validity.map(Validity::urgent_at).filter(|it| now < *it);
                return Step::Limited(limit, until.min(urgent_at.unwrap_or(until)));
            }
        }
        let mut orders = records.orders.values();
        match renewal {
            _ if orders.any(|it| it.tenant == wanted.queue() && it.renewal == renewal) => {
                Step::Busy
            }
            true => Step::Order(Job::Renewal, ca),
            false => Step::Order(Job::First, ca),
        }
    }

    /// When a CA can next be asked for a name, and which.
    fn choose_ca(
        &self,
        record: &Name,
        validity: Option<Validity>,
        records: &Records,
        now: u64,
    ) -> (u64, Ca) {
        // When the CA is ready, and since when it has been failing.
        let state = |ca| {
            let pause = records.pauses.get(&ca).filter(|it| now < it.until);
            let outage = self.outages.get(&ca).filter(|it| now < it.until);
            let (mut ready_at, mut since) = (now, u64::MAX);
            for delay in [pause, outage, record.delays.get(&ca)].iter().flatten() {
                ready_at = ready_at.max(before_expiry(delay.at, delay.until, validity));
                since = since.min(delay.since);
            }
            (ready_at, since)
        };
        let (primary, since) = state(Ca::Primary);
        let Some(after) = self.fallback_after else {
            return (primary, Ca::Primary);
        };
        let (fallback, _) = state(Ca::Fallback);
        // The primary CA may be unable to validate. Two turns each try both default challenge types.
        let has_turn = is_urgent(validity, now) && failures(record) % 4 >= 2;
        if (has_turn || record.pending.contains_key(&Ca::Fallback)) && fallback <= primary {
            return (fallback, Ca::Fallback);
        }
        let urgent_at = validity.map_or(u64::MAX, Validity::urgent_at);
        let allowed_at = since.saturating_add(after).min(urgent_at);
        (primary, Ca::Primary).min((fallback.max(allowed_at), Ca::Fallback))
    }

    /// The limit that holds an order back longest, and until when.
    fn limit(&self, wanted: &Wanted, renewal: bool, records: &Records) -> (u64, &'static str) {
        let own = records.budget(&wanted.tenant);
        if wanted.is_operators() {
            return (0, "");
        }
        let of_owner = wanted
            .owner
            .as_ref()
            .map(|owner| records.budget(owner))
            .unwrap_or_default();
        let owner_limit =
            |bucket: Bucket| (bucket.available_at(self.owner_orders), "orders_per_owner");
        if renewal {
            return (own.renewals.available_at(self.orders), "orders_per_tenant")
                .max(owner_limit(of_owner.renewals));
        }
        let all = records.budget(ALL_TENANTS).new_orders;
        let certificates = own.certificates.available_at(self.certificates);
        (
            own.new_orders.available_at(self.orders),
            "orders_per_tenant",
        )
            .max(owner_limit(of_owner.new_orders))
            .max((certificates, "certificates_per_tenant"))
            .max((all.available_at(self.new_orders), "new_orders"))
    }

    /// The budgets after `change`, which takes or refunds a token.
    pub(super) fn budgets<'a>(
        &self,
        wanted: &'a Wanted,
        charge: Option<Charge>,
        records: &Records,
        change: impl Fn(&mut Bucket, Rate),
    ) -> Vec<(&'a str, Budget)> {
        let Some(charge) = charge else {
            return Vec::new();
        };
        let mut payers = vec![(&*wanted.tenant, self.orders)];
        payers.extend(
            wanted
                .owner
                .as_deref()
                .map(|owner| (owner, self.owner_orders)),
        );
        payers.extend((charge == Charge::NewOrder).then_some((ALL_TENANTS, self.new_orders)));
        let changed = |(payer, rate)| {
            let mut budget = records.budget(payer);
            match charge {
                Charge::NewOrder => change(&mut budget.new_orders, rate),
                Charge::Renewal => change(&mut budget.renewals, rate),
            }
            (payer, budget)
        };
        payers.into_iter().map(changed).collect()
    }

    /// A tenant's budget after a new name got its certificate.
    pub(super) fn charge_certificate(&self, mut budget: Budget, now: u64) -> Budget {
        budget.certificates.take(self.certificates, now);
        budget
    }

    /// The job that is due for a name, or else when time alone may change that.
    pub(super) fn next(
        &self,
        wanted: &Wanted,
        record: &Name,
        records: &Records,
        now: u64,
    ) -> Result<Job, u64> {
        let cleanup_at = cleanup_at(wanted, record, records);
        if cleanup_at <= now {
            return Ok(Job::Cleanup);
        }
        if &*wanted.tenant == CLEANUP {
            return Err(cleanup_at);
        }
        let until = match (
            self.step_of(wanted, record, records, now),
            &record.certificate,
        ) {
            (Step::Order(job, _), _) => return Ok(job),
            (Step::Valid(renew_at), Some(certificate)) if !records.is_frozen(&wanted.name) => {
                let end = |delays: &Delays| delays.get(&certificate.ca).map_or(0, |it| it.until);
                let paused_until = end(&self.outages).max(end(&records.pauses));
                match certificate.check_at.max(paused_until) {
                    check_at if check_at <= now => return Ok(Job::RenewalInfo),
                    check_at => check_at.min(renew_at),
                }
            }
            (Step::Valid(at) | Step::Backoff(at) | Step::Delayed(at) | Step::Limited(_, at), _) => {
                at
            }
            (Step::Busy | Step::Frozen, _) => u64::MAX,
        };
        Err(until.min(cleanup_at))
    }

    /// Fills the free slots; `running` has this router's jobs. Urgent renewals go first; then names
    /// that have failed less, certificates that expire sooner, and tenants that have ordered less.
    pub(super) fn plan(
        &self,
        wanted: &[Wanted],
        records: &Records,
        running: &BTreeMap<Wanted, Job>,
        now: u64,
    ) -> Plan {
        let (mut due, mut until) = (Vec::new(), u64::MAX);
        let busy: BTreeSet<&str> = running.keys().map(|it| &*it.name).collect();
        let empty = Name::default();
        for wanted in wanted.iter().filter(|it| !busy.contains(&*it.name)) {
            let record = records.names.get(&wanted.name).map_or(&empty, |it| it);
            match self.next(wanted, record, records, now) {
                Err(at) => until = until.min(at),
                Ok(job) => {
                    let validity = wanted.validity(record);
                    let delays = record.delays.values().map(|it| it.count);
                    let rank = (
                        !(record.requested || is_urgent(validity, now)),
                        delays.fold(failures(record), u32::saturating_add),
                        validity.map(|it| it.not_after),
                        records.budget(wanted.queue()).new_orders,
                    );
                    due.push((rank, job, wanted));
                }
            }
        }
        due.sort_unstable();
        let taken = running.iter().map(|(wanted, job)| (*job, wanted.queue()));
        let mut taken: BTreeSet<(Job, &str)> = taken.collect();
        let (mut jobs, mut used) = (Vec::new(), [0; Job::Cleanup as usize + 1]);
        running.values().for_each(|job| used[*job as usize] += 1);
        for (_, job, wanted) in due {
            if used[job as usize] < SLOTS && taken.insert((job, wanted.queue())) {
                used[job as usize] += 1;
                jobs.push((job, wanted.clone()));
            }
        }
        Plan { jobs, until }
    }
}

/// The budget that pays for the next attempt. `None`: no budget applies to it.
pub(super) fn charge(wanted: &Wanted, record: &Name, ca: Ca, now: u64) -> Option<Charge> {
    let validity = wanted.validity(record);
    if record.requested || record.pending.contains_key(&ca) || is_urgent(validity, now) {
        return None;
    }
    let Some(validity) = validity else {
        return Some(Charge::NewOrder);
    };
    let is_advised = record
        .certificate
        .as_ref()
        .is_some_and(|it| it.window.is_some());
    // Only until it fails, or a tenant's abandoned names would order without any limit.
    let is_free = (is_advised || validity.not_after <= now) && failures(record) == 0;
    (!is_free).then_some(Charge::Renewal)
}

/// When a DNS-01 record of the name is next removed; `u64::MAX` while an order may need it.
pub(super) fn cleanup_at(wanted: &Wanted, record: &Name, records: &Records) -> u64 {
    if record.txt_records.is_empty()
        || (!record.pending.is_empty() && &*wanted.tenant != CLEANUP)
        || records.orders.contains_key(&wanted.name)
        || records.is_frozen(&wanted.name)
    {
        return u64::MAX;
    }
    let times = record.txt_records.values().map(|it| it.retry_at);
    times.fold(u64::MAX, u64::min)
}

/// Orders in a row that failed because of the name.
pub(super) fn failures(record: &Name) -> u32 {
    record.failure.as_ref().map_or(0, |it| it.count)
}

fn is_urgent(validity: Option<Validity>, now: u64) -> bool {
    validity.is_some_and(|it| it.urgent_at() <= now && now < it.not_after)
}
