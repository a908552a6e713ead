//! Patches a cluster's hosts, and reboots those that need it: on its schedule, or for a rollout.

use config::broker::Window;

use super::attempt;
use super::session::{Call, Session};
use crate::decisions::patches::{self, Schedule};
use crate::model::failure::{Failure, FailureKind};

/// Runs the scheduled updates, if they are still due.
pub(super) fn run_scheduled(session: &Session<'_>) -> Result<(), Failure> {
    let is_due = || {
        let at = session.at();
        patches::due(&session.cluster(), &at.config.maintenance, at.now)
            .is_some_and(|it| it <= at.now)
    };
    // The task may have waited for a thread, and the last check may be minutes old.
    if !is_due() || session.check().map(|_| !is_due())? {
        return Ok(());
    }
    let schedule = Schedule::of(&session.cluster(), &session.at().config.maintenance);
    run(session, schedule.map(|it| it.window))
}

/// No host starts outside `window`. It leaves the cluster unsettled, so a repair uncordons a worker on which it has failed.
pub(super) fn run(session: &Session<'_>, window: Option<Window>) -> Result<(), Failure> {
    let cluster = session.cluster();
    let call = Call {
        installs: Some(&cluster.release),
        may_disrupt: true,
        ..session.call("Patching the hosts")
    };
    let result = attempt(session.job, || {
        session
            .backend
            .maintain(&session.desired(&cluster), window, &call)
    });
    let (failure, now) = (result.as_ref().err(), session.at().now);
    // After a pause or the end of the window, the next window continues the work.
    if failure.is_none_or(|it| it.kind != FailureKind::Cancelled) {
        session.update(|cluster| {
            if let Some(patches) = &mut cluster.patches {
                patches.record(failure, now);
            }
            cluster.check_at = 0;
        })?;
    }
    result
}
