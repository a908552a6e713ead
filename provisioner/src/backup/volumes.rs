//! Backs up the data of volumes. A volume that cannot be read keeps its previous snapshot, and never holds up the rest.

mod index;
pub(crate) mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use agent::storage::jobs::Job;
use agent::storage::stream;
use agent::storage::volume::{self, BACKED_UP, BACKUP_ERROR};
use anyhow::{Context as _, Result, bail, ensure};
use config::phrases::BACKUP_QUOTA;
use config::ports::VOLUME_EXPORT;
use daemon::timestamp::rfc3339_seconds;
use indicatif::HumanBytes;
use serde_json::json;
use zeroize::Zeroizing;

use self::index::Index;
pub use self::index::Retention;
use super::restic::Restic;
use crate::host::remote::Pipe;
use crate::host::site::{Refusal, Site};
use crate::model::bundle::Bundle;
use crate::model::catalog::{Catalog, Entry, Source, VolumeBackup};
use crate::model::kube;
use crate::model::render::admin;
use crate::model::render::etcd::etcdctl;
use crate::model::untrusted;

/// The etcd key with restic's password. Neither the Kubernetes API nor a worker can read it.
const PASSWORD: &str = "/gatehouse/volume-backups/password";
/// The time that each volume adds to a backup's limit, besides that for its bytes.
const TIME_PER_VOLUME: Duration = Duration::from_secs(20);

/// The volumes' part of a backup.
#[derive(Clone, Debug, Default)]
pub struct VolumeOptions {
    /// The directory for their data, and how long it stays. Default: beside the backup file; a stream then has no volumes.
    pub directory: Option<(PathBuf, Retention)>,
    /// The bundle with restic. Default: the spec's.
    pub bundle: Option<PathBuf>,
    /// An earlier backup, whose password counts. On a single host the tenant could replace the cluster's, and so evade the quota.
    pub previous: Option<VolumeBackup>,
    /// Stop the pods first and leave them stopped, so that the backup has every write. `apply` starts them again.
    pub is_final: bool,
}

/// One backup of a cluster's volumes. It keeps their directory locked.
pub(crate) struct Run<'a> {
    site: &'a Site<'a>,
    options: VolumeOptions,
    /// Whether this machine is a master.
    is_scheduled: bool,
    /// `None` if the API does not respond.
    sources: Option<Vec<Source>>,
    index: Option<Index>,
    /// The time of each volume's new snapshot, or why it has none.
    results: BTreeMap<String, Result<String, Failure>>,
}

/// Why a volume has no new snapshot.
#[derive(Clone, Debug, thiserror::Error)]
enum Failure {
    /// With the quota in bytes.
    #[error("it exceeds {BACKUP_QUOTA} of {}: delete data, or raise the quota", HumanBytes(*.0))]
    OverQuota(u64),
    #[error("{0}")]
    Other(String),
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        error
            .downcast()
            .unwrap_or_else(|error| Self::Other(untrusted::line(&format!("{error:#}"))))
    }
}

