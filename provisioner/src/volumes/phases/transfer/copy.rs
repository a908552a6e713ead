//! Makes a verified copy of a volume on its target, from its worker or from a backup. The volume itself is not changed.

use std::collections::BTreeSet;
use std::io::Read;
use std::time::{Duration, Instant, SystemTime};

use agent::storage::jobs::Job;
use agent::storage::snapshot::{
    Capture, Captured, Goal, Progress, Receive, Request, Snapshot, StreamFormat,
};
use agent::storage::stream;
use agent::storage::volume::{Location, Store, Volume};
use anyhow::{Context as _, Result, bail, ensure};
use blocks::diff;
use daemon::timestamp::unix_millis;

use super::rounds::{self, Round};
use crate::backup::restic::Restic;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::volumes::backup::points::{self, UnreadableBackup};
use crate::volumes::model::catalog::{Content as _, Entry, Source, VolumeBackup};
use crate::volumes::model::placement::{self, Origin, Transfer};

/// The owner of a move's snapshots.
const OWNER: &str = "move";
/// The first copy is sent in parts, after which it can resume. Each is twice as large as the one before.
const FIRST_PART_BYTES: u64 = 64 << 20;

/// The waits before each attempt to read a snapshot. restic itself retries a 503, but neither a 404 nor wrong bytes for long.
const READ_DELAY_SECONDS: [u64; 3] = [0, 5, 15];

/// A verified copy on the target.
pub(super) struct Staged<'a> {
    pub transfer: &'a Transfer,
    pub copy: u64,
    pub capacity: u64,
}

/// A copy on the target that follows a volume's snapshots.
#[derive(Clone)]
pub(super) struct Replica {
    volume: String,
    progress: Progress,
    /// Whether its last round has sent data that it had never had.
    was_full: bool,
    /// Whether an earlier run has begun it, and this one has sent nothing yet.
    is_resumed: bool,
    /// The streams that this run has sent.
    parts: usize,
}

/// Copies the images while their pods run, until the copies are close behind or get no closer.
///
/// If their worker has no room for snapshots, there are no replicas, and the volumes are copied once their pods have stopped.
pub(super) fn precopy(site: &Site<'_>, group: &[Transfer]) -> Result<Vec<Replica>> {
    make_room(site, group)?;
    replicate(site, group)
        .or_else(|error| do_without_snapshots(site, &group[0], error).map(|()| Vec::new()))
}

/// Has the targets' data disks enlarged, as far as these transfers need that.
fn make_room(site: &Site<'_>, transfers: &[Transfer]) -> Result<()> {
    let Some(enlarge) = site.environment.transport.disk_enlarger() else {
        return Ok(());
    };
    for target in BTreeSet::from_iter(transfers.iter().map(|it| &it.to)) {
        ensure!(!site.is_skipped(target), "{target} is skipped");
        let own = Vec::from_iter(transfers.iter().filter(|it| it.to == *target).cloned());
        let inventory = site.inventory(target)?;
        let missing = placement::missing_room(&inventory, &own);
        if missing > 0 && inventory.demand.is_some() {
            enlarge(target, missing)?;
        }
    }
    Ok(())
}

/// Returns the error of a copy from snapshots, unless a full disk explains it.
fn do_without_snapshots(site: &Site<'_>, transfer: &Transfer, error: anyhow::Error) -> Result<()> {
    site.environment.cancel.check()?;
    let node = &transfer.volume.node;
    if !site.inventory(node).is_ok_and(|found| found.is_crowded)
        || site.inventory(&transfer.to).is_err()
    {
        return Err(error);
    }
    site.environment.notice(&format!(
        "warning: {node} is short of space, so the pods of {} are down for the whole copy ({error:#})",
        transfer.volume.claim()
    ));
    Ok(())
}

fn replicate(site: &Site<'_>, group: &[Transfer]) -> Result<Vec<Replica>> {
    let mut replicas = Vec::new();
    for transfer in group.iter().filter(|it| it.volume.has_snapshots()) {
        ensure!(!site.is_skipped(&transfer.to), "{} is skipped", transfer.to);
        replicas.push((transfer, Replica::find(site, transfer)?));
    }
    let mut rounds = Vec::new();
    while rounds::needs_another(&rounds) {
        let (start, mut is_full) = (Instant::now(), false);
        for (transfer, replica) in &mut replicas {
            replica
                .follow(site, transfer)
                .with_context(|| format!("cannot copy {}", transfer.volume.claim()))?;
            is_full |= replica.was_full;
        }
        let time = start.elapsed();
        rounds.push(Round { time, is_full });
    }
    Ok(replicas.into_iter().map(|it| it.1).collect())
}

