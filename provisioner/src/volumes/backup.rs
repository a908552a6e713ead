//! Backs up the data of volumes, and adds the cluster's objects to restore points. A volume counts once its new data has been read back. One that fails keeps its previous
//! backup, as do the other volumes of its pods, and never holds up the rest.

mod capture;
mod chain;
pub(crate) mod cluster_points;
mod condition;
mod final_point;
mod holdings;
mod index;
pub(crate) mod names;
mod objects;
mod outcome;
mod pass;
pub(crate) mod points;
mod quota;
mod record;
#[cfg(test)]
mod released;
mod repository;
pub(crate) mod restores;
mod retention;
#[cfg(feature = "test-util")]
pub mod simulation;
pub(crate) mod sources;
pub(crate) mod undo;
mod workers;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent::storage::volume;
use anyhow::{Context as _, Result, ensure};
use zeroize::Zeroizing;

use self::capture::Reader;
use self::index::Index;
pub use self::outcome::{VolumeFailure, VolumeOutcome, VolumesOutcome};
use self::pass::{Pass, PassResult};
use self::quota::Limit;
pub use self::quota::SharedQuota;
pub use self::record::Retention;
use self::repository::{Check, Repository};
use self::undo::UndoWriter;
use self::workers::{SiteWorkers, Workers as _};
use crate::backup::restic::Restic;
use crate::host::site::Site;
use crate::model::bundle::Bundle;
use crate::model::kube;
use crate::model::render::etcd::etcdctl;
use crate::volumes::model::catalog::{Catalog, Source, VolumeBackup};

/// The etcd key with restic's password. Neither the Kubernetes API nor a worker can read it.
const PASSWORD: &str = "/gatehouse/volume-backups/password";

/// The volumes' part of a backup.
#[derive(Clone, Debug, Default)]
pub struct VolumeOptions {
    /// The directory for their data, and how long it stays. Default: beside the backup file; a stream then has no volumes.
    pub directory: Option<(PathBuf, Retention)>,
    /// The bundle with restic. Default: the spec's.
    pub bundle: Option<PathBuf>,
    /// An earlier backup, whose password and repository count. On a single host the tenant could replace the cluster's password,
    /// and so evade the quota.
    pub previous: Option<VolumeBackup>,
    /// After an ordinary backup, stop the pods and take another, which has every write. `apply` starts them again.
    pub is_final: bool,
    /// A quota besides `volume_backups.quota`.
    pub shared_quota: Option<SharedQuota>,
    /// Let no earlier backup expire.
    pub keeps_all: bool,
    /// Leave out the volumes without snapshots, whose pods would have to wait for a copy.
    pub is_only_snapshots: bool,
}

/// How long a run waits for another that has its directory. A volume's first backup can take that long.
const TURN_TIMEOUT: Duration = Duration::from_hours(24);

/// One backup of a cluster's volumes. It keeps their directory locked.
pub(crate) struct Run<'a> {
    site: &'a Site<'a>,
    options: VolumeOptions,
    workers: SiteWorkers<'a>,
    /// `None` if the API does not respond.
    sources: Option<Vec<Source>>,
    repository: Option<Repository>,
    outcome: VolumesOutcome,
    /// Why a restore point lacks the cluster's objects.
    objects_failure: Option<VolumeFailure>,
}

impl<'a> Run<'a> {
    pub(crate) fn new(
        site: &'a Site<'a>,
        sources: Option<Vec<Source>>,
        options: VolumeOptions,
        is_scheduled: bool,
    ) -> Self {
        Self {
            site,
            options,
            workers: SiteWorkers { site, is_scheduled },
            sources,
            repository: None,
            outcome: VolumesOutcome::default(),
            objects_failure: None,
        }
    }

