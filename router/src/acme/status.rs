//! What the admin listener shows of each name. Pure.

use registry::acme::{Ca, Records};

use super::follow::Known;
use super::schedule::{Rules, Step};
use super::timing::LONGEST_PAUSE;
use super::wanted::Wanted;
use crate::observe::acme::{NameState, NameStatus};
use crate::tls::AutomaticCertificates;

pub(super) fn of(
    wanted: &Wanted,
    rules: &Rules,
    known: &Known,
    served: &AutomaticCertificates,
    now: u64,
) -> NameStatus {
    let record = known.records.names.get(&wanted.name);
    let failure = record
        .and_then(|it| it.failure.as_ref())
        .map(|it| &it.error);
    let delay = record.and_then(|it| it.delays.values().max_by_key(|it| it.at));
    // A short wait for the CA is no failure.
    let stuck = delay
        .filter(|it| it.since + LONGEST_PAUSE <= now)
        .map(|it| &it.error);
    let error = known
        .unusable
        .get(&wanted.name)
        .or(failure)
        .or(stuck)
        .cloned();
    let unless_failed = |state| error.as_ref().map_or(state, |_| NameState::Failed);
    let (state, next_attempt, error) = match rules.step(wanted, &known.records, now) {
        Step::Order(..) | Step::Busy => (unless_failed(NameState::Pending), None, error),
        Step::Valid(at) => (unless_failed(NameState::Valid), Some(at), error),
        Step::Delayed(at) => {
            let reason = delay.map(|it| it.error.clone());
            (
                unless_failed(NameState::Pending),
                Some(at),
                error.or(reason),
            )
        }
        Step::Backoff(at) => (NameState::Failed, Some(at), error),
        Step::Limited(limit, at) => {
            let last = error.map_or_else(String::new, |it| format!("; last error: {it}"));
            let error = format!("acme.limits.{limit} is reached{last}");
            (NameState::Limited, Some(at), Some(error))
        }
        Step::Frozen => {
            let error = "its record is unreadable or from a newer version; upgrade this router";
            (NameState::Failed, None, Some(error.to_owned()))
        }
    };
    let certificate = served.get(&wanted.name);
    let stored = record.and_then(|it| it.certificate.as_ref());
    let is_late = wanted
        .served
        .map_or(certificate.is_some(), |it| it.last_quarter() <= now);
    NameStatus {
        name: wanted.name.clone(),
        tenant: (!wanted.is_operators()).then(|| wanted.tenant.to_string()),
        state,
        expires: certificate.and_then(|it| it.not_after().try_into().ok()),
        is_unusable: known.unusable.contains_key(&wanted.name),
        overdue: is_late && state != NameState::Valid,
        fallback: stored.is_some_and(|it| it.ca == Ca::Fallback),
        next_attempt,
        error,
    }
}

/// The problems that pause all orders at a CA.
pub(super) fn outage(rules: &Rules, records: &Records, now: u64) -> Option<String> {
    let describe = |(ca, prefix)| {
        let own = rules.outages.get(&ca).filter(|it| it.count > 0);
        let shared = records.pauses.get(&ca).filter(|it| now < it.until);
        Some(format!("{prefix}{}", own.or(shared)?.error))
    };
    let errors = [(Ca::Primary, ""), (Ca::Fallback, "fallback CA: ")].map(describe);
    errors
        .into_iter()
        .flatten()
        .reduce(|a, b| format!("{a}; {b}"))
}
