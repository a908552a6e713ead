//! Restores a cluster from a backup, to the same hosts or to new ones.

pub(super) mod claims;
mod new_claim;
pub(super) mod rescue;
pub(super) mod volumes;

use std::path::Path;
use std::sync::Arc;

use agent::facts::{Facts, Query};
use anyhow::{Context as _, Result};

pub use self::claims::{ClaimRestore, restore_claims};
pub use self::volumes::RestoredVolumes;
use super::Departures;
use super::apply::{ApplyOptions, Reconciler, Rotation, report_unfinished_run};
use super::credentials::{Revoked, accounts};
use crate::backup::archive::Backup;
use crate::backup::trial;
use crate::execution::restore::{self, Restore, checks};
use crate::host::environment::{Environment, Event, Proposal};
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::plan::View;
use crate::model::problem::Problem;
use crate::model::target::Remedy;
use crate::phases::record;
use crate::phases::volumes::transfer::replace::UndoPolicy;
use crate::planning::survey::{Found, Wanted};

/// Options of [`restore`](fn@restore).
#[derive(Clone, Debug)]
pub struct RestoreOptions<'a> {
    /// The backup file.
    pub backup: &'a Path,
    /// The file with a private key that decrypts it.
    pub identity: &'a Path,
    /// What happens to hosts that are no longer in the spec. Set `abandon_all` to restore to new hosts.
    pub departures: Departures,
    /// Do not [verify](super::backup::verify) the backup on this machine first.
    pub skip_verify: bool,
    /// Credentials to delete from the restored data before the API servers start.
    pub revoked: Option<&'a Revoked>,
    /// Which volumes get the backup's data.
    pub volumes: RestoredVolumes,
    /// Where that data is. Default: beside the backup file.
    pub volume_directory: Option<&'a Path>,
    /// Give volumes their newest restore points, not the data as of the backup.
    pub uses_newest_points: bool,
}

/// Checks everything, puts a backup on all masters, applies the file, and restores volumes.
///
/// # Errors
/// As [`apply`](fn@super::apply). Nothing is changed before [`Proposal::Restore`] is approved. After a later failure, the
/// restore can be run again.
pub fn restore(
    wanted: &Wanted,
    options: &RestoreOptions<'_>,
    environment: &Environment<'_>,
) -> Result<(), Error> {
    restore_with(wanted, options, UndoPolicy::default(), environment)
}