    /// Backs up the volumes. Only the final backup with a file fails for a volume, and only if it could be saved.
    ///
    /// `master` has the repository's password, unless the options do.
    pub(crate) fn take(&mut self, master: Option<&str>) -> Result<Option<VolumeBackup>> {
        let site = self.site;
        let directory = self.options.directory.clone();
        let retention = directory.as_ref().map(|it| &it.1);
        let is_point = retention == Some(&Retention::Point);
        let mut sources = self
            .sources
            .clone()
            .unwrap_or_else(|| sources::on_workers(site, is_point && self.options.is_final));
        // Later restore points need a backup file with their password, and with the name of a bucket's repository.
        let is_for_points =
            matches!(retention, Some(Retention::WithFile(_))) && !self.workers.is_scheduled;
        let is_unused = directory.as_ref().is_none_or(|it| !it.0.exists());
        if sources.is_empty() && is_unused && !is_point && !is_for_points {
            let has_points = self.workers.is_scheduled;
            let password = has_points.then(|| self.password(master)).transpose()?;
            return Ok(password.map(VolumeBackup::unused));
        }
        let bundle = (!self.workers.is_scheduled)
            .then(|| self.bundle())
            .transpose();
        // Clusters with only static volumes may have an older bundle.
        let is_supported = bundle.is_ok() || !sources.iter().all(Source::is_static);
        let Some((directory, retention)) = directory.filter(|_| is_supported) else {
            let cause = bundle.map_or_else(
                |it| format!("{it:#}"),
                |_| "use --volume-directory".to_owned(),
            );
            if is_point || !sources.is_empty() {
                site.environment.notice(&format!(
                    "warning: the backup does not include the data of volumes: {cause}"
                ));
            }
            if is_point && self.options.is_final {
                self.fail_all(&sources, &VolumeFailure::Other(cause));
            }
            return Ok(None);
        };
        let opened = bundle.and_then(|it| self.open(master, &directory, it.as_ref(), is_point));
        let has_no_volumes = self.sources.as_ref().is_some_and(Vec::is_empty);
        let (mut backup, mut repository) = match opened {
            Err(error) if !self.options.is_final || has_no_volumes => {
                site.environment.cancel.check()?;
                let failure = VolumeFailure::from(error);
                self.fail_all(&sources, &failure);
                self.objects_failure = is_point.then_some(failure);
                let previous = self.options.previous.clone();
                return Ok(previous.filter(|it| !it.catalog.repository.is_empty()));
            }
            opened => opened?,
        };
        if let (None, Some(newest)) = (&self.sources, repository.newest_complete()) {
            sources::complete(&mut sources, newest.load()?.into_catalog());
        }
        let result = match is_point {
            true => self.take_point(&sources, &directory, &mut repository)?,
            false => self.take_for_file(&sources, &directory, retention, &mut repository)?,
        };
        backup.catalog = result.catalog;
        self.outcome.volumes = result.outcomes;
        self.objects_failure = result.objects_failure;
        self.outcome.was_repaired = repository.report_damage();
        repository.close()?;
        for warning in &repository.warnings {
            tracing::warn!(
                cluster = site.spec.name,
                warning,
                "a repository needs attention"
            );
            site.environment.notice(&format!("warning: {warning}"));
        }
        self.outcome.stored_bytes = Some(repository.stored);
        self.outcome.needed_bytes = repository.needed_bytes()?;
        self.outcome
            .expired_files
            .clone_from(&repository.expired_files);
        self.repository = Some(repository);
        Ok(Some(backup))
    }

    /// As [`Run::finish`], for a restore point. It fails if it should have had nothing but the objects, and lacks them.
    pub(crate) fn finish_point(mut self) -> Result<VolumesOutcome> {
        if let Some(failure) = self.objects_failure.take() {
            let message = format!("the restore point lacks the cluster's objects: {failure}");
            ensure!(
                self.options.is_final || !self.outcome.volumes.is_empty(),
                message
            );
            tracing::warn!(
                cluster = self.site.spec.name,
                error = failure.to_string(),
                "a restore point lacks the cluster's objects"
            );
            self.site.environment.notice(&format!("warning: {message}"));
        }
        Ok(self.finish())
    }

    /// Records the results in the PersistentVolumes, once the backup is written.
    pub(crate) fn finish(self) -> VolumesOutcome {
        if let Some(repository) = self.repository {
            repository.index.commit();
        }
        if self.sources.is_some() {
            self.outcome.annotate(self.site);
        }
        self.outcome
    }

    fn open(
        &self,
        master: Option<&str>,
        directory: &Path,
        bundle: Option<&Bundle>,
        is_point: bool,
    ) -> Result<(VolumeBackup, Repository)> {
        let site = self.site;
        let turn = site.poll(&site.spec.name, "another backup to finish", TURN_TIMEOUT);
        let index = Index::open_in_turn(directory, turn)
            .with_context(|| directory.display().to_string())?;
        let password = self.password(master)?;
        // Masters never get the bucket's credentials.
        let s3 = site
            .spec
            .volume_backups
            .s3
            .as_ref()
            .filter(|_| !self.workers.is_scheduled)
            .map(|it| it.url.clone());
        let previous = self.options.previous.as_ref().map(|it| &it.catalog);
        // A bucket's repository keeps its name when the directory moves.
        let repository = match previous.filter(|it| s3.is_some() && it.s3 == s3) {
            Some(previous) => previous.repository.clone(),
            None => index.repository(&password, s3.is_some())?,
        };
        let backup = VolumeBackup {
            catalog: Catalog {
                repository,
                s3,
                volumes: Vec::new(),
            },
            password,
            directory: directory.to_owned(),
        };
        let check = match (is_point, index.next_point()) {
            // It is the only copy from now on.
            _ if self.options.is_final => Check::AllData,
            (true, Retention::Point) => Check::None,
            (true, _) => Check::Structure,
            (false, _) => Check::SomeData,
        };
        let restic = Restic::new(&backup, site.spec, bundle, &site.environment.cancel)?
            .with_priority_for(&site.environment.target);
        let repository = Repository::open(
            &restic,
            index,
            backup.catalog.clone(),
            check,
            !self.options.keeps_all,
            self.workers.now(),
        )?;
        // Without it, the backup only takes longer.
        let current = restic.with_generation(repository.generation());
        if let Err(error) = current.add_fast_key() {
            tracing::warn!(
                cluster = site.spec.name,
                error = format!("{error:#}"),
                "cannot add a key to a repository"
            );
        }
        Ok((backup, repository))
    }