/// The pods of volumes that come from their workers must be stopped.
pub(super) fn stage_all<'a>(
    site: &Site<'_>,
    transfers: &'a [Transfer],
    replicas: &[Replica],
) -> Result<Vec<Staged<'a>>> {
    // A replica has its room, and its pods are down by now.
    let mut new = transfers.to_vec();
    new.retain(|it| !replicas.iter().any(|replica| replica.is_of(it)));
    make_room(site, &new)?;
    let stage = |it: &'a Transfer| {
        let replica = replicas.iter().find(|replica| replica.is_of(it));
        stage(site, it, replica.cloned())
            .with_context(|| format!("cannot copy {}", it.volume.claim()))
    };
    transfers.iter().map(stage).collect()
}

/// Sends a static volume's backup to its own worker.
pub(crate) fn import_directory(
    site: &Site<'_>,
    host: &str,
    location: &Location,
    backup: &VolumeBackup,
    entry: &Entry,
) -> Result<()> {
    let job = Job::Import {
        location: location.clone(),
        current: None,
        convert: None,
    };
    Restore::new(site, backup, entry)?.send(
        host,
        &job,
        (&entry.snapshot, &entry.digest),
        entry.bytes,
    )
}

fn stage<'a>(
    site: &Site<'_>,
    transfer: &'a Transfer,
    replica: Option<Replica>,
) -> Result<Staged<'a>> {
    let Transfer { volume, to, from } = transfer;
    ensure!(!site.is_skipped(to), "{to} is skipped");
    let copy = new_copy(volume);
    let import = |source: &Source, used| Job::Import {
        location: location(volume, copy),
        current: volume.copy(),
        convert: source.is_static().then(|| source.image_size(used)),
    };
    let (copy, capacity) = match (from, replica) {
        (Origin::Backup(backup, entry), _) if entry.links.is_empty() => {
            let (job, part) = (
                import(&entry.source, entry.bytes),
                (&*entry.snapshot, &*entry.digest),
            );
            Restore::new(site, backup, entry)?.send(to, &job, part, entry.bytes)?;
            (copy, transfer.size())
        }
        (Origin::Backup(backup, entry), _) => (
            Restore::new(site, backup, entry)?.send_chain(transfer)?,
            transfer.size(),
        ),
        (Origin::Worker, Some(mut replica)) => {
            if let Err(error) = replica.update(site, transfer, Some(OWNER), Goal::Exact) {
                do_without_snapshots(site, transfer, error)?;
                return stage(site, transfer, None);
            }
            (replica.progress.copy, replica.progress.size)
        }
        (Origin::Worker, None) if volume.has_snapshots() => {
            let mut replica = Replica::new(volume, None);
            replica.update(site, transfer, None, Goal::Exact)?;
            (replica.progress.copy, replica.progress.size)
        }
        (Origin::Worker, None) => {
            let (source, job) = (Source::of(volume), capture(volume, None, None, Goal::Exact));
            site.export(&volume.node, &job, |[captured]: [Captured; 1], input| {
                let what = format!("copying {} to {to}", volume.claim());
                let progress = site.progress(&volume.node, &what, captured.bytes);
                site.import(to, &import(&source, captured.bytes), |output| {
                    stream::copy(input, output, progress).map(drop)
                })?;
                Ok((copy, source.image_size(captured.bytes)))
            })?
        }
    };
    if matches!(from, Origin::Worker) {
        site.say(
            &volume.node,
            &format!("verified the copy of {} on {to}", volume.claim()),
        );
    }
    Ok(Staged {
        transfer,
        copy,
        capacity,
    })
}

