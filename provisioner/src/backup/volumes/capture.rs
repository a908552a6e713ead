//! Copies volumes from their workers into the repository.

use std::io::BufRead;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use agent::storage::jobs::Job;
use agent::storage::snapshot::{self, Capture, Captured, Request};
use agent::storage::stream;
use agent::storage::volume::Inventory;
use anyhow::{Context as _, Result, ensure};
use config::ports::VOLUME_EXPORT;
use daemon::timestamp::rfc3339_seconds;
use indicatif::HumanBytes;

use super::chain::{self, Base};
use super::quota::{Limit, check_free_space};
use super::repository::Repository;
use crate::host::remote::Pipe;
use crate::host::site::Site;
use crate::model::catalog::{Entry, Link, Source};
use crate::model::render::admin;

/// The time that each volume adds to a backup's limit, besides that for its bytes.
const TIME_PER_VOLUME: Duration = Duration::from_secs(20);

/// One pass over a cluster's volumes.
pub(super) struct Reader<'a> {
    site: &'a Site<'a>,
    /// Whether this machine is a master, which has no SSH access to workers.
    is_scheduled: bool,
    is_stopped: bool,
    /// Whether a file system that fails its check is stored. It would otherwise push the intact backups out.
    pub accepts_damage: bool,
    /// The directory of a local repository.
    directory: Option<&'a Path>,
    /// The bytes that workers may still send.
    budget: u64,
    deadline: Instant,
}

/// Which links a capture makes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Any,
    Anchor,
    Full,
}

