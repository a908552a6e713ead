//! Backs up the data that restores have superseded, as soon as its hosts respond again.

use config::plans::Plan;

use super::Desired;
use super::session::Session;
use crate::decisions::unsaved;
use crate::driver::SupersededBackup;
use crate::model::clock;
use crate::model::failure::{Failure, FailureKind};
use crate::model::record::{Shape, Slot, SupersededData};

/// Tries each host once. A failure is only recorded, so that it delays no restore point.
pub(super) fn back_up(session: &Session<'_>) -> Result<(), Failure> {
    let mut failure = None;
    let cluster = session.cluster();
    for (slot, has_left) in unsaved::candidates(&cluster) {
        match back_up_host(session, &slot, has_left) {
            Err(error) if error.kind == FailureKind::Cancelled => return Err(error),
            Err(error) if error.kind != FailureKind::Unreachable => {
                session.update(|it| unsaved::record_return(it, &slot.name))?;
                failure = Some(error);
            }
            _ => {}
        }
    }
    if failure != cluster.volumes.superseded_failure {
        session.update(|it| it.volumes.superseded_failure.clone_from(&failure))?;
    }
    Ok(())
}

fn back_up_host(session: &Session<'_>, slot: &Slot, has_left: bool) -> Result<(), Failure> {
    let title = format!("Backing up the superseded data of {}", slot.name);
    let mut working = session.with_working_nodes(&session.progress(&title)?);
    working
        .slots
        .retain(|it| it.role.is_master() || it.name == slot.name);
    if has_left {
        working.slots.push(slot.clone());
    }
    if !working.slots.iter().any(|it| it.name == slot.name) {
        // It is newer than this job.
        return Ok(());
    }
    // A single host's predecessor is contacted as a worker.
    let shape = Shape {
        topology: if has_left {
            Plan::Clustered
        } else {
            session.shape.topology
        },
        ..session.shape.clone()
    };
    let desired = Desired {
        shape: &shape,
        ..session.desired(&working)
    };
    let time = clock::rfc3339_seconds(session.at().now).replace(['-', ':'], "");
    let request = SupersededBackup {
        node: &slot.name,
        has_left,
        point: &format!("{}-{time}", slot.name),
        rules: session.backend.backup_rules(&working),
    };
    let data = SupersededData {
        point: request.point.to_owned(),
        node: slot.name.clone(),
        claims: session
            .backend
            .back_up_superseded(&desired, &request, &session.call(&title))?,
    };
    session
        .update(|it| unsaved::record_backup(it, &data))
        .map(drop)
}
