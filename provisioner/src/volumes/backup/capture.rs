//! Copies volumes from their workers into the repository.

use std::collections::BTreeSet;
use std::io::BufRead;
use std::path::Path;
use std::time::{Duration, Instant};

use agent::storage::snapshot::{self, Capture, Captured, Goal, Request, StreamFormat};
use agent::storage::stream;
use anyhow::{Result, bail, ensure};
use daemon::timestamp::{from_unix_seconds, rfc3339_seconds};
use indicatif::HumanBytes;

use super::chain;
use super::quota::check_free_space;
use super::repository::Repository;
use super::workers::Workers;
use crate::host::remote::Pipe;
use crate::model::untrusted;
use crate::volumes::model::catalog::{Entry, Link, Source};

/// The time that each volume adds to a backup's limit, besides that for its bytes.
const TIME_PER_VOLUME: Duration = Duration::from_secs(20);
/// The drafts that may precede the capture of an instant.
const MAX_DRAFTS: usize = 3;
/// After a draft that was smaller, few changes are left for the worker to copy.
const SMALL_DRAFT_BYTES: u64 = 256 << 20;
const MISMATCH: &str = "the worker's response does not match the request";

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
    /// The restic snapshots that the last capture has made.
    new_snapshots: BTreeSet<String>,
}

