//! One step of a replacement: repair, acquire a spare and join it, or remove the host that is no longer needed.

use super::converge;
use super::session::Session;
use crate::decisions::limits;
use crate::model::failure::{Failure, FailureKind};

const OUTAGE: &str = "hosts of several clusters failed together, so they are not replaced: fix the cause, or run `provisioner fleet resume` to replace them";

pub(super) fn run(session: &Session<'_>) -> Result<(), Failure> {
    let mut has_repaired = false;
    loop {
        let (report, cluster) = (session.check()?, session.cluster());
        let review = converge::review_of(session, &report);
        let Some(slot) = review.needs_spare(&cluster) else {
            return match review.has_work(&cluster) {
                true => converge::reconcile(session, "Removing a host"),
                false if review.in_outage.is_empty() => Ok(()),
                false => Err(Failure::new(FailureKind::Outage, OUTAGE)),
            };
        };
        if slot.request.is_none() {
            limits::check_substitutions(&cluster, review.at.now)?;
            if !has_repaired && !report.unreachable.contains(&slot.name) {
                has_repaired = true;
                match converge::reconcile(session, &format!("Repairing {}", slot.name)) {
                    Err(failure) if failure.is_interruption() => return Err(failure),
                    // The next check shows whether it has helped.
                    _ => continue,
                }
            }
        }
        converge::fill(session, Some(slot.role))?;
        return converge::reconcile(session, &format!("Replacing {}", slot.name));
    }
}
