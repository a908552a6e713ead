//! Restores a cluster from a backup: to the same hosts, to new masters beside its workers, or to new hosts.
//!
//! Restored objects are older than the workers' volumes, and nothing acts on them before they are corrected. The workers are
//! disconnected from the API before it stops. etcd and the API servers start alone, the objects are corrected, the workers are
//! connected again, and the controllers start last. The masters keep a mark until the correction is done, so that a repeated run
//! completes it.

mod options;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use agent::facts::{Facts, Query};
use anyhow::{Context as _, Result};
use config::cluster::ClusterSpec;
use daemon::timestamp::rfc3339;

pub use self::options::RestoreOptions;
use super::apply::{ApplyOptions, Reconciler, Rotation, report_unfinished_run};
use super::credentials::accounts;
use super::credentials::ledger::Ledger;
use super::credentials::purge::Purge;
use crate::backup::archive::{self, Backup};
use crate::backup::trial;
use crate::execution::restore::source::{self, EtcdSource};
use crate::execution::restore::{self, Restore, checks, subnets};
use crate::host::environment::{Environment, Event, Proposal};
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::plan::{Action, Phase, Step, View};
use crate::model::problem::Problem;
use crate::model::render::masters;
use crate::model::state::records;
use crate::model::target::Remedy;
use crate::phases::record;
use crate::planning::survey::{Found, Wanted};
pub use crate::volumes::operations::claims::{ClaimRestore, restore_claims};
use crate::volumes::operations::objects;
use crate::volumes::operations::recovery;
pub use crate::volumes::operations::recovery::RestoredVolumes;
use crate::volumes::phases::transfer::replace::UndoPolicy;

/// The choices that [`RestoreOptions`] lacks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RestorePolicy {
    /// What happens to the volumes' data that is replaced.
    pub undo: UndoPolicy,
    /// Whether only lost masters are replaced, so that everything continues from its newest data. A restore that abandons half of
    /// the masters or more does that anyway.
    pub replaces_masters: bool,
}

/// Checks everything, puts a backup on all masters, applies the file, and restores volumes.
///
/// If half of the masters or more are abandoned, and another has etcd data that is newer than the backup, that data is used instead.
///
/// # Errors
/// As [`apply`](fn@super::apply). Nothing is changed before [`Proposal::Restore`] is approved. After a later failure, the
/// restore can be run again.
pub fn restore(
    wanted: &Wanted,
    options: &RestoreOptions<'_>,
    environment: &Environment<'_>,
) -> Result<(), Error> {
    restore_with(wanted, options, RestorePolicy::default(), environment)
}