/// A volume's chain during a capture, which adds a link for each draft and then one for the instant.
struct Chain {
    links: Vec<Link>,
    /// Whether the new links are anchors.
    is_anchor: bool,
    /// The snapshots on which the next backup builds if this one fails.
    keep: Vec<String>,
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
            new_snapshots: BTreeSet::new(),
        }
    }

    /// Whether the last capture has made this restic snapshot.
    pub(super) fn is_new(&self, snapshot: &str) -> bool {
        self.new_snapshots.contains(snapshot)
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
        self.new_snapshots.clear();
        let mut chains = Vec::from_iter(
            group
                .iter()
                .map(|it| Chain::new(repository.base(it), depth)),
        );
        let (budget, mut goal) = (self.budget, Goal::ExactIfSmall);
        for drafts in 1..=MAX_DRAFTS + 1 {
            let request = |(source, chain): (&Source, &Chain)| Request {
                parent: chain.links.last().map(|it| it.name.clone()),
                keep: chain.keep.clone(),
                ..Request::whole(source.location.clone(), source.capacity)
            };
            let capture = Capture {
                volumes: group.iter().zip(&chains).map(request).collect(),
                owner: (depth != Depth::Paused).then(|| repository.identity.repository.clone()),
                is_stopped: self.is_stopped || depth == Depth::Paused,
                goal,
            };
            self.deadline +=
                Pipe::time_for(Pipe::allowance_for(capture.capacity())) - Pipe::time_for(0);
            // A round repeats blocks of the one before, so only the largest counts.
            let lowest = std::mem::replace(&mut self.budget, budget);
            let entries = self.round(group, capture, &mut chains, repository, fault);
            let read = budget - self.budget;
            self.budget = self.budget.min(lowest);
            if let Some(entries) = entries? {
                return Ok(entries);
            }
            if read < SMALL_DRAFT_BYTES || drafts >= MAX_DRAFTS {
                goal = Goal::Exact;
            }
        }
        bail!(MISMATCH)
    }

    /// Adds a link to each chain. `None` if those are drafts.
    fn round(
        &mut self,
        group: &[Source],
        capture: Capture,
        chains: &mut [Chain],
        repository: &mut Repository,
        fault: &mut Option<Fault>,
    ) -> Result<Option<Vec<Entry>>> {
        let previous = Vec::from_iter(
            group
                .iter()
                .filter_map(|it| Some(repository.base(it)?.taken_seconds())),
        );
        let mut is_draft = false;
        let workers = self.workers;
        let mut entries = Vec::new();
        workers.capture(&group[0].node, capture, &mut |all, input| {
            // The data is fixed by now. Rounding up ensures that it has no write from after its time.
            let earliest = workers.now() + 1;
            // Each restore point of a claim needs a unique time. A time far in the future means that the clock was set back.
            let after_previous = previous.iter().map(|seconds| seconds + 1);
            let seconds = after_previous
                .filter(|time| *time < earliest + 5)
                .fold(earliest, u64::max);
            let taken = rfc3339_seconds(from_unix_seconds(seconds));
            ensure!(all.len() == group.len(), MISMATCH);
            is_draft = all.iter().any(|it| it.is_draft || it.is_partial);
            let damaged = group
                .iter()
                .zip(&all)
                .find(|it| it.1.is_damaged && !self.accepts_damage);
            *fault = damaged.map(|it| Fault::Damaged(it.0.claim.clone()));
            ensure!(fault.is_none(), "it is damaged");
            for ((source, chain), captured) in group.iter().zip(&mut *chains).zip(all) {
                if is_draft && captured.snapshot.is_none() {
                    stream::receive(&mut *input, |_| Ok(()))?;
                    continue;
                }
                if !is_draft {
                    repository.warnings.extend(warnings(source, &captured));
                }
                let mut entry = self.store(source, chain, captured, input, repository, fault)?;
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
        Ok((!is_draft).then_some(entries))
    }

    fn store(
        &mut self,
        source: &Source,
        chain: &mut Chain,
        Captured {
            bytes,
            snapshot,
            stream_bytes,
            is_draft,
            ..
        }: Captured,
        input: &mut dyn BufRead,
        repository: &mut Repository,
        fault: &mut Option<Fault>,
    ) -> Result<Entry> {
        let increment = snapshot.as_ref().filter(|it| it.is_incremental);
        let format = snapshot.as_ref().map(|it| StreamFormat::of(&it.name));
        let parent_format = chain.links.last().map(|it| StreamFormat::of(&it.name));
        ensure!(
            snapshot.iter().all(|it| snapshot::is_valid(&it.name))
                && (increment.is_none() || format == parent_format),
            MISMATCH
        );
        *fault = (increment.is_none() && bytes > self.budget).then_some(Fault::TooLarge);
        ensure!(fault.is_none(), "it is too large");
        let expected = match format {
            Some(StreamFormat::Diff) => stream_bytes,
            _ => increment.map_or(bytes, |it| it.size),
        };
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
            .write(&source.claim, format, &mut |output| {
                digest = stream::receive(&mut *input, |it| {
                    stream::relay(format, it, output, &mut check)
                })?
                .1;
                Ok(())
            });
        self.budget = self.budget.saturating_sub(read);
        self.deadline += Pipe::time_for(read) - Pipe::time_for(0);
        // What restic has written of a failed copy counts until it is pruned.
        repository.stored += stored.as_ref().map_or(read, |it| it.data_added_packed);
        let stored = stored?;
        self.new_snapshots.insert(stored.snapshot_id.clone());
        let amounts = format!(
            "{} read, {} added",
            HumanBytes(read),
            HumanBytes(stored.data_added_packed)
        );
        let done = if is_draft {
            "stored a draft of"
        } else {
            "backed up"
        };
        self.workers
            .say(&source.node, &format!("{done} {}: {amounts}", source.claim));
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
                (chain.links, chain.is_anchor) = (Vec::new(), true);
            }
            // The volume may have grown since it was listed.
            entry.source.capacity = snapshot.size;
            chain.links.push(Link {
                snapshot: entry.snapshot.clone(),
                digest: entry.digest.clone(),
                name: snapshot.name,
                bytes: read,
                is_anchor: chain.is_anchor,
            });
            entry.links.clone_from(&chain.links);
        }
        Ok(entry)
    }
}

impl Chain {
    fn new(previous: Option<&Entry>, depth: Depth) -> Self {
        let (links, bytes) = previous.map_or((&[][..], 0), |it| (&it.links, it.bytes));
        let usable = match depth {
            Depth::Full | Depth::Paused => &[],
            Depth::Any | Depth::Anchor => links,
        };
        let base = chain::base(usable, bytes, depth == Depth::Anchor);
        Self {
            links: base.links.to_vec(),
            is_anchor: base.is_anchor,
            keep: chain::parents(links),
        }
    }
}

/// What the operator should know about the tracking of a volume's writes. Pure.
fn warnings(source: &Source, captured: &Captured) -> impl Iterator<Item = String> {
    let Source { claim, node, .. } = source;
    let count = captured.unmarked_changes;
    let unmarked = (count > 0).then(|| format!(
        "{count} block(s) of {claim} have changed without a write to its device, so earlier restore points may lack them, and this one has them: check the disk of {node}"
    ));
    let untracked = captured.tracking_error.as_deref().map(untrusted::line).map(|cause| format!(
        "{node} cannot track writes ({cause}), so those to {claim} wait while the whole volume is compared: use a kernel with BTF and BPF tracing"
    ));
    unmarked.into_iter().chain(untracked)
}
