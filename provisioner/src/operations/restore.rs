//! Restores a cluster from a backup, to the same hosts or to new ones.

use std::path::Path;

use agent::facts::{Facts, Query};
use anyhow::{Context as _, Result};

use super::Departures;
use super::apply::{Anew, ApplyOptions, Reconciler, report_unfinished_run};
use super::credentials::{Revoked, accounts};
use crate::backup::archive::Backup;
use crate::backup::trial;
use crate::execution::restore::{self, Restore, checks};
use crate::host::environment::{Environment, Event, Proposal};
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::plan::View;
use crate::model::problem::Problem;
use crate::phases::record;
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
}

/// Checks everything, puts a backup on all masters, and then applies the file.
///
/// # Errors
/// As [`apply`](fn@super::apply). Nothing is changed before [`Proposal::Restore`] is approved. After a later failure, the
/// restore can be run again.
pub fn restore(
    wanted: &Wanted,
    options: &RestoreOptions<'_>,
    environment: &Environment<'_>,
) -> Result<(), Error> {
    let (file, identity) = (options.backup, options.identity);
    let backup = restore::check(file, identity, &wanted.spec.name).map_err(Error::invalid)?;
    let mut site = Site::connect_masters(&wanted.spec, Some(&wanted.bundle), environment).context(
        "a restore needs every master in the cluster file; remove a dead master from the file \
         and pass it to --abandon",
    )?;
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
        .and_then(|()| site.lock_skipping_workers("restore", false));
    let revoked = options.revoked;
    let options = ApplyOptions {
        departures: options.departures.clone(),
        ..ApplyOptions::default()
    };
    let mut reconciler = Reconciler::new(wanted, options, site);
    reconciler.revoked = revoked;
    let end = joined
        .map_err(Error::from)
        .and_then(|()| reconciler.run(Anew::Nothing));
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
        environment.notice(
            "The backup is restored. Fix the reported problems, then run `provisioner apply`.",
        );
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
    let after = checks::after(view, &foreseen);
    let mut problems = checks::mismatches(manifest, &backup.cluster, &wanted.spec);
    problems.extend(checks::blockers(&after, wanted.plan(&after, found).1));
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
