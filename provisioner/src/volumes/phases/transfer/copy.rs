//! Makes a verified copy of a volume on its target, from its worker or from a backup. The volume itself is not changed.

use std::io::{BufRead, Read};
use std::time::{Duration, Instant, SystemTime};

use agent::storage::jobs::Job;
use agent::storage::snapshot::{Capture, Captured, Progress, Receive, Request, Snapshot};
use agent::storage::stream;
use agent::storage::volume::{Location, Store, Volume};
use anyhow::{Context as _, Result, bail, ensure};
use daemon::timestamp::unix_millis;
use indicatif::HumanBytes;

use super::rounds::{self, Round};
use crate::backup::restic::Restic;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::volumes::backup::points::{self, UnreadableBackup};
use crate::volumes::model::catalog::{Entry, Source, VolumeBackup};
use crate::volumes::model::placement::{Origin, Transfer};

/// The owner of a move's snapshots.
const OWNER: &str = "move";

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
    size: u64,
    /// Whether its last snapshot was sent in full.
    was_full: bool,
}

/// Copies the volumes that have snapshots while their pods run, until the copies are close behind or get no closer.
///
/// If their worker has no room for snapshots, there are no replicas, and the volumes are copied once their pods have stopped.
pub(super) fn precopy(site: &Site<'_>, group: &[Transfer]) -> Result<Vec<Replica>> {
    replicate(site, group)
        .or_else(|error| do_without_snapshots(site, &group[0], error).map(|()| Vec::new()))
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
        if site.inventory(&transfer.to)?.has_btrfs {
            replicas.push((transfer, Replica::find(site, transfer)?));
        }
    }
    let mut rounds = Vec::new();
    while rounds::needs_another(&rounds) {
        let (start, mut is_full) = (Instant::now(), false);
        for (transfer, replica) in &mut replicas {
            replica
                .update(site, transfer)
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
        wants_snapshots: false,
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
        wants_snapshots: volume.is_backed_up(),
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
            if let Err(error) = replica.update(site, transfer) {
                do_without_snapshots(site, transfer, error)?;
                return stage(site, transfer, None);
            }
            (replica.progress.copy, replica.size)
        }
        (Origin::Worker, None) => {
            let (source, location) = (Source::of(volume), volume.location.clone());
            site.export(
                &volume.node,
                &Job::Export {
                    location,
                    is_stopped: true,
                },
                |used, input| {
                    relay(site, transfer, &import(&source, used), used, input)?;
                    Ok((copy, source.image_size(used)))
                },
            )?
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

/// Passes a stream from a volume's worker to a job on its target.
fn relay(
    site: &Site<'_>,
    transfer: &Transfer,
    job: &Job,
    bytes: u64,
    input: &mut dyn BufRead,
) -> Result<()> {
    let Transfer { volume, to, .. } = transfer;
    let what = format!("copying {} to {to}", volume.claim());
    site.import(to, job, |output| {
        stream::copy(input, output, site.progress(&volume.node, &what, bytes)).map(drop)
    })
}

impl Replica {
    pub(super) fn is_of(&self, transfer: &Transfer) -> bool {
        self.volume == transfer.volume.name()
    }

    /// What an interrupted transfer has left on the target, or else a new one.
    fn find(site: &Site<'_>, Transfer { volume, to, .. }: &Transfer) -> Result<Self> {
        let (name, current) = (volume.name().to_owned(), volume.copy());
        let found: Option<Progress> = site.storage(
            to,
            &Job::Progress {
                volume: name.clone(),
                current,
            },
        )?;
        Ok(Self {
            volume: name,
            progress: found.unwrap_or_else(|| Progress {
                copy: new_copy(volume),
                ..Progress::default()
            }),
            size: 0,
            was_full: false,
        })
    }

    /// Sends the changes since its last snapshot, or the rest of its first.
    fn update(&mut self, site: &Site<'_>, transfer: &Transfer) -> Result<()> {
        let volume = &transfer.volume;
        if let Some((snapshot, skip)) = self.progress.partial.take() {
            let (job, mut exists) = (
                Job::Resume {
                    location: volume.location.clone(),
                    snapshot,
                    skip,
                },
                false,
            );
            let resumed = site.export(&volume.node, &job, |captured, input| {
                exists = true;
                site.say(
                    &volume.node,
                    &format!(
                        "resuming the copy of {} after {}",
                        volume.claim(),
                        HumanBytes(skip)
                    ),
                );
                self.receive(site, transfer, captured, skip, input)
            });
            // Without that snapshot, the copy starts again.
            if exists {
                resumed?;
            }
        }
        let request = Request {
            parent: self.progress.received.clone(),
            ..Request::whole(volume.location.clone())
        };
        let capture = Capture {
            volumes: vec![request],
            owner: Some(OWNER.to_owned()),
            is_stopped: false,
        };
        site.export(
            &volume.node,
            &Job::Capture(capture),
            |[captured]: [Captured; 1], input| self.receive(site, transfer, captured, 0, input),
        )
    }

    fn receive(
        &mut self,
        site: &Site<'_>,
        transfer: &Transfer,
        captured: Captured,
        skip: u64,
        input: &mut dyn BufRead,
    ) -> Result<()> {
        let snapshot = captured
            .snapshot
            .context("it has no snapshots, although its PersistentVolume says so: try again")?;
        self.was_full = !snapshot.is_incremental;
        let request = Receive {
            location: location(&transfer.volume, self.progress.copy),
            current: transfer.volume.copy(),
            bytes: captured.bytes,
            resume_at: (!snapshot.is_incremental).then_some(skip),
            snapshot: snapshot.clone(),
        };
        let expected = if snapshot.is_incremental {
            snapshot.size
        } else {
            captured.bytes.saturating_sub(skip)
        };
        relay(site, transfer, &Job::Receive(request), expected, input)?;
        (self.progress.received, self.size) = (Some(snapshot.name), snapshot.size);
        Ok(())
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
        let (entry, Progress { copy, received, .. }) =
            (self.entry, Replica::find(self.site, transfer)?.progress);
        let present = entry
            .links
            .iter()
            .position(|it| Some(&it.name) == received.as_ref());
        for (index, link) in entry
            .links
            .iter()
            .enumerate()
            .skip(present.map_or(0, |it| it + 1))
        {
            let request = Receive {
                location: location(&transfer.volume, copy),
                current: transfer.volume.copy(),
                snapshot: Snapshot {
                    name: link.name.clone(),
                    size: entry.source.capacity,
                    is_incremental: index > 0,
                },
                bytes: entry.bytes,
                resume_at: None,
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
                        stream::copy(input, &mut *output, &mut progress).map(drop)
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
