//! What the start and the end of an attempt change in the records and in a router. Pure.

use registry::acme::{
    Bucket, Ca, Certificate, Change, Charge, Delay, Delays, Failure, Name, Order, PendingOrder,
    Records, Sealed,
};

use super::fault::{Fault, Setback};
use super::schedule::{Job, Rules, Step, charge, failures};
use super::timing::{self, DAY, HOUR, LONGEST_PAUSE, LONGEST_RETRY_AFTER, SHORTEST_PAUSE};
use super::wanted::Wanted;

/// How long an unfinished order is resumed.
pub(super) const ORDER_LIFETIME: u64 = DAY;
/// Attempts after which an order that the CA does not find is given up: about five minutes.
const NOT_FOUND_ATTEMPTS: u32 = 7;
/// The longest `Retry-After` that is honoured for all names at once.
const LONGEST_SHARED_PAUSE: u64 = 3 * HOUR;
/// Failures that are further apart belong to different outages.
const OUTAGE_GAP: u64 = 6 * HOUR;

/// The decision to order a name, or to resume its order.
pub(super) struct Claim<'a> {
    pub(super) wanted: &'a Wanted,
    pub(super) ca: Ca,
    /// The content of the name's lock.
    pub(super) lock: Order,
    charge: Option<Charge>,
}

impl<'a> Claim<'a> {
    /// The claim if an order is due, and the budgets to write with its lock.
    pub(super) fn new(
        rules: &Rules,
        wanted: &'a Wanted,
        records: &Records,
        now: u64,
    ) -> Option<(Self, Vec<Change<'a>>)> {
        let Step::Order(job, ca) = rules.step(wanted, records, now) else {
            return None;
        };
        let charge = charge(wanted, &records.name(&wanted.name), ca, now);
        let budgets = rules.budgets(wanted, charge, records, |it, rate| it.take(rate, now));
        let changes = budgets.into_iter().map(|(who, it)| Change::Budget(who, it));
        let lock = Order {
            tenant: wanted.queue().to_owned(),
            renewal: job == Job::Renewal,
            challenge: None,
        };
        Some((
            Self {
                wanted,
                ca,
                lock,
                charge,
            },
            changes.collect(),
        ))
    }

    /// The CA has accepted a new order.
    pub(super) fn accepted(
        &self,
        record: &mut Name,
        url: &str,
        account: &str,
        key: &Sealed,
        now: u64,
    ) {
        let order = PendingOrder {
            url: url.to_owned(),
            account: account.to_owned(),
            key: key.clone(),
            created: now,
            attempts: 0,
            not_found: 0,
            charge: self.charge,
            challenge: None,
        };
        record.pending.insert(self.ca, order);
    }

