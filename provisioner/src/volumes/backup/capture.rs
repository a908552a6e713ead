//! Copies volumes from their workers into the repository.

use std::io::BufRead;
use std::path::Path;
use std::time::{Duration, Instant};

use agent::storage::snapshot::{self, Capture, Captured, Request};
use agent::storage::stream;
use anyhow::{Result, ensure};
use daemon::timestamp::{from_unix_seconds, rfc3339_seconds};
use indicatif::HumanBytes;

use super::chain::{self, Base};
use super::quota::check_free_space;
use super::repository::Repository;
use super::workers::Workers;
use crate::host::remote::Pipe;
use crate::volumes::model::catalog::{Entry, Link, Source};

/// The time that each volume adds to a backup's limit, besides that for its bytes.
const TIME_PER_VOLUME: Duration = Duration::from_secs(20);

/// Reads the volumes for one pass, within its limits of time and size.
pub(super) struct Reader<'a> {
    pub workers: &'a dyn Workers,
    /// Whether the volumes' pods are stopped.
    pub is_stopped: bool,
    /// Whether a file system that fails its check is stored. It would otherwise push the intact backups out.
    pub accepts_damage: bool,
    /// The directory of a local repository.
    pub directory: Option<&'a Path>,
    /// The bytes that workers may still send.
    pub budget: u64,
    /// What one pass may read.
    pub quota: u64,
    deadline: Instant,
}

/// Which links a capture makes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Any,
    Anchor,
    Full,
    /// No snapshot is taken. Writes wait until the volume has been copied, which needs no space on the worker.
    Paused,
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
    pub(super) fn new(workers: &'a dyn Workers, quota: u64, directory: Option<&'a Path>) -> Self {
        Self {
            workers,
            is_stopped: false,
            accepts_damage: false,
            directory,
            budget: quota,
            quota,
            deadline: Instant::now() + 2 * Pipe::time_for(0),
        }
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
        let previous = Vec::from_iter(group.iter().map(|it| repository.base(it).cloned()));
        let (mut bases, mut volumes) = (Vec::new(), Vec::new());
        for (source, previous) in group.iter().zip(&previous) {
            let (links, bytes) = previous
                .as_ref()
                .map_or((&[][..], 0), |it| (&it.links, it.bytes));
            let base = chain::base(
                if matches!(depth, Depth::Full | Depth::Paused) {
                    &[]
                } else {
                    links
                },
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
            owner: (depth != Depth::Paused).then(|| repository.identity.repository.clone()),
            is_stopped: self.is_stopped || depth == Depth::Paused,
        };
        let workers = self.workers;
        let mut entries = Vec::new();
        workers.capture(&group[0].node, capture, &mut |all, input| {
            // The data is fixed by now. Rounding up ensures that it has no write from after its time.
            let earliest = workers.now() + 1;
            // Each restore point of a claim needs a unique time. A time far in the future means that the clock was set back.
            let after_previous = previous
                .iter()
                .flatten()
                .map(|entry| entry.taken_seconds() + 1);
            let seconds = after_previous
                .filter(|time| *time < earliest + 5)
                .fold(earliest, u64::max);
            let taken = rfc3339_seconds(from_unix_seconds(seconds));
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
            for ((source, &base), captured) in group.iter().zip(&bases).zip(all) {
                let mut entry = self.store(source, base, captured, input, repository, fault)?;
                entry.taken.clone_from(&taken);
                if source.definition.is_none() {
                    entry.source.definition = repository
                        .previous(source)
                        .and_then(|it| it.source.definition.clone());
                }
                entry.group = (group.len() > 1).then(|| group[0].location.volume.clone());
                entries.push(entry);
            }
            Ok(())
        })?;
        Ok(entries)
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
        let (mut progress, mut read) = (self.workers.progress(&source.node, &what, expected), 0);
        let mut check = |total| {
            (read, *fault) = (total, (total > self.budget).then_some(Fault::TooLarge));
            ensure!(fault.is_none(), "it is too large");
            self.directory.map_or(Ok(()), check_free_space)?;
            progress(total)
        };
        repository.is_written = true;
        let mut digest = String::new();
        let stored = repository
            .store
            .write(&source.claim, snapshot.is_some(), &mut |output| {
                digest = stream::receive(&mut *input, |it| stream::copy(it, output, &mut check))?.1;
                Ok(())
            });
        self.budget = self.budget.saturating_sub(read);
        self.deadline += Pipe::time_for(read) - Pipe::time_for(0);
        // What restic has written of a failed copy counts until it is pruned.
        repository.stored += stored.as_ref().map_or(read, |it| it.data_added_packed);
        let stored = stored?;
        let amounts = format!(
            "{} read, {} added",
            HumanBytes(read),
            HumanBytes(stored.data_added_packed)
        );
        self.workers.say(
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
            generation: repository.generation(),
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
}