/// The job that sends a volume. For [`Goal::Exact`], its pods must be stopped.
fn capture(volume: &Volume, owner: Option<&str>, parent: Option<String>, goal: Goal) -> Job {
    Job::Capture(Capture {
        volumes: vec![Request {
            parent,
            ..Request::whole(volume.location.clone(), volume.capacity)
        }],
        owner: owner.map(str::to_owned),
        is_stopped: goal == Goal::Exact,
        goal,
    })
}

impl Replica {
    pub(super) fn is_of(&self, transfer: &Transfer) -> bool {
        self.volume == transfer.volume.name()
    }

    fn new(volume: &Volume, progress: Option<Progress>) -> Self {
        Self {
            volume: volume.name().to_owned(),
            is_resumed: progress.is_some(),
            progress: progress.unwrap_or_else(|| Progress {
                copy: new_copy(volume),
                ..Progress::default()
            }),
            was_full: false,
            parts: 0,
        }
    }

    /// What an interrupted transfer has left on the target, or else a new one.
    fn find(site: &Site<'_>, Transfer { volume, to, .. }: &Transfer) -> Result<Self> {
        let job = Job::Progress {
            volume: volume.name().to_owned(),
            current: volume.copy(),
        };
        Ok(Self::new(volume, site.storage(to, &job)?))
    }

    /// Sends drafts until it has the whole image.
    fn follow(&mut self, site: &Site<'_>, transfer: &Transfer) -> Result<()> {
        self.was_full = false;
        for bytes in std::iter::successors(Some(FIRST_PART_BYTES), |it| it.checked_mul(2)) {
            if !self.update(site, transfer, Some(OWNER), Goal::Draft { bytes })? {
                return Ok(());
            }
        }
        bail!("{} sends ever more parts: check it", transfer.volume.node)
    }

    /// Sends the changes since its last snapshot. Returns whether it still has only a part of the image.
    fn update(
        &mut self,
        site: &Site<'_>,
        transfer: &Transfer,
        owner: Option<&str>,
        goal: Goal,
    ) -> Result<bool> {
        let (volume, parent) = (&transfer.volume, self.progress.received.clone());
        let job = capture(volume, owner, parent.clone(), goal);
        site.export(&volume.node, &job, |[captured]: [Captured; 1], input| {
            let is_exact = !captured.is_draft && !captured.is_partial;
            let snapshot = captured
                .snapshot
                .filter(|it| {
                    StreamFormat::of(&it.name) == StreamFormat::Diff
                        && (is_exact || goal != Goal::Exact)
                })
                .context("the worker's response does not match the request")?;
            if std::mem::take(&mut self.is_resumed) && snapshot.is_incremental {
                site.say(
                    &volume.node,
                    &format!("resuming the copy of {}", volume.claim()),
                );
            }
            self.was_full |= !snapshot.is_incremental || captured.is_partial;
            let job = Job::Receive(Receive {
                location: location(volume, self.progress.copy),
                current: volume.copy(),
                bytes: captured.bytes,
                parent: parent.filter(|_| snapshot.is_incremental),
                snapshot: snapshot.clone(),
            });
            self.parts += 1;
            let (to, part) = (&transfer.to, self.parts);
            let what = format!("copying {} to {to}, part {part}", volume.claim());
            let progress = site.progress(&volume.node, &what, captured.stream_bytes);
            site.import(to, &job, |output| {
                stream::send(output, None, |output| {
                    stream::receive(input, |it| diff::relay(it, output, progress)).map(drop)
                })
            })?;
            (self.progress.received, self.progress.size) = (Some(snapshot.name), snapshot.size);
            Ok(captured.is_partial)
        })
    }
}

/// One volume's way from the repository to a worker.
struct Restore<'a> {
    site: &'a Site<'a>,
    restic: Restic,
    backup: &'a VolumeBackup,
    entry: &'a Entry,
}

impl<'a> Restore<'a> {
    fn new(site: &'a Site<'a>, backup: &'a VolumeBackup, entry: &'a Entry) -> Result<Self> {
        let restic = Restic::new(backup, site.spec, site.bundle, &site.environment.cancel)?;
        Ok(Self {
            site,
            restic,
            backup,
            entry,
        })
    }