/// Why a capture failed.
pub(super) enum Fault {
    /// The workers have sent more than the quota.
    TooLarge,
    /// The file system of this claim fails its check.
    Damaged(String),
    Other(anyhow::Error),
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        site: &'a Site<'a>,
        is_scheduled: bool,
        is_stopped: bool,
        directory: Option<&'a Path>,
    ) -> Self {
        Self {
            site,
            is_scheduled,
            is_stopped,
            accepts_damage: false,
            directory,
            budget: site.spec.volume_backups.quota,
            deadline: Instant::now() + 2 * Pipe::time_for(0),
        }
    }

    /// What one pass may read.
    pub(super) fn limit(&self) -> Limit {
        Limit::new(self.site.spec.volume_backups.quota, None, 0, None)
    }

    /// Does not count the increments that a full backup replaces.
    pub(super) fn refund(&mut self, entries: &[Entry]) {
        self.budget += entries
            .iter()
            .filter_map(|it| it.links.last())
            .map(|it| it.bytes)
            .sum::<u64>();
    }

    pub(super) fn inventory(&self, worker: &str) -> Result<Inventory> {
        let (host, job) = self.job(worker, None)?;
        self.site.storage(host, &job)
    }

    /// Stores a worker's volumes as of one instant. The entries are not verified yet.
    pub(super) fn capture(
        &mut self,
        group: &[Source],
        depth: Depth,
        repository: &mut Repository,
    ) -> Result<Vec<Entry>, Fault> {
        let mut fault = None;
        let result = self.try_capture(group, depth, repository, &mut fault);
        // The pipes turn errors into text.
        result.map_err(|it| fault.unwrap_or(Fault::Other(it)))
    }

    fn try_capture(
        &mut self,
        group: &[Source],
        depth: Depth,
        repository: &mut Repository,
        fault: &mut Option<Fault>,
    ) -> Result<Vec<Entry>> {
        self.deadline += TIME_PER_VOLUME * group.len() as u32;
        ensure!(
            Instant::now() < self.deadline,
            "the other volumes took too long: check the workers"
        );
        let previous = Vec::from_iter(group.iter().map(|it| repository.previous(it).cloned()));
        let (mut bases, mut volumes) = (Vec::new(), Vec::new());
        for (source, previous) in group.iter().zip(&previous) {
            let (links, bytes) = previous
                .as_ref()
                .map_or((&[][..], 0), |it| (&it.links, it.bytes));
            let base = chain::base(
                if depth == Depth::Full { &[] } else { links },
                bytes,
                depth == Depth::Anchor,
            );
            volumes.push(Request {
                location: source.location.clone(),
                parent: base.links.last().map(|it| it.name.clone()),
                keep: chain::parents(links),
            });
            bases.push(base);
        }
        let capture = Capture {
            volumes,
            owner: Some(repository.identity.repository.clone()),
            is_stopped: self.is_stopped,
        };
        let (site, (host, job)) = (self.site, self.job(&group[0].node, Some(capture))?);
        let taken = rfc3339_seconds(SystemTime::now());
        site.export(host, &job, |all: Vec<Captured>, input| {
            ensure!(
                all.len() == group.len(),
                "the worker's response does not match the request"
            );
            let damaged = group
                .iter()
                .zip(&all)
                .find(|it| it.1.is_damaged && !self.accepts_damage);
            *fault = damaged.map(|it| Fault::Damaged(it.0.claim.clone()));
            ensure!(fault.is_none(), "it is damaged");
            let mut entries = Vec::new();
            for ((source, base), captured) in group.iter().zip(bases).zip(all) {
                let mut entry = self.store(source, base, captured, input, repository, fault)?;
                entry.taken.clone_from(&taken);
                entry.group = (group.len() > 1).then(|| group[0].location.volume.clone());
                entries.push(entry);
            }
            Ok(entries)
        })
    }

    fn store(
        &mut self,
        source: &Source,
        mut base: Base<'_>,
        Captured {
            bytes, snapshot, ..
        }: Captured,
        input: &mut dyn BufRead,
        repository: &mut Repository,
        fault: &mut Option<Fault>,
    ) -> Result<Entry> {
        let increment = snapshot.as_ref().filter(|it| it.is_incremental);
        ensure!(
            snapshot.iter().all(|it| snapshot::is_valid(&it.name))
                && (increment.is_none() || !base.links.is_empty()),
            "the worker's response does not match the request"
        );
        *fault = (increment.is_none() && bytes > self.budget).then_some(Fault::TooLarge);
        ensure!(fault.is_none(), "it is too large");
        // An increment may have every block of the image, and the worker cannot tell before.
        let expected = increment.map_or(bytes, |it| it.size);
        let what = format!("backing up {}", source.claim);
        let (mut progress, mut read) = (self.site.progress(&source.node, &what, expected), 0);
        let check = |total| {
            (read, *fault) = (total, (total > self.budget).then_some(Fault::TooLarge));
            ensure!(fault.is_none(), "it is too large");
            self.directory.map_or(Ok(()), check_free_space)?;
            progress(total)
        };
        repository.is_written = true;
        let stored = repository
            .restic
            .store(&source.claim, snapshot.is_some(), |output| {
                stream::receive(input, |it| stream::copy(it, output, check))
            });
        self.budget = self.budget.saturating_sub(read);
        self.deadline += Pipe::time_for(read) - Pipe::time_for(0);
        // What restic has written of a failed copy counts until it is pruned.
        repository.stored += stored.as_ref().map_or(read, |it| it.1.data_added_packed);
        let ((_, digest), stored) = stored?;
        let amounts = format!(
            "{} read, {} added",
            HumanBytes(read),
            HumanBytes(stored.data_added_packed)
        );
        self.site.say(
            &source.node,
            &format!("backed up {}: {amounts}", source.claim),
        );
        let mut entry = Entry {
            source: source.clone(),
            taken: String::new(),
            snapshot: stored.snapshot_id,
            bytes,
            digest,
            links: Vec::new(),
            group: None,
        };
        if let Some(snapshot) = snapshot {
            if !snapshot.is_incremental {
                base = Base {
                    links: &[],
                    is_anchor: true,
                };
            }
            // The volume may have grown since it was listed.
            entry.source.capacity = snapshot.size;
            entry.links = base.links.to_vec();
            entry.links.push(Link {
                snapshot: entry.snapshot.clone(),
                digest: entry.digest.clone(),
                name: snapshot.name,
                bytes: read,
                is_anchor: base.is_anchor,
            });
        }
        Ok(entry)
    }

    /// The host and the job for a worker's capture, or else for its inventory.
    fn job(&self, worker: &str, capture: Option<Capture>) -> Result<(&'a str, Job)> {
        let mut hosts = self.site.spec.hosts();
        let (_, host) = hosts
            .find(|(role, it)| role.is_worker() && it.name == worker)
            .with_context(|| format!("its worker {worker} is not in the cluster"))?;
        Ok(
            match self.site.masters().next().filter(|_| self.is_scheduled) {
                Some(master) => {
                    let (worker, identity) = (
                        SocketAddr::new(host.address, VOLUME_EXPORT),
                        admin::STEM.to_owned(),
                    );
                    (
                        master,
                        Job::Fetch {
                            capture,
                            worker,
                            identity,
                        },
                    )
                }
                None => (&host.name, capture.map_or(Job::List, Job::Capture)),
            },
        )
    }
}