/// What a backup may still take.
struct Budget {
    /// Bytes in the repository.
    stored: u64,
    /// Bytes from the workers.
    read: u64,
    deadline: Instant,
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
            index: None,
            results: BTreeMap::new(),
        }
    }

    /// Takes the snapshots. Only a final backup fails for a volume, and only if it could be saved.
    pub(crate) fn take(&mut self, master: &str) -> Result<Option<VolumeBackup>> {
        let site = self.site;
        let mut sources = self
            .sources
            .clone()
            .unwrap_or_else(|| sources::on_workers(site));
        let directory = self.options.directory.clone();
        if sources.is_empty() && directory.as_ref().is_none_or(|it| !it.0.exists()) {
            return Ok(None);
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
        let index = Index::open(&directory).with_context(|| directory.display().to_string());
        let (bundle, mut index) = match bundle.and_then(|it| Ok((it, index?))) {
            Err(error) if !self.options.is_final => {
                self.results.extend(sources.into_iter().map(|it| {
                    (
                        it.location.volume,
                        Err(Failure::Other(format!("{error:#}"))),
                    )
                }));
                return Ok(self.options.previous.clone());
            }
            opened => opened?,
        };
        let password = self.password(master)?;
        // Masters never get the bucket's credentials.
        let s3 = site
            .spec
            .volume_backups
            .s3
            .as_ref()
            .filter(|_| !self.is_scheduled)
            .map(|it| it.url.clone());
        let catalog = Catalog {
            repository: index.repository(&password, s3.is_some())?,
            s3,
            volumes: Vec::new(),
        };
        let earlier = Vec::from_iter(
            index
                .catalogs
                .iter()
                .filter(|it| (&it.repository, &it.s3) == (&catalog.repository, &catalog.s3)),
        );
        if let (None, Some(newest)) = (&self.sources, earlier.first()) {
            sources::complete(&mut sources, newest);
        }
        let mut backup = VolumeBackup {
            catalog,
            password,
            directory,
        };
        let mut needed = BTreeSet::from_iter(
            earlier
                .iter()
                .flat_map(|it| &it.volumes)
                .map(|it| it.snapshot.clone()),
        );
        let mut opened = Restic::new(
            &backup,
            site.spec,
            bundle.as_ref(),
            &site.environment.cancel,
        )
        .and_then(|restic| {
            Ok((
                self.prepare(&restic, &mut needed, index.was_interrupted)?,
                restic,
            ))
        })
        .map_err(Failure::from);
        if let (true, Ok(_)) = (self.options.is_final, &opened) {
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
        for source in &sources {
            let entry = match &mut opened {
                Ok((budget, restic)) => self
                    .snapshot(source, restic, budget, &backup)
                    .map_err(Failure::from),
                Err(error) => Err(error.clone()),
            };
            site.environment.cancel.check()?;
            if let (true, Err(error)) = (self.options.is_final, &entry)
                && self.could_be_saved(source)
            {
                bail!("cannot back up the volume of {}: {error}", source.claim);
            }
            self.results.insert(
                source.location.volume.clone(),
                entry.clone().map(|it| it.taken),
            );
            let previous = || {
                earlier
                    .iter()
                    .filter_map(|it| it.entry(source))
                    .find(|it| needed.contains(&it.snapshot))
                    .cloned()
            };
            backup.catalog.volumes.extend(entry.ok().or_else(previous));
        }
        index.add(
            backup.catalog.clone(),
            retention,
            opened.is_ok() && self.results.values().all(Result::is_ok),
        )?;
        self.index = Some(index);
        Ok(Some(backup))
    }

    /// Records the results in the PersistentVolumes, once the backup is written. Returns the failures.
    pub(crate) fn finish(self) -> Vec<String> {
        if let Some(index) = self.index {
            index.commit();
        }
        let (mut failures, mut is_accepted) = (Vec::new(), self.sources.is_some());
        for (name, result) in &self.results {
            let source = self
                .sources
                .iter()
                .flatten()
                .find(|it| it.location.volume == *name);
            let claim = source.map_or(name, |it| &it.claim);
            let annotations = match result {
                Ok(taken) => json!({BACKED_UP: taken, BACKUP_ERROR: null}),
                Err(error) => {
                    failures.push(format!("the volume of {claim} was not backed up: {error}"));
                    match error {
                        Failure::OverQuota(_) => json!({BACKUP_ERROR: error.to_string()}),
                        // The tenant reads this, and the cause may name the operator's paths and servers.
                        Failure::Other(_) => {
                            json!({BACKUP_ERROR: "the backup's log has the cause"})
                        }
                    }
                }
            };
            let patch = json!({"metadata": {"annotations": annotations}});
            if is_accepted
                && let Err(error) = self
                    .site
                    .kube()
                    .patch("persistentvolumes", None, name, &patch)
            {
                // Any other error would repeat, perhaps slowly.
                is_accepted = Refusal::status(&error) == Some(404);
                self.site.environment.notice(&format!(
                    "warning: `status` will not show the backup of {claim}: {error:#}"
                ));
            }
        }
        failures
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

    /// Creates the repository or deletes what has expired in it. Afterwards `needed` has only snapshots that exist.
    fn prepare(
        &self,
        restic: &Restic,
        needed: &mut BTreeSet<String>,
        was_interrupted: bool,
    ) -> Result<Budget> {
        let found = match restic.snapshots()? {
            Some(found) => restic.check().map(|()| found)?,
            None => restic.init().map(|()| BTreeSet::new())?,
        };
        needed.retain(|it| found.contains(it));
        if was_interrupted || found != *needed {
            restic.prune(&(&found - needed))?;
        }
        let (quota, used) = (
            self.site.spec.volume_backups.quota,
            if needed.is_empty() { 0 } else { restic.size()? },
        );
        Ok(Budget {
            stored: quota.saturating_sub(used),
            read: quota,
            deadline: Instant::now() + 2 * Pipe::time_for(0),
        })
    }

    fn snapshot(
        &self,
        source: &Source,
        restic: &Restic,
        budget: &mut Budget,
        backup: &VolumeBackup,
    ) -> Result<Entry> {
        let (site, location) = (self.site, source.location.clone());
        budget.deadline += TIME_PER_VOLUME;
        ensure!(
            Instant::now() < budget.deadline,
            "the other volumes took too long: check the workers"
        );
        let worker = site
            .spec
            .hosts()
            .find(|(role, it)| role.is_worker() && it.name == source.node);
        let worker = worker
            .with_context(|| format!("its worker {} is not in the cluster", source.node))?
            .1;
        let (host, job) = match site.masters().next().filter(|_| self.is_scheduled) {
            Some(master) => (
                master,
                Job::Fetch {
                    location,
                    worker: SocketAddr::new(worker.address, VOLUME_EXPORT),
                    identity: admin::STEM.to_owned(),
                },
            ),
            None => (
                &*worker.name,
                Job::Export {
                    location,
                    is_stopped: self.options.is_final,
                },
            ),
        };
        let over_quota = Failure::OverQuota(site.spec.volume_backups.quota);
        let (taken, what) = (
            rfc3339_seconds(SystemTime::now()),
            format!("backing up {}", source.claim),
        );
        let (mut announced, mut read) = (0, 0);
        let result = site.export(host, &job, |bytes, input| {
            announced = bytes;
            ensure!(bytes <= budget.read, over_quota.clone());
            let mut progress = site.progress(&source.node, &what, bytes);
            let check = |total| {
                read = total;
                ensure!(total <= budget.read, over_quota.clone());
                if backup.catalog.s3.is_none() {
                    check_free_space(&backup.directory)?;
                }
                progress(total)
            };
            let ((_, digest), stored) = restic.store(&source.claim, |output| {
                stream::receive(input, |it| stream::copy(it, output, check))
            })?;
            Ok((
                Entry {
                    source: source.clone(),
                    taken,
                    snapshot: stored.snapshot_id,
                    bytes,
                    digest,
                },
                stored.data_added_packed,
            ))
        });
        let fits = announced.max(read) <= budget.read;
        budget.read = budget.read.saturating_sub(read);
        budget.deadline += Pipe::time_for(read) - Pipe::time_for(0);
        // The pipes have turned that error into text.
        ensure!(fits, over_quota);
        let (entry, added) = result?;
        if added > budget.stored {
            restic.prune(&[entry.snapshot].into())?;
            bail!(over_quota);
        }
        budget.stored -= added;
        site.say(
            &source.node,
            &format!(
                "backed up {}: {} read, {} added",
                source.claim,
                HumanBytes(read),
                HumanBytes(added)
            ),
        );
        Ok(entry)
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

/// The disk may also hold etcd, or other clusters' backups.
fn check_free_space(directory: &Path) -> Result<()> {
    let disk = nix::sys::statvfs::statvfs(directory)?;
    let reserve = (disk.blocks() * disk.fragment_size() / 10).clamp(1 << 30, 10 << 30);
    ensure!(
        disk.blocks_available() * disk.fragment_size() > reserve,
        "the backups' disk has less than {} free: free some space",
        HumanBytes(reserve)
    );
    Ok(())
}

fn random() -> Result<String> {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes)
        .ok()
        .context("cannot generate random bytes")?;
    Ok(agent::sha256::of(bytes))
}
