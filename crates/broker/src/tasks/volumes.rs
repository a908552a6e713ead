//! One attempt at a tenant's request to back up, restore or convert volumes.

use super::backup;
use super::session::Session;
use crate::driver::{BackupReport, VolumeChange};
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::VolumeRequest;

pub(super) fn run(session: &Session<'_>) -> Result<(), Failure> {
    let cluster = session.cluster();
    let Some(request) = cluster.volume_request() else {
        return Ok(());
    };
    let [title, _] = request.titles();
    // A restore point needs a backup file with its password.
    let back_up = || match cluster.backups.first().is_some_and(|it| it.has_volumes) {
        true => backup::add_point(session, title, |_| ()),
        false => backup::take(session, title),
    };
    let change = || {
        let cluster = session.progress(title)?;
        let change = VolumeChange {
            request,
            requested: cluster.operation.started,
            rules: session.backend.backup_rules(&cluster),
        };
        let working = session.with_working_nodes(&cluster);
        session
            .backend
            .change_volumes(&session.desired(&working), &change, &session.call(title))
    };
    match request {
        VolumeRequest::BackUp => complete(&back_up()?),
        // The volumes that were backed up get the name even if another has failed.
        VolumeRequest::BackUpAs(_) => complete(&back_up()?).and(change().map(drop)),
        VolumeRequest::DeletePoint(_) => change().map(drop),
        VolumeRequest::Restore { .. } | VolumeRequest::Convert(_) => {
            let notices = change()?;
            session.update(|it| {
                // Until the next restore point, a rescue would bring back the replaced data.
                it.volumes.last_run = 0;
                // Those of the last check are about the data that is now replaced.
                if let Some(health) = &mut it.health {
                    health.volume_notices.clone_from(&notices);
                }
            })?;
            Ok(())
        }
    }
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
