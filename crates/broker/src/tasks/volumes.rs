//! One attempt at a tenant's request to back up, restore or convert volumes.

use super::session::Session;
use super::{backup, superseded};
use crate::decisions::health;
use crate::driver::{BackupReport, VolumeChange};
use crate::model::failure::{Failure, FailureKind};
use crate::model::parameters::ClaimRestore;
use crate::model::record::{Cluster, VolumeRequest};

pub(super) fn run(session: &Session<'_>) -> Result<(), Failure> {
    let cluster = session.cluster();
    let Some(request) = cluster.volume_request() else {
        return Ok(());
    };
    let [title, _] = request.titles();
    // A restore starts from a backup file.
    let back_up = || match cluster.backups.is_empty() {
        true => backup::take(session, title),
        false => backup::add_point(session, title, |_| ()),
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
        VolumeRequest::BackUp => complete(&back_up()?).and(superseded::back_up(session)),
        // The volumes that were backed up get the name even if another has failed.
        VolumeRequest::BackUpAs(_) => complete(&back_up()?).and(change().map(drop)),
        VolumeRequest::DeletePoint(name) => {
            let deleted = change();
            // Also if the point was gone already.
            if deleted.as_ref().err().is_none_or(Failure::is_tenants) {
                session.update(|it| it.volumes.superseded.retain(|it| it.point != *name))?;
            }
            deleted.map(drop)
        }
        VolumeRequest::Restore { .. } | VolumeRequest::Convert(_) => {
            if let VolumeRequest::Restore {
                claims,
                is_without_undo: true,
                ..
            } = request
            {
                session.update(|it| note_absent_workers(it, claims))?;
            }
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

/// A worker that is down keeps the data that a restore replaces, until it returns.
fn note_absent_workers(cluster: &mut Cluster, claims: &[ClaimRestore]) {
    let in_place = Vec::from_iter(claims.iter().filter(|it| it.new_name.is_none()));
    for node in cluster.health.clone().unwrap_or_default().down.keys() {
        let own = cluster.claims_on(node).to_vec();
        let replaced = in_place
            .iter()
            .map(|it| &it.claim)
            .filter(|it| own.contains(it));
        health::record_superseded(cluster, node, replaced);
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
