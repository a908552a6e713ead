//! Takes a cluster's backups, rotates them, and purges those of a deleted cluster.

use super::session::Session;
use crate::decisions::gate::{self, Asset, OtherBytes};
use crate::decisions::volumes;
use crate::driver::{BackupReport, BackupRules};
use crate::model::clock;
use crate::model::failure::Failure;
use crate::model::record::Backup;

/// Takes and verifies a backup. Only then are older ones deleted.
pub(super) fn take(session: &Session<'_>, title: &str) -> Result<BackupReport, Failure> {
    let (cluster, at, backend) = (session.progress(title)?, session.at(), session.backend);
    let file = format!("{}-{}.backup", cluster.name, clock::rfc3339(at.now));
    let (working, rules) = (
        session.with_working_nodes(&cluster),
        backend.backup_rules(&cluster),
    );
    let (bytes, report) = backend.back_up(
        &session.desired(&working),
        &file,
        &rules,
        &session.call(title),
    )?;
    let backup = Backup {
        bytes,
        file,
        taken: at.now,
        release: cluster.release.clone(),
        keys: at.policy.keys.clone(),
        // One whose repository cannot be opened inherits the password.
        has_volumes: report.bytes.is_some()
            || (!report.volumes.is_empty()
                && cluster.backups.first().is_some_and(|it| it.has_volumes)),
        is_expired: false,
    };
    let cluster = session.update(|it| {
        it.backups.retain(|it| it.file != backup.file);
        it.backups.insert(0, backup.clone());
        volumes::record(it, &report, false, &at);
    })?;
    let rules = backend.backup_rules(&cluster);
    if rules.keeps_all {
        return Ok(report);
    }
    let others = OtherBytes {
        files: rules.other_files,
        total: rules.needed_elsewhere - cluster.backup_file_bytes() + cluster.volumes.needed_bytes,
    };
    for (index, old) in cluster.backups.iter().enumerate().rev() {
        if let Ok(permit) = gate::decide(&cluster, Asset::Backup { index, others }, &session.at()) {
            backend.delete_backup(&cluster.name, &old.file, &permit)?;
            session.update(|it| it.backups.retain(|it| it != old))?;
        }
    }
    Ok(report)
}

/// Adds a restore point of the volumes, by the usual rules with these changes.
pub(super) fn add_point(
    session: &Session<'_>,
    title: &str,
    change: impl FnOnce(&mut BackupRules),
) -> Result<BackupReport, Failure> {
    let (cluster, at, backend) = (session.progress(title)?, session.at(), session.backend);
    let (working, mut rules) = (
        session.with_working_nodes(&cluster),
        backend.backup_rules(&cluster),
    );
    change(&mut rules);
    let report =
        backend.back_up_volumes(&session.desired(&working), &rules, &session.call(title))?;
    session.update(|it| volumes::record(it, &report, rules.is_only_snapshots, &at))?;
    Ok(report)
}

pub(super) fn purge(session: &Session<'_>) -> Result<(), Failure> {
    let permit = gate::decide(&session.cluster(), Asset::Archive, &session.at())
        .map_err(|it| it.of("the final backup"))?;
    // From here on, no restore is accepted.
    let cluster = session.update(|it| it.backups.clear())?;
    session.backend.purge(&cluster, &permit)
}