    /// The CA has issued the certificate.
    pub(super) fn issued(
        &self,
        rules: &Rules,
        mut certificate: Certificate,
        records: &Records,
        now: u64,
    ) -> Vec<Change<'a>> {
        let Wanted { name, tenant, .. } = self.wanted;
        let before = records.name(name);
        if let Some(old) = &before.certificate {
            if old.chain == certificate.chain {
                return Vec::new();
            }
            if !before.requested && old.renew_at < old.issued.midpoint(old.not_after) {
                certificate.early_renewals = old.early_renewals.saturating_add(1);
            }
        }
        let record = Name {
            certificate: Some(certificate),
            txt_records: before.txt_records,
            ..Name::default()
        };
        let mut changes = vec![Change::Name(name, record)];
        if !self.lock.renewal {
            let budget = rules.charge_certificate(records.budget(tenant), now);
            changes.push(Change::Budget(tenant, budget));
        }
        changes
    }

    /// The attempt got no certificate.
    pub(super) fn failed(
        &self,
        rules: &Rules,
        setback: &Setback,
        records: &Records,
        now: u64,
        random: f64,
    ) -> Vec<Change<'a>> {
        let mut record = records.name(&self.wanted.name);
        // This router lost its lock, and another one got the certificate.
        if record
            .certificate
            .as_ref()
            .is_some_and(|it| now < it.renew_at)
        {
            return Vec::new();
        }
        let fault = self.count_attempt(&mut record, setback.fault, now);
        let refund = |charge| rules.budgets(self.wanted, charge, records, Bucket::refund);
        let refunds = match (fault, record.pending.get(&self.ca)) {
            (Fault::Name, _) => Vec::new(),
            (_, None) => refund(self.charge),
            // The CA has counted this order, so the budget of all tenants does too.
            (Fault::OrderLost, Some(it)) => {
                let mut refunds = refund(it.charge);
                refunds.retain(|(payer, _)| *payer != registry::acme::ALL_TENANTS);
                refunds
            }
            (_, Some(_)) => Vec::new(),
        };
        if matches!(fault, Fault::Name | Fault::OrderLost) {
            record.pending.remove(&self.ca);
        }
        match fault {
            Fault::Name => self.back_off(&mut record, setback, now, random),
            _ => self.delay(&mut record, fault, setback, now, random),
        }
        let refunds = refunds.into_iter().map(|(who, it)| Change::Budget(who, it));
        refunds
            .chain([Change::Name(&self.wanted.name, record)])
            .collect()
    }

    /// Returns [`Fault::OrderLost`] instead of `fault` when it is time for a new order.
    fn count_attempt(&self, record: &mut Name, fault: Fault, now: u64) -> Fault {
        let validity = self.wanted.validity(record);
        let Some(order) = record
            .pending
            .get_mut(&self.ca)
            .filter(|_| fault != Fault::Name)
        else {
            return fault;
        };
        order.attempts += u32::from(matches!(fault, Fault::Unfinished | Fault::NotFound));
        order.not_found += u32::from(fault == Fault::NotFound);
        let deadline =
            timing::before_expiry(order.created, order.created + ORDER_LIFETIME, validity);
        let is_stuck = now >= deadline.max(order.created + LONGEST_PAUSE);
        match is_stuck || order.not_found >= NOT_FOUND_ATTEMPTS {
            true => Fault::OrderLost,
            false => fault,
        }
    }

    fn back_off(&self, record: &mut Name, setback: &Setback, now: u64, random: f64) {
        let (count, certificate) = (
            failures(record).saturating_add(1),
            record.certificate.as_ref(),
        );
        record.failure = Some(Failure {
            count,
            at: now,
            error: setback.error.clone(),
            retry_at: timing::retry_at(count, certificate, setback.retry_after, now, random),
            rate_limited: false,
        });
        record.delays.remove(&self.ca);
        record.requested = false;
    }

    fn delay(&self, record: &mut Name, fault: Fault, setback: &Setback, now: u64, random: f64) {
        let asked = setback.retry_after.unwrap_or(0);
        let delay = prolong(&mut record.delays, self.ca, setback, now);
        let wait = match (fault, record.pending.get(&self.ca)) {
            (Fault::Outage | Fault::AccountGone, _) => {
                // All names wait. This one then goes last, in case the CA fails only for it.
                delay.count += u32::from(setback.retry_after.is_none());
                0
            }
            (Fault::Unfinished | Fault::NotFound, Some(order)) => {
                timing::pause(order.attempts, random).max(asked.min(ORDER_LIFETIME))
            }
            _ => {
                delay.count += 1;
                timing::backoff(delay.count, HOUR, random).max(asked.min(LONGEST_RETRY_AFTER))
            }
        };
        delay.until = now + wait;
        if fault == Fault::RateLimit {
            record.failure = Some(Failure {
                count: failures(record),
                at: now,
                error: setback.error.clone(),
                retry_at: now + wait,
                rate_limited: true,
            });
        }
    }
}

/// The operator asks for a new certificate now. A CA's rate limit still holds.
pub(super) fn request_renewal(record: &mut Name, now: u64) {
    record.requested = true;
    if let Some(certificate) = &mut record.certificate {
        certificate.renew_at = certificate.renew_at.min(now);
    }
    match &mut record.failure {
        Some(failure) if failure.rate_limited => return,
        Some(failure) => failure.retry_at = now,
        None => {}
    }
    record.delays.values_mut().for_each(|it| it.until = now);
}

/// Makes every router honour the `Retry-After` of an outage.
pub(super) fn share_pause(
    ca: Ca,
    setback: &Setback,
    records: &Records,
    now: u64,
) -> Option<Change<'static>> {
    let (until, mut pauses) = (now + asked_pause(setback)?, records.pauses.clone());
    pauses.retain(|_, it| now < it.until);
    prolong(&mut pauses, ca, setback, now).until = until;
    Some(Change::Pauses(pauses))
}

/// Pauses this router's requests to a CA. False if they were paused already.
pub(super) fn note_outage(
    outages: &mut Delays,
    ca: Ca,
    setback: &Setback,
    now: u64,
    random: f64,
) -> bool {
    outages.retain(|_, it| now < it.until + OUTAGE_GAP);
    let outage = prolong(outages, ca, setback, now);
    // Jobs that started together fail together.
    let is_new = outage.until <= now;
    if is_new {
        outage.count += 1;
        outage.until = now + asked_pause(setback).unwrap_or(timing::pause(outage.count, random));
    }
    is_new
}

fn asked_pause(setback: &Setback) -> Option<u64> {
    Some(
        setback
            .retry_after?
            .clamp(SHORTEST_PAUSE, LONGEST_SHARED_PAUSE),
    )
}

fn prolong<'a>(delays: &'a mut Delays, ca: Ca, setback: &Setback, now: u64) -> &'a mut Delay {
    let delay = delays.entry(ca).or_insert(Delay {
        count: 0,
        since: now,
        at: now,
        until: now,
        error: String::new(),
    });
    delay.at = now;
    delay.error.clone_from(&setback.error);
    delay
}