/// As [`restore`](fn@restore), with further choices.
pub(crate) fn restore_with(
    wanted: &Wanted,
    options: &RestoreOptions<'_>,
    policy: RestorePolicy,
    environment: &Environment<'_>,
) -> Result<(), Error> {
    let point = super::PointFile::newest(wanted, options, environment)?;
    let options = &point
        .as_ref()
        .map_or_else(|| options.clone(), |it| it.options(options));
    let (file, identity) = (options.backup, options.identity);
    let backup = restore::check(file, identity, &wanted.spec.name).map_err(Error::invalid)?;
    let mut site = Site::connect_masters(&wanted.spec, Some(&wanted.bundle), environment)
        .with_context(|| {
            format!(
                "a restore needs every master; if one is dead, {}",
                environment.target.advise(Remedy::Abandon)
            )
        })?;
    // New masters get the cluster's identity from its workers.
    site.add_workers()?;
    site.lock_skipping_workers("restore", false)?;
    let found = wanted.look(&site)?;
    let mut departures = options.departures.clone();
    departures.backup = None;
    let former = former_masters(&wanted.view(&found), &backup);
    let replaces_masters =
        policy.replaces_masters || source::is_quorum_lost(&former, &departures.abandon);
    let mut view = departures.view(wanted, &found);
    let has_workers = view.workers().any(|it| it.facts.has_own(masters::UNIT));
    if view.cluster.records.is_empty() {
        require_identity(&site, has_workers)?;
        // No master lists them, and only that makes their route registry tokens known.
        let is_gone = |name: &String| wanted.spec.hosts().all(|(_, host)| host.name != *name);
        departures
            .abandon
            .extend(former.into_iter().filter(is_gone));
    }
    view.skip(|host| site.is_skipped(host));
    let source = match replaces_masters {
        true => EtcdSource::newest(&site, &view, &backup)?,
        false => EtcdSource::Backup,
    };
    let problems = problems(wanted, &found, &view, &backup, &source);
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
    let own = super::backup::volumes_of(file, identity, options.volume_directory)?;
    let newest = own.clone().map(super::backup::with_newest_points);
    let (data, newest) = match options.uses_newest_points {
        true => newest.transpose().map(|it| (it.clone(), it))?,
        // The backup's own data does not need the directory's records.
        false => (own, newest.and_then(Result::ok)),
    };
    let volumes = recovery::Recovery {
        wanted,
        backup: data
            .filter(|_| options.volumes != RestoredVolumes::None)
            .map(Arc::new),
        newest: newest.map(|it| it.catalog.volumes).unwrap_or_default(),
        choice: options.volumes,
        are_disks_intact: replaces_masters && has_workers,
        undo: policy.undo,
    };
    volumes
        .check(&site, options.skip_verify)
        .context("nothing was changed (`--volumes none` restores the rest)")?;
    let taken = &match source {
        EtcdSource::Backup => backup.manifest.taken.clone(),
        _ => {
            environment.notice("A master has newer etcd data than the backup, so that data is kept. To return to the backup instead, run the restore again afterwards, without --abandon.");
            rfc3339(SystemTime::now())
        }
    };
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
    let ledger = known_credentials(&site, &view).context("nothing was changed")?;
    replace_etcd(&restore, &view, &source)?;
    let is_from_backup = !matches!(restore::uncorrected_since(&site), Ok(None));
    let purge = Purge {
        revoked: options.revoked,
        ledger: is_from_backup.then_some(ledger),
    };
    environment.notice("The masters have etcd's data. Starting the cluster:");
    report_unfinished_run(wanted, environment);
    let options = ApplyOptions {
        departures,
        ..ApplyOptions::default()
    };
    let mut reconciler = Reconciler::new(wanted, options, site);
    reconciler.purge = Some(&purge);
    let mut uncorrected = None;
    let end = start_api(&mut reconciler, &volumes, has_workers).and_then(|left| {
        uncorrected = left;
        reconciler.run(Rotation::Nothing)
    });
    // API servers of a newer release would rewrite the restored data.
    let rolls_back = record::reached(&view).is_some_and(|it| it > wanted.spec.version.minor);
    if let Err(error) = &end {
        if !rolls_back {
            start(&reconciler.site);
        }
        if let Some(Err(cause)) = reconciler.purge.map(|it| it.run(&reconciler.site)) {
            let advice = format!(
                "revoked credentials may be valid again ({cause:#}): run the restore again"
            );
            environment.notice(&advice);
            return Err(error.clone());
        }
        let is_uncorrected = !matches!(restore::uncorrected_since(&reconciler.site), Ok(None));
        if (volumes.backup.is_some() || is_uncorrected)
            && !matches!(error, Error::Incomplete { .. })
        {
            environment.notice("The volumes are not restored yet. Fix the reported problems, then run the restore again.");
            return Err(error.clone());
        }
        environment.notice(&format!(
            "The backup is restored. Fix the reported problems, then {}.",
            environment.target.advise(Remedy::Apply)
        ));
    }
    if matches!(end, Ok(_) | Err(Error::Incomplete { .. })) {
        let site = &reconciler.site;
        let corrected = uncorrected.map_or(Ok(()), |saved| {
            volumes.correct_objects(site, saved, true)?;
            restore::mark_corrected(site)
        });
        corrected
            .and(volumes.run(site))
            .context("the cluster is restored, but not all its volumes: run the restore again")?;
    }
    end.map(drop)
}

/// Whether a restore abandons half of its backup's masters or more. Its purpose is then to replace them, and not to go back in time.
pub(crate) fn abandons_quorum(options: &RestoreOptions<'_>) -> Result<bool, Error> {
    let masters = archive::read(options.backup, options.identity, |backup, _| {
        Ok(saved_masters(backup))
    });
    let masters = masters.map_err(Error::invalid)?;
    Ok(source::is_quorum_lost(
        &masters,
        &options.departures.abandon,
    ))
}

/// What is recorded of the credentials. Those of a cluster that still runs are recorded first, since an earlier release has not.
fn known_credentials(site: &Site<'_>, view: &View<'_>) -> Result<Ledger> {
    if view.cluster.api_master.is_some() {
        // The objects that are about to be replaced may be broken.
        accounts::observe(site, None)
            .unwrap_or_default()
            .write(site);
    }
    Ledger::read(site)
}

/// The masters that the cluster had before this restore.
fn former_masters(view: &View<'_>, backup: &Backup) -> BTreeSet<String> {
    if view.leaving.iter().any(|it| it.role.is_master()) {
        let listed = records::remembered(&view.cluster.records);
        return listed
            .filter_map(|it| it.role.is_master().then_some(it.name))
            .collect();
    }
    saved_masters(backup)
}

fn saved_masters(backup: &Backup) -> BTreeSet<String> {
    let saved = ClusterSpec::parse(&backup.cluster, Path::new("/cluster.yaml"));
    let masters = saved.map(|spec| spec.masters).unwrap_or_default();
    masters.into_iter().map(|host| host.name).collect()
}

