//! Turns an operation's error into the broker's failure, with the nodes at fault. Pure.

use std::collections::BTreeSet;

use broker::model::failure::{Failure, FailureKind};

use super::locks::RefusedLock;
use crate::model::plan::Action;
use crate::model::problem::Code;
use crate::operations::{Error, Event};

/// What an operation's events say about its error.
#[derive(Default)]
pub(super) struct Causes {
    /// The broker's own refusal of a removal, or of a larger disk.
    pub(super) refusal: Option<Failure>,
    /// A blocked drain only skips its worker, but it is what the tenant has to fix.
    blocked: Option<Error>,
    unreachable: BTreeSet<String>,
    /// The hosts and files that failed the preflight checks.
    failed: BTreeSet<String>,
    unfit: Vec<String>,
    /// They failed only for want of a response, which may pass by itself.
    is_transient: bool,
}

impl Causes {
    pub(super) fn note(&mut self, event: &Event<'_>) {
        match *event {
            Event::StepFinished {
                error: Some(error @ Error::Blocked(_)),
                ..
            } => self.blocked = Some(error.clone()),
            // A host is unreachable while it is resized.
            Event::StepFinished { step, error: None } if matches!(step.action, Action::Resize) => {
                self.unreachable.remove(&step.host);
            }
            Event::Unreachable(host) => drop(self.unreachable.insert(host.to_owned())),
            Event::PreflightFailed { blockers, unfit } => {
                self.failed = blockers.iter().map(|it| it.host.clone()).collect();
                self.unfit = unfit.to_vec();
                self.is_transient = blockers
                    .iter()
                    .all(|it| matches!(it.code, Code::ApiUnavailable | Code::NotChecked));
            }
            _ => {}
        }
    }

    pub(super) fn failure(&self, error: &Error, refused_locks: &[RefusedLock]) -> Failure {
        if let Some(refusal) = &self.refusal {
            return refusal.clone();
        }
        let error = match (error, &self.blocked) {
            (Error::Incomplete { .. }, Some(blocked)) => blocked,
            _ => error,
        };
        // A locked worker is skipped, so its lock shows as an unavailable worker or as unfinished work.
        let lock = match error {
            Error::Locked(_) | Error::Unreachable(_) => refused_locks.last(),
            Error::Incomplete { skipped, .. } => refused_locks
                .iter()
                .find(|it| skipped.contains_key(&it.host)),
            _ => None,
        };
        let of = |kind| Failure::new(kind, error.to_string()).held_by(lock.map(|it| it.holder));
        match error {
            Error::Invalid(_) => of(FailureKind::Invalid),
            Error::Preflight(_) if self.failed.is_subset(&self.unreachable) => {
                of(FailureKind::Unreachable).on(self.failed.clone())
            }
            Error::Preflight(_) if self.is_transient => of(FailureKind::Step),
            Error::Preflight(_) => of(FailureKind::Invalid).on(self.unfit.clone()),
            Error::Locked(_) => of(FailureKind::Locked),
            Error::Unreachable(_) => of(FailureKind::Unreachable).on(self.unreachable.clone()),
            Error::Blocked(_) => of(FailureKind::Blocked),
            Error::Incomplete {
                skipped,
                is_rest_done,
                ..
            } => {
                let kind = if *is_rest_done {
                    FailureKind::Incomplete
                } else {
                    FailureKind::Step
                };
                of(kind).on(skipped.keys().cloned())
            }
            Error::StepFailed(_) => of(FailureKind::Step),
            Error::Cancelled(_) => of(FailureKind::Cancelled),
            Error::Declined => of(FailureKind::Declined),
        }
    }
}

#[cfg(test)]
mod tests {
    use broker::model::failure::LockHolder;

    use super::*;

    #[test]
    fn a_refused_lock_explains_only_the_errors_that_it_can_cause() {
        let holder = LockHolder::Broker;
        let refused = [RefusedLock {
            host: "worker-2".to_owned(),
            holder,
        }];
        let skipping = |host: &str| Error::Incomplete {
            skipped: [(host.to_owned(), String::new())].into(),
            is_rest_done: true,
            message: String::new(),
        };
        for (error, kind, expected) in [
            (
                Error::Locked(String::new()),
                FailureKind::Locked,
                Some(holder),
            ),
            (
                Error::Unreachable(String::new()),
                FailureKind::Unreachable,
                Some(holder),
            ),
            (skipping("worker-2"), FailureKind::Incomplete, Some(holder)),
            (skipping("worker-3"), FailureKind::Incomplete, None),
            (Error::StepFailed(String::new()), FailureKind::Step, None),
        ] {
            let failure = Causes::default().failure(&error, &refused);
            assert_eq!((failure.kind, failure.lock_holder()), (kind, expected));
        }
    }

    #[test]
    fn a_dead_worker_is_not_blamed_for_the_failed_check_of_a_spare_or_a_bundle() {
        let failure = |code, place: &str, unfit: &[String]| {
            let blockers = &[Code::at(code, place, true, "")];
            let mut causes = Causes::default();
            causes.note(&Event::Unreachable("dead"));
            causes.note(&Event::Unreachable("off"));
            causes.note(&Event::PreflightFailed { blockers, unfit });
            let failure = causes.failure(&Error::Preflight(blockers.to_vec()), &[]);
            format!("{:?} {}", failure.kind, failure.nodes.join(" "))
        };
        assert_eq!(
            failure(Code::HostUnreachable, "off", &[]),
            "Unreachable off"
        );
        assert_eq!(
            failure(Code::HostRequirement, "spare", &["spare".to_owned()]),
            "Invalid spare"
        );
        assert_eq!(failure(Code::Bundle, "the bundle", &[]), "Invalid ");
        assert_eq!(failure(Code::ApiUnavailable, "the cluster", &[]), "Step ");
    }
}
