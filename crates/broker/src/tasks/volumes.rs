//! One attempt at a tenant's request to back up, restore or convert volumes.

use super::backup;
use super::session::Session;
use crate::driver::BackupReport;
use crate::model::clock::{Millis, rfc3339_seconds};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::VolumeRequest;

pub(super) fn run(session: &Session<'_>) -> Result<(), Failure> {
    let cluster = session.cluster();
    let Some(mut request) = cluster.volume_request().cloned() else {
        return Ok(());
    };
    let ([title, _], has_password) = (
        request.titles(),
        cluster.backups.first().is_some_and(|it| it.has_volumes),
    );
    match &mut request {
        VolumeRequest::BackUp if has_password => {
            return complete(&backup::add_point(session, title, |_| ())?);
        }
        VolumeRequest::BackUp => return complete(&backup::take(session, title)?),
        VolumeRequest::Restore { claims, time } => {
            *time = Some(restore_time(time.as_deref(), cluster.operation.started));
            if has_password && claims.iter().any(|it| it.new_name.is_none()) {
                // The restore can then be undone. A volume that cannot be read must not prevent it.
                backup::add_point(session, title, |it| it.keeps_all = true)?;
            }
        }
        VolumeRequest::Convert(_) => {}
    }
    let cluster = session.progress(title)?;
    let working = session.with_working_nodes(&cluster);
    let notices = session.backend.change_volumes(
        &session.desired(&working),
        &request,
        &session.call(title),
    )?;
    let update = session.update(|it| {
        // Until the next restore point, a rescue would bring back the replaced data.
        it.volumes.last_run = 0;
        // Those of the last check are about the data that is now replaced.
        if let Some(health) = &mut it.health {
            health.volume_notices.clone_from(&notices);
        }
    });
    update.map(drop)
}

/// A request never selects a restore point that was taken after it.
fn restore_time(wanted: Option<&str>, requested: Millis) -> String {
    let latest = rfc3339_seconds(requested.saturating_sub(1000));
    let is_earlier = |it: &&str| latest.get(..it.len()).is_some_and(|latest| *it < latest);
    wanted
        .filter(is_earlier)
        .map_or(latest.clone(), str::to_owned)
}

fn complete(report: &BackupReport) -> Result<(), Failure> {
    let failed = report
        .volumes
        .iter()
        .find_map(|it| Some((&it.claim, it.failure.as_ref()?)));
    failed.map_or(Ok(()), |(claim, [_, cause])| {
        Err(Failure::new(
            FailureKind::Rejected,
            format!("the volume of {claim} was not backed up: {cause}"),
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{HOUR, MONDAY};

    #[test]
    fn a_restore_does_not_select_the_point_that_it_takes_first() {
        let time = |wanted| restore_time(wanted, MONDAY + HOUR);
        assert_eq!(time(Some("2026-12-20")), "2026-12-20");
        for wanted in [None, Some("2026-12-21"), Some("2027-01-01T00:00:00Z")] {
            assert_eq!(time(wanted), "2026-12-21T00:59:59Z");
        }
    }
}
