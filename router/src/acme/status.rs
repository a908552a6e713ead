//! What the admin listener shows of each name. Pure.

use super::follow::Known;
use super::schedule::{Rules, Step};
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
    let error = known.unusable.get(&wanted.name).or(failure).cloned();
    let unless_failed = |state| error.as_ref().map_or(state, |_| NameState::Failed);
    let (state, next_attempt, error) = match rules.step(wanted, &known.records, now) {
        Step::Order(_) | Step::Busy => (unless_failed(NameState::Pending), None, error),
        Step::Valid(at) => (unless_failed(NameState::Valid), Some(at), error),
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
    NameStatus {
        name: wanted.name.clone(),
        tenant: (!wanted.is_operators()).then(|| wanted.tenant.to_string()),
        state,
        expires: certificate.and_then(|it| it.not_after().try_into().ok()),
        next_attempt,
        error,
    }
}
