//! `provisioner restore`.

use anyhow::{Context as _, Result};
use clap::Args;
use config::cluster::ClusterSpec;

use super::apply::{self, Anew, ApplyArgs};
use super::backup::BackupFile;
use super::plan::DepartureArgs;
use super::terminal::agreed;
use super::{FAILED, OK};
use crate::backup::archive::Backup;
use crate::backup::restore::{self, Restore};
use crate::backup::{checks, trial};
use crate::environment::{Environment, Event};
use crate::execute::Site;
use crate::facts::Facts;
use crate::phases::{etcd, record};
use crate::plan::View;
use crate::preflight::Problem;
use crate::survey::{Found, Wanted};

#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    from: BackupFile,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    departures: DepartureArgs,
    /// Do not run `backup verify` on this machine first
    #[arg(long)]
    skip_verify: bool,
}

/// Checks everything, puts a backup on all masters, and then applies the file.
pub(super) fn run(args: &RestoreArgs) -> Result<u8> {
    let BackupFile {
        backup: file,
        identity,
        cluster,
    } = &args.from;
    let wanted = Wanted::read(&cluster.spec.file, cluster.bundle.as_deref())?;
    let wanted = wanted.after(args.departures.previous.as_deref())?;
    let backup = restore::check(file, identity, &wanted.spec.name)?;
    let environment = cluster.spec.interruptible(true)?;
    let mut masters = wanted.spec.clone();
    masters.workers.clear();
    let mut site = Site::connect(&masters, Some(&wanted.bundle), &environment).context(
        "a restore needs every master in the cluster file; remove a dead master from the file \
         and pass it to --abandon",
    )?;
    site.lock("restore", false)?;
    let found = wanted.look(&site)?;
    let mut view = wanted.view(&found);
    view.abandoned = args.departures.abandon.iter().cloned().collect();
    let problems = problems(&wanted, &found, &view, &backup);
    if !problems.is_empty() {
        environment.emit(&Event::Problems(&problems));
        environment.notice("Nothing was changed.");
        return Ok(FAILED);
    }
    site.add(&view.hosts_to_reset())
        .context("a removed host is unreachable; use --abandon HOST to continue without it")?;
    if !args.skip_verify {
        trial::verify(file, identity, &wanted.bundle)
            .context("the backup failed verification, and nothing was changed")?;
    }
    let question = format!(
        "All changes to {} since {} will be lost. Its API is unavailable during the restore.",
        wanted.spec.name, backup.manifest.taken
    );
    if !args.yes && !agreed(&question)? {
        return Ok(FAILED);
    }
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
    let revisions = view.masters().filter_map(|it| etcd::status(it.facts));
    let seen = revisions.map(|it| it.header.revision).max();
    restore.stage(seen).context("nothing was stopped")?;
    record::go_back(&site, &backup.manifest.kubernetes)?;
    restore
        .switch()
        .context("the restore is incomplete: run it again")?;
    // With it goes the lock, which the next one takes.
    drop(site);
    environment.notice("The backup is restored on the masters. Starting the cluster:");
    let apply = ApplyArgs::agreed(cluster.clone(), Anew::Nothing, args.yes);
    let end = apply::run(&apply.with(args.departures.clone()));
    // API servers of a newer release would rewrite the restored data.
    let rolls_back = record::reached(&view).is_some_and(|it| it > wanted.spec.version.minor);
    if !matches!(end, Ok(OK)) {
        if !rolls_back {
            start(&masters, &environment);
        }
        environment.notice(
            "The backup is restored. Fix the reported problems, then run `provisioner apply`.",
        );
    }
    end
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
fn start(masters: &ClusterSpec, environment: &Environment<'_>) {
    if let Ok(site) = Site::reach_masters(masters, environment) {
        restore::start(&site);
    }
}