    /// Opens the directory of [`VolumeOptions`] for an undo point. The password is that of the previous backup.
    pub(crate) fn undo_writer(&self) -> Result<UndoWriter<'_>> {
        let (directory, _) = self
            .options
            .directory
            .as_ref()
            .context("an undo point needs a directory")?;
        let master = self.site.masters().next();
        let (_, repository) = self.open(master, directory, self.site.bundle, true)?;
        Ok(UndoWriter::new(
            self.new_pass(directory, &repository)?,
            repository,
        ))
    }

    fn new_pass<'p>(&'p self, directory: &'p Path, repository: &Repository) -> Result<Pass<'p>> {
        let local = repository.identity.s3.is_none().then_some(directory);
        let free = local.map(quota::free_space).transpose()?;
        let quota = self.site.spec.volume_backups.quota;
        let limit = Limit::new(quota, self.options.shared_quota, repository.stored, free);
        Ok(Pass {
            is_only_snapshots: self.options.is_only_snapshots,
            ..Pass::new(Reader::new(&self.workers, quota, local), limit)
        })
    }

    fn take_point(
        &self,
        sources: &[Source],
        directory: &Path,
        repository: &mut Repository,
    ) -> Result<PassResult> {
        if self.options.is_final {
            let new_pass = |repository: &Repository| self.new_pass(directory, repository);
            return final_point::take(sources, self.site, repository, new_pass);
        }
        let mut pass = self.new_pass(directory, repository)?;
        pass.objects = Some(self.site);
        let retention = repository.index.next_point();
        pass.run(sources, retention, repository, |_| false)
    }

    fn take_for_file(
        &self,
        sources: &[Source],
        directory: &Path,
        retention: Retention,
        repository: &mut Repository,
    ) -> Result<PassResult> {
        let is_final = self.options.is_final;
        let mut run = |retention, is_stopped| {
            let mut pass = self.new_pass(directory, repository)?;
            pass.reader.is_stopped = is_stopped;
            pass.reader.accepts_damage = is_final;
            let is_required = |source: &Source| is_final && self.could_be_saved(source);
            pass.run(sources, retention, repository, is_required)
        };
        if is_final {
            // Whatever would make it fail shows while the pods still run.
            run(Retention::Anchor, false)?;
            let workers = BTreeSet::from_iter(sources.iter().map(|it| &it.node));
            let mut connected = workers.into_iter().filter(|it| self.site.host(it).is_ok());
            connected.try_for_each(|it| self.workers.stop_pods(it))?;
        }
        run(retention, is_final)
    }

    fn fail_all(&mut self, sources: &[Source], failure: &VolumeFailure) {
        let outcome = |it| VolumeOutcome::new(it, None, Some(Err(failure.clone())));
        self.outcome.volumes = sources.iter().map(outcome).collect();
    }

    fn bundle(&self) -> Result<Bundle> {
        let path = self
            .options
            .bundle
            .as_ref()
            .or(self.site.spec.bundle.as_ref());
        let bundle = Bundle::open(path.context("restic comes from a bundle: use --bundle")?)?;
        ensure!(
            bundle.item("restic").is_some(),
            "the bundle lacks restic: create one with this version"
        );
        Ok(bundle)
    }

    /// Whether its worker has the data, or is Ready and only out of SSH's reach.
    fn could_be_saved(&self, source: &Source) -> bool {
        let is_ready = || {
            self.site
                .kube()
                .get(&kube::nodes().name(&source.node))
                .map_or(true, |it| it.is_some_and(|it| it.is_ready()))
        };
        self.site.inventory(&source.node).map_or_else(
            |_| self.sources.is_some() && is_ready(),
            |it| it.has(&source.location),
        )
    }

    fn password(&self, master: Option<&str>) -> Result<Zeroizing<String>> {
        if let Some(previous) = &self.options.previous {
            return Ok(previous.password.clone());
        }
        let unreadable = "cannot read the repository's password from a master, so run `volume backup` with --identity";
        let master = master.context(unreadable)?;
        let stored = self
            .site
            .etcd(master)
            .run(&["get", PASSWORD, "--print-value-only"]);
        let stored = Zeroizing::new(stored.context(unreadable)?);
        if stored.trim().len() == 64 && volume::is_name(stored.trim()) {
            return Ok(Zeroizing::new(stored.trim().to_owned()));
        }
        let new = Zeroizing::new(random()?);
        // If a full etcd rejects it, the backup still has it, and the next one starts another repository.
        self.site
            .try_run(master, etcdctl(&["put", PASSWORD]), &new, 30)?;
        Ok(new)
    }
}

fn random() -> Result<String> {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes)
        .ok()
        .context("cannot generate random bytes")?;
    Ok(agent::sha256::of(bytes))
}