    /// Sends the links that the target lacks, and returns its copy.
    fn send_chain(&self, transfer: &Transfer) -> Result<u64> {
        let (entry, progress) = (self.entry, Replica::find(self.site, transfer)?.progress);
        let (copy, present) = (progress.copy, links_present(entry, &progress));
        for (index, link) in entry.links.iter().enumerate().skip(present) {
            let request = Receive {
                location: location(&transfer.volume, copy),
                current: transfer.volume.copy(),
                snapshot: Snapshot {
                    name: link.name.clone(),
                    size: entry.source.capacity,
                    is_incremental: index > 0,
                },
                bytes: entry.bytes,
                parent: entry.links[..index].last().map(|it| it.name.clone()),
            };
            self.send(
                &transfer.to,
                &Job::Receive(request),
                (&link.snapshot, &link.digest),
                link.bytes,
            )?;
        }
        Ok(copy)
    }

    /// Sends one restic snapshot to a job, which verifies it.
    fn send(
        &self,
        host: &str,
        job: &Job,
        (snapshot, digest): (&str, &str),
        bytes: u64,
    ) -> Result<()> {
        let Self { site, entry, .. } = self;
        let what = format!("restoring {}", entry.source.claim);
        for delay in READ_DELAY_SECONDS {
            site.environment.clock.sleep(Duration::from_secs(delay));
            let mut progress = site.progress(host, &what, bytes);
            let mut cause = None;
            let result = site.import(host, job, |output| {
                stream::send(output, Some(digest), |output| {
                    let copy = |input: &mut dyn Read| {
                        stream::relay(entry.format(), input, &mut *output, &mut progress).map(drop)
                    };
                    points::read(&self.restic, self.backup, *entry, snapshot, copy).inspect_err(
                        |error| cause = error.downcast_ref().map(UnreadableBackup::to_string),
                    )
                })
            });
            site.environment.cancel.check()?;
            let Some(error) = cause else { return result };
            tracing::warn!(cluster = site.spec.name, error, "cannot read a backup");
            site.environment.notice(&format!(
                "warning: cannot read the backup of {}: {error}",
                entry.source.claim
            ));
        }
        bail!(Error::Invalid(format!(
            "the backup of {} as of {} cannot be read, so its volume and all backups are unchanged: try again later, or choose another restore point",
            entry.source.claim, entry.taken
        )))
    }
}

/// How many of an entry's links a staged copy has. None, if it also has a part of another chain's link. Pure.
fn links_present(entry: &Entry, progress: &Progress) -> usize {
    let name = |index: usize| entry.links.get(index).map(|it| &it.name);
    let is_count = |count: &usize| {
        name(count - 1) == progress.received.as_ref()
            && (progress.interrupted.is_none() || progress.interrupted.as_ref() == name(*count))
            && progress.size <= entry.source.capacity
    };
    (1..=entry.links.len()).find(is_count).unwrap_or_default()
}

fn new_copy(volume: &Volume) -> u64 {
    let now = unix_millis(SystemTime::now()).unsigned_abs();
    now.max(volume.copy().unwrap_or_default().wrapping_add(1))
}

pub(super) fn location(volume: &Volume, copy: u64) -> Location {
    Location {
        volume: volume.name().to_owned(),
        store: Store::Image(copy),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::model::catalog::Link;

    #[test]
    fn a_restore_continues_only_a_copy_that_has_nothing_of_another_chain() {
        let volume = Volume::new("pvc-1", "w1", 0, 1 << 30, serde_json::json!({}));
        let link = |name: &str| Link {
            name: name.to_owned(),
            ..Link::default()
        };
        let entry = Entry {
            links: ["a", "b", "c"].map(link).into(),
            ..Entry::empty(Source::of(&volume), "")
        };
        let present = |received: &str, interrupted: Option<&str>, size| {
            let progress = Progress {
                copy: 1,
                size,
                received: Some(received.to_owned()),
                interrupted: interrupted.map(str::to_owned),
            };
            links_present(&entry, &progress)
        };
        assert_eq!(present("b", None, 1 << 30), 2);
        assert_eq!(present("b", Some("c"), 1 << 30), 2);
        assert_eq!(present("b", Some("x"), 1 << 30), 0);
        assert_eq!(present("c", Some("d"), 1 << 30), 0);
        assert_eq!(present("x", None, 1 << 30), 0);
        assert_eq!(present("b", None, 2 << 30), 0);
    }
}
