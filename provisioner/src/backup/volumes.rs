//! Backs up the data of volumes. A volume counts once its new data has been read back. One that fails keeps its previous
//! backup, as do the other volumes of its pods, and never holds up the rest.

mod capture;
mod chain;
mod index;
mod outcome;
pub(crate) mod points;
mod quota;
mod repository;
pub(crate) mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use agent::storage::jobs::Job;
use agent::storage::volume;
use anyhow::{Context as _, Result, bail, ensure};
use zeroize::Zeroizing;

use self::capture::{Depth, Fault, Reader};
use self::index::Index;
pub use self::index::Retention;
pub use self::outcome::{VolumeFailure, VolumeOutcome, VolumesOutcome};
use self::quota::Limit;
pub use self::quota::SharedQuota;
use self::repository::{Check, Repository};
use super::restic::Restic;
use crate::host::site::Site;
use crate::model::bundle::Bundle;
use crate::model::catalog::{Catalog, Entry, Source, VolumeBackup};
use crate::model::error::Error;
use crate::model::kube;
use crate::model::render::etcd::etcdctl;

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

/// One backup of a cluster's volumes. It keeps their directory locked.
pub(crate) struct Run<'a> {
    site: &'a Site<'a>,
    options: VolumeOptions,
    /// Whether this machine is a master.
    is_scheduled: bool,
    /// `None` if the API does not respond.
    sources: Option<Vec<Source>>,
    repository: Option<Repository>,
    outcome: VolumesOutcome,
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
            is_scheduled,
            sources,
            repository: None,
            outcome: VolumesOutcome::default(),
        }
    }

    /// Backs up the volumes. Only a final backup fails for a volume, and only if it could be saved.
    pub(crate) fn take(&mut self, master: &str) -> Result<Option<VolumeBackup>> {
        let site = self.site;
        let mut sources = self
            .sources
            .clone()
            .unwrap_or_else(|| sources::on_workers(site));
        let directory = self.options.directory.clone();
        let is_point = directory
            .as_ref()
            .is_some_and(|it| it.1 == Retention::Point);
        if sources.is_empty() && (is_point || directory.as_ref().is_none_or(|it| !it.0.exists())) {
            // Later restore points need a backup file with their password.
            let has_points = self.is_scheduled && !is_point;
            let password = has_points.then(|| self.password(master)).transpose()?;
            return Ok(password.map(|password| VolumeBackup {
                catalog: Catalog::default(),
                password,
                directory: PathBuf::new(),
            }));
        }
        let bundle = (!self.is_scheduled).then(|| self.bundle()).transpose();
        // Clusters with only static volumes may have an older bundle.
        let is_supported = bundle.is_ok() || !sources.iter().all(Source::is_static);
        let Some((directory, retention)) = directory.filter(|_| is_supported) else {
            let cause = bundle.map_or_else(
                |it| format!("{it:#}"),
                |_| "use --volume-directory".to_owned(),
            );
            site.environment.notice(&format!(
                "warning: the backup does not include the data of volumes: {cause}"
            ));
            return Ok(None);
        };
        let opened = bundle.and_then(|it| self.open(master, &directory, it.as_ref(), is_point));
        let (mut backup, mut repository) = match opened {
            Err(error) if !self.options.is_final => {
                site.environment.cancel.check()?;
                let failure = VolumeFailure::from(error);
                let outcome = |it| VolumeOutcome::new(it, None, Some(Err(failure.clone())));
                self.outcome.volumes = sources.iter().map(outcome).collect();
                return Ok(self.options.previous.clone());
            }
            opened => opened?,
        };
        if repository.was_repaired {
            self.outcome.was_repaired = true;
            site.environment.notice("warning: the volumes' repository was damaged and is repaired; some earlier backups may be lost: check its disk");
        }
        if let (None, Some(newest)) = (&self.sources, repository.records().next()) {
            sources::complete(&mut sources, &newest.catalog);
        }
        if self.options.is_final {
            // Whatever would make it fail shows while the pods still run.
            self.pass(
                &sources,
                &directory,
                Retention::Anchor,
                false,
                &mut repository,
            )?;
            let workers = BTreeSet::from_iter(
                sources
                    .iter()
                    .map(|it| &it.node)
                    .filter(|it| site.host(it).is_ok()),
            );
            workers
                .into_iter()
                .try_for_each(|it| site.storage(it, &Job::StopPods))?;
        }
        let retention = if is_point {
            repository.index.next_point()
        } else {
            retention
        };
        backup.catalog = self.pass(
            &sources,
            &directory,
            retention,
            self.options.is_final,
            &mut repository,
        )?;
        repository.close()?;
        self.outcome.stored_bytes = Some(repository.stored);
        self.outcome.needed_bytes = backup
            .catalog
            .volumes
            .iter()
            .map(Entry::stream_bytes)
            .fold(0, u64::saturating_add)
            .min(repository.stored);
        self.outcome
            .expired_files
            .clone_from(&repository.expired_files);
        self.repository = Some(repository);
        Ok(Some(backup))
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
        master: &str,
        directory: &Path,
        bundle: Option<&Bundle>,
        is_point: bool,
    ) -> Result<(VolumeBackup, Repository)> {
        let site = self.site;
        let index = Index::open(directory, self.is_scheduled)
            .with_context(|| directory.display().to_string())?;
        let password = self.password(master)?;
        // Masters never get the bucket's credentials.
        let s3 = site
            .spec
            .volume_backups
            .s3
            .as_ref()
            .filter(|_| !self.is_scheduled)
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
            (true, Retention::Point) => Check::None,
            (true, _) => Check::Structure,
            // It is the only copy from now on.
            (false, _) if self.options.is_final => Check::AllData,
            (false, _) => Check::SomeData,
        };
        let restic = Restic::new(&backup, site.spec, bundle, &site.environment.cancel)?;
        let repository = Repository::open(
            restic,
            index,
            backup.catalog.clone(),
            check,
            !self.options.keeps_all,
        )?;
        Ok((backup, repository))
    }

    /// Backs up each group of volumes, and adds a record of them all.
    fn pass(
        &mut self,
        sources: &[Source],
        directory: &Path,
        retention: Retention,
        is_stopped: bool,
        repository: &mut Repository,
    ) -> Result<Catalog> {
        let site = self.site;
        let local = repository.identity.s3.is_none().then_some(directory);
        let free = local.map(quota::free_space).transpose()?;
        let limit = Limit::new(
            site.spec.volume_backups.quota,
            self.options.shared_quota,
            repository.stored,
            free,
        );
        let mut reader = Reader::new(site, self.is_scheduled, is_stopped, local);
        reader.accepts_damage = self.options.is_final;
        let workers = BTreeSet::from_iter(sources.iter().map(|it| &it.node));
        let inventories = BTreeMap::from_iter(
            workers
                .into_iter()
                .filter_map(|it| Some((it.clone(), reader.inventory(it).ok()?))),
        );
        let depth = if retention == Retention::Point {
            Depth::Any
        } else {
            Depth::Anchor
        };
        let (mut new, mut results) = (Vec::<Entry>::new(), BTreeMap::new());
        let current = |new: &[Entry], repository: &Repository| {
            let entry = |source: &Source| {
                let own = new.iter().find(|it| it.source.location == source.location);
                own.or_else(|| repository.previous(source)).cloned()
            };
            Vec::from_iter(sources.iter().filter_map(entry))
        };
        let has_snapshots = |source: &Source, repository: &Repository| match inventories
            .get(&source.node)
            .filter(|it| it.has(&source.location))
        {
            Some(inventory) => inventory.has_snapshots(&source.location),
            None => {
                repository
                    .previous(source)
                    .is_none_or(|it| !it.links.is_empty())
                    && !source.is_static()
            }
        };
        let mut frequent = BTreeSet::new();
        for group in sources::groups(sources, &inventories, |it| repository.previous(it)) {
            if group.iter().all(|it| has_snapshots(it, repository)) {
                frequent.extend(group.iter().map(|it| it.location.volume.clone()));
            } else if self.options.is_only_snapshots {
                continue;
            }
            let fits = |entries: &[Entry], repository: &Repository| {
                Ok(repository.stored <= limit.bytes
                    || repository
                        .can_hold(&current(&[&new, entries].concat(), repository), limit.bytes)?)
            };
            let result = back_up(&group, depth, limit, &mut reader, repository, fits);
            site.environment.cancel.check()?;
            if let (true, Err(error)) = (self.options.is_final, &result)
                && let Some(source) = group.iter().find(|it| self.could_be_saved(it))
            {
                bail!("cannot back up the volume of {}: {error}", source.claim);
            }
            let status = result.as_ref().map(drop).map_err(Clone::clone);
            results.extend(
                group
                    .into_iter()
                    .map(|it| (it.location.volume, status.clone())),
            );
            new.extend(result.unwrap_or_default());
        }
        let catalog = Catalog {
            volumes: current(&new, repository),
            ..repository.identity.clone()
        };
        let is_point = matches!(retention, Retention::Point | Retention::Anchor);
        // Without a new backup, the old ones stay.
        let needs_room = repository.stored > limit.with_history && !new.is_empty();
        if !new.is_empty() && (is_point || needs_room) {
            // Unlike a backup file's record, a point holds the new data at once.
            let retention = if is_point {
                retention.clone()
            } else {
                Retention::Point
            };
            repository
                .index
                .add(catalog.clone(), retention, repository.stored)?;
        }
        if needs_room {
            repository.make_room(limit.with_history)?;
        } else if repository.stored > limit.bytes && repository.has_leftovers {
            repository.prune()?;
        }
        if !is_point {
            repository
                .index
                .add(catalog.clone(), retention, repository.stored)?;
        }
        let outcome = |source: &Source| VolumeOutcome {
            is_frequent: frequent.contains(&source.location.volume),
            ..VolumeOutcome::new(
                source,
                catalog.entry(source),
                results.remove(&source.location.volume),
            )
        };
        self.outcome.volumes = sources.iter().map(outcome).collect();
        Ok(catalog)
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

    fn password(&self, master: &str) -> Result<Zeroizing<String>> {
        if let Some(previous) = &self.options.previous {
            return Ok(previous.password.clone());
        }
        let stored =
            Zeroizing::new(
                self.site
                    .etcd(master)
                    .run(&["get", PASSWORD, "--print-value-only"])?,
            );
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

/// Stores and verifies one group. `fits` says whether the repository can hold its entries.
fn back_up(
    group: &[Source],
    mut depth: Depth,
    limit: Limit,
    reader: &mut Reader<'_>,
    repository: &mut Repository,
    fits: impl Fn(&[Entry], &Repository) -> Result<bool>,
) -> Result<Vec<Entry>, VolumeFailure> {
    loop {
        repository.is_written = false;
        let captured = reader.capture(group, depth, repository);
        let had_leftovers = repository.has_leftovers;
        repository.has_leftovers |= repository.is_written;
        let entries = match captured {
            Ok(entries) => entries,
            Err(Fault::TooLarge) => return Err(VolumeFailure::over(reader.limit())),
            Err(Fault::Damaged(claim)) => return Err(VolumeFailure::Damaged(claim)),
            Err(Fault::Other(error)) => return Err(error.into()),
        };
        // The earlier links were verified when they were new, and are read again in turn.
        for entry in &entries {
            let verified = repository
                .restic
                .verify_part(entry, (&entry.snapshot, &entry.digest));
            if let Err(error) = verified {
                repository
                    .index
                    .set_suspect(!matches!(error.downcast_ref(), Some(Error::Cancelled(_))))?;
                return Err(error
                    .context("the repository does not return what was stored")
                    .into());
            }
        }
        if fits(&entries, repository)? {
            repository.has_leftovers = had_leftovers;
            return Ok(entries);
        }
        // A full backup needs none of the earlier ones.
        if entries.iter().all(|it| it.links.len() <= 1) {
            return Err(VolumeFailure::over(limit));
        }
        reader.refund(&entries);
        depth = Depth::Full;
    }
}

fn random() -> Result<String> {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes)
        .ok()
        .context("cannot generate random bytes")?;
    Ok(agent::sha256::of(bytes))
}
