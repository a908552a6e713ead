//! One step of a replacement: move a data disk, repair, acquire a spare and join it, or remove the host that is no longer needed.

use super::session::Session;
use super::{converge, handover, rescue};
use crate::decisions::{control_plane, limits};
use crate::driver::Report;
use crate::model::failure::{Failure, FailureKind};

const OUTAGE: &str = "hosts of several clusters failed together, so they are not replaced: fix the cause, or run `provisioner fleet resume` to replace them";

pub(super) fn run(session: &Session<'_>) -> Result<(), Failure> {
    let report = session.check()?;
    // A handover that fails must not hold up the replacement of other hosts.
    match handover::run(session, &report) {
        Ok(false) => replace(session, report),
        // The next check finds what is left.
        Ok(true) => session.update(|it| it.check_at = 0).map(drop),
        Err(failure) if failure.is_interruption() => Err(failure),
        Err(failure) => {
            let others = session.check().and_then(|report| replace(session, report));
            match others {
                Err(other) if other.is_interruption() => Err(other),
                _ => Err(failure),
            }
        }
    }
}

fn replace(session: &Session<'_>, report: Report) -> Result<(), Failure> {
    let cluster = session.cluster();
    if cluster.is_restoring_control_plane()
        || control_plane::recovery(&cluster, &session.at()).is_some()
    {
        return converge::reconcile(session, "Replacing the lost masters");
    }
    let rescues = converge::review_of(session, &report).rescues(&cluster);
    // A rescue that fails must not keep the cluster from getting its spare.
    let mut rescued = Ok(());
    for (node, claims) in &rescues {
        rescued = rescued.and(rescue::run(session, node, claims));
    }
    change_hosts(session, rescues.is_empty().then_some(report)).and(rescued)
}

/// `fresh`: the result of a check since which nothing was changed.
fn change_hosts(session: &Session<'_>, mut fresh: Option<Report>) -> Result<(), Failure> {
    let mut has_repaired = false;
    loop {
        let report = fresh.take().map_or_else(|| session.check(), Ok)?;
        let cluster = session.cluster();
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