/// As [`restore`](fn@restore), with a choice about the volumes' data that it replaces.
pub(crate) fn restore_with(
    wanted: &Wanted,
    options: &RestoreOptions<'_>,
    undo: UndoPolicy,
    environment: &Environment<'_>,
) -> Result<(), Error> {
    let (file, identity) = (options.backup, options.identity);
    let backup = restore::check(file, identity, &wanted.spec.name).map_err(Error::invalid)?;
    let mut site = Site::connect_masters(&wanted.spec, Some(&wanted.bundle), environment)
        .with_context(|| {
            format!(
                "a restore needs every master; if one is dead, {}",
                environment.target.advise(Remedy::Abandon)
            )
        })?;
    site.lock("restore", false)?;
    let found = wanted.look(&site)?;
    let view = options.departures.view(wanted, &found);
    let problems = problems(wanted, &found, &view, &backup);
    if !problems.is_empty() {
        environment.emit(&Event::Problems(&problems));
        environment.notice("Nothing was changed.");
        wanted.report_blockers(&site, &view, &problems);
        return Err(Error::Preflight(problems));
    }
    site.probe(&view.hosts_to_reset())
        .context("a removed host is unreachable; use --abandon HOST to continue without it")?;
    if !options.skip_verify {
        trial::verify(file, identity, &wanted.bundle)
            .context("the backup failed verification, and nothing was changed")?;
    }
    let mut data = super::backup::volumes_of(file, identity, options.volume_directory)?;
    if options.uses_newest_points {
        data = data.map(super::backup::with_newest_points).transpose()?;
    }
    let data = data
        .filter(|_| options.volumes != RestoredVolumes::None)
        .map(Arc::new);
    let volumes = volumes::Recovery {
        wanted,
        backup: data,
        choice: options.volumes,
        undo,
    };
    volumes
        .check(&site, options.skip_verify)
        .context("nothing was changed (`--volumes none` restores the rest)")?;
    let taken = &backup.manifest.taken;
    environment.propose(&Proposal::Restore { taken })?;
    environment.cancel.check().context("nothing was changed")?;
    let restore = Restore {
        site: &site,
        file,
        identity,
        backup: &backup,
        tool: match wanted.stack.needs_etcdutl() {
            true => "etcdutl",
            false => "etcdctl",
        },
    };
    let revisions = view
        .masters()
        .filter_map(|it| view.etcd_on(it).status.as_ref());
    let seen = revisions.map(|it| it.header.revision).max();
    restore.stage(seen).context("nothing was stopped")?;
    record::go_back(&site, &backup.manifest.kubernetes)?;
    restore
        .switch()
        .context("the restore is incomplete: run it again")?;
    environment.notice("The backup is restored on the masters. Starting the cluster:");
    report_unfinished_run(wanted, environment);
    let joined = site
        .add_workers()
        .and_then(|()| site.lock_skipping_workers("restore", false))
        .and_then(|()| volumes.fill_directories(&site));
    let revoked = options.revoked;
    let options = ApplyOptions {
        departures: Departures {
            backup: None,
            ..options.departures.clone()
        },
        ..ApplyOptions::default()
    };
    let mut reconciler = Reconciler::new(wanted, options, site);
    reconciler.revoked = revoked;
    let end = joined
        .map_err(Error::from)
        .and_then(|()| reconciler.run(Rotation::Nothing));
    // API servers of a newer release would rewrite the restored data.
    let rolls_back = record::reached(&view).is_some_and(|it| it > wanted.spec.version.minor);
    if let Err(error) = &end {
        if !rolls_back {
            start(&reconciler.site);
        }
        if let Some(Err(cause)) = reconciler
            .revoked
            .map(|it| accounts::purge(&reconciler.site, it))
        {
            let advice = format!(
                "revoked credentials may be valid again ({cause:#}): run the restore again"
            );
            environment.notice(&advice);
            return Err(error.clone());
        }
        if volumes.backup.is_some() && !matches!(error, Error::Incomplete { .. }) {
            environment.notice("The volumes are not restored yet. Fix the reported problems, then run the restore again.");
            return Err(error.clone());
        }
        environment.notice(&format!(
            "The backup is restored. Fix the reported problems, then {}.",
            environment.target.advise(Remedy::Apply)
        ));
    }
    if matches!(end, Ok(_) | Err(Error::Incomplete { .. })) {
        volumes
            .run(&reconciler.site)
            .context("the cluster is restored, but not all its volumes: run the restore again")?;
    }
    end.map(drop)
}

/// Everything that would keep the restored cluster from starting.
fn problems(wanted: &Wanted, found: &Found, view: &View<'_>, backup: &Backup) -> Vec<Problem> {
    let manifest = &backup.manifest;
    let foreseen = view
        .hosts
        .iter()
        .map(|it| checks::foresee(it.facts, manifest));
    let foreseen: Vec<Facts> = foreseen.collect();
    let mut after = checks::after(view, &foreseen);
    // The workers, which could take volumes, are not inspected yet.
    after.cluster.provided = None;
    let mut problems = checks::mismatches(manifest, &backup.cluster, &wanted.spec);
    problems.extend(checks::blockers(wanted.plan(&after, found).1));
    problems
}

/// `apply` may have failed before it reached the masters. Its error is the one to report.
fn start(site: &Site<'_>) {
    for master in site
        .masters()
        .filter(|it| site.facts(it, Query::default()).is_err())
    {
        let _ = site.reconnect(master);
    }
    restore::start(site);
}
