//! Takes a cluster's backups, rotates them, and purges those of a deleted cluster.

use super::session::Session;
use crate::decisions::gate::{self, Asset};
use crate::model::clock;
use crate::model::failure::Failure;
use crate::model::record::Backup;

/// Takes and verifies a backup. Only then are older ones deleted.
pub(super) fn take(session: &Session<'_>, title: &str) -> Result<(), Failure> {
    let (cluster, at, backend) = (session.progress(title)?, session.at(), session.backend);
    let file = format!("{}-{}.backup", cluster.name, clock::rfc3339(at.now));
    let backup = Backup {
        bytes: backend.back_up(&session.desired(&cluster), &file, &session.call(title))?,
        file,
        taken: at.now,
        release: cluster.release.clone(),
        keys: at.policy.keys.clone(),
    };
    let cluster = session.update(|it| {
        it.backups.retain(|it| it.file != backup.file);
        it.backups.insert(0, backup.clone());
    })?;
    // The operator may have paused it to restore an old backup.
    if session.at().is_paused(&cluster) {
        return Ok(());
    }
    let other_bytes = backend.other_backup_bytes(&cluster);
    for (index, old) in cluster.backups.iter().enumerate().rev() {
        if let Ok(permit) = gate::decide(
            &cluster,
            Asset::Backup { index, other_bytes },
            &session.at(),
        ) {
            backend.delete_backup(&cluster.name, &old.file, &permit)?;
            session.update(|it| it.backups.retain(|it| it != old))?;
        }
    }
    Ok(())
}

pub(super) fn purge(session: &Session<'_>) -> Result<(), Failure> {
    let permit = gate::decide(&session.cluster(), Asset::Archive, &session.at())
        .map_err(|it| it.of("the final backup"))?;
    // From here on, no restore is accepted.
    let cluster = session.update(|it| it.backups.clear())?;
    session.backend.purge(&cluster, &permit)
}