/// New masters that no worker tells the cluster's identity would create another, and lock out the workers that are down.
fn require_identity(site: &Site<'_>, has_workers: bool) -> Result<(), Error> {
    let skipped = site.skipped();
    if has_workers || skipped.is_empty() {
        return Ok(());
    }
    let reasons = Vec::from_iter(skipped.iter().map(|(host, it)| format!("{host}: {it}")));
    Err(Error::Unreachable(format!(
        "{}\nthe masters are new, and no worker of the cluster responds, so nothing was changed: repair these workers, or replace them too",
        reasons.join("\n")
    )))
}

/// Puts the source's data on the masters. Unless etcd has a quorum that is kept, this stops the API and disconnects the workers.
fn replace_etcd(restore: &Restore<'_>, view: &View<'_>, source: &EtcdSource) -> Result<()> {
    const INCOMPLETE: &str = "the restore is incomplete: run it again";
    let site = restore.site;
    match source {
        EtcdSource::Quorum => return Ok(()),
        EtcdSource::Survivor(master) => match restore.rebuild(master) {
            Ok(()) => return record::adopt(site, view).context(INCOMPLETE),
            // A lost connection says nothing about the data.
            Err(error) if error.is::<Error>() => return Err(error.context(INCOMPLETE)),
            Err(error) => site.environment.notice(&format!(
                "warning: etcd does not start from the data on {master}, so that is set aside, and the backup is restored: {error:#}"
            )),
        },
        EtcdSource::Backup => {}
    }
    let revisions = view
        .masters()
        .filter_map(|it| view.etcd_on(it).status.as_ref());
    let seen = revisions.map(|it| it.header.revision).max();
    restore.stage(seen).context("nothing was stopped")?;
    record::go_back(site, &restore.backup.manifest.kubernetes)?;
    restore.mark_uncorrected()?;
    restore::disconnect_workers(site);
    restore.switch().context(INCOMPLETE)?;
    record::adopt(site, view).context(INCOMPLETE)
}

/// Starts etcd and the API servers, corrects restored objects, and connects the workers that the cluster had.
///
/// Returns when the objects were saved if some corrections are left. An admission webhook may refuse them until its pods run.
fn start_api(
    reconciler: &mut Reconciler<'_>,
    volumes: &recovery::Recovery<'_>,
    has_workers: bool,
) -> Result<Option<u64>, Error> {
    volumes.fill_directories(&reconciler.site)?;
    reconciler.run_only(is_for_etcd)?;
    subnets::reclaim(&reconciler.site)?;
    reconciler.run_only(is_for_api)?;
    let site = &reconciler.site;
    let saved = restore::uncorrected_since(site)?;
    let mut left = None;
    if let Some(saved) = saved {
        match volumes.correct_objects(site, saved, false) {
            Ok(()) => restore::mark_corrected(site)?,
            Err(error) => {
                site.environment.cancel.check()?;
                site.environment.notice(&format!(
                    "warning: the objects of some volumes are corrected once the cluster runs: {error:#}"
                ));
                left = Some(saved);
            }
        }
    }
    if has_workers {
        // The controller manager would take nodes that cannot report for dead, and their pods out of all Services.
        reconciler.run_only(|step| is_for_api(step) || installs(step, &[masters::NAME]))?;
        if saved.is_some() {
            objects::wait_for_newer_pods(&reconciler.site)?;
        }
    }
    Ok(left)
}

fn is_for_etcd(step: &Step) -> bool {
    step.phase_id.position() <= Phase::Etcd.position()
}

/// Whether the API servers need a step. None that starts a controller or a backup does.
fn is_for_api(step: &Step) -> bool {
    const LATER: [&str; 5] = [
        "kube-controller-manager",
        "kube-scheduler",
        "ingress-guard",
        "backup",
        "renewal",
    ];
    // It stays in the plan until the add-ons are applied, so this stage would never end. It still precedes the controllers.
    let is_labelling = matches!(step.action, Action::LabelPrivilegedNamespaces { .. });
    step.phase_id.position() <= Phase::ControlPlane.position()
        && !installs(step, &LATER)
        && !is_labelling
}

fn installs(step: &Step, names: &[&str]) -> bool {
    matches!(&step.action, Action::Component(component, _) if names.contains(&component.name))
}

/// Everything that would keep the restored control plane from starting.
fn problems(
    wanted: &Wanted,
    found: &Found,
    view: &View<'_>,
    backup: &Backup,
    source: &EtcdSource,
) -> Vec<Problem> {
    // A worker's problem stops only that worker, and it may take volumes once it is set up.
    let mut view = view.clone();
    view.hosts.retain(|seen| seen.role.is_master());
    view.sick.clear();
    let manifest = &backup.manifest;
    let foreseen = view
        .hosts
        .iter()
        .map(|it| checks::foresee(it.facts, manifest));
    let foreseen: Vec<Facts> = foreseen.collect();
    let mut after = checks::after(&view, &foreseen);
    after.cluster.provided = None;
    let mut problems = match source {
        EtcdSource::Backup => checks::mismatches(manifest, &backup.cluster, &wanted.spec),
        _ => Vec::new(),
    };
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
