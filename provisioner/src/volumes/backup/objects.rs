//! Adds the cluster's objects to a restore point: a snapshot of etcd, with the keys that a restore needs.
//!
//! The snapshot is taken just before the volumes are captured, and stored after them, so that it never takes their room. A tenant
//! may control every byte of it, so it is only measured and copied here. A restore opens it in a sandbox.

use std::io::{self, Write};
use std::time::Instant;

use anyhow::{Result, anyhow};
use daemon::timestamp::{from_unix_seconds, rfc3339_seconds};

use super::capture::Reader;
use super::outcome::VolumeFailure;
use super::quota::{Limit, check_free_space};
use super::repository::Repository;
use crate::backup::take::{self, SavedSnapshot};
use crate::host::remote::Pipe;
use crate::host::site::Site;
use crate::volumes::model::catalog::{Entry, Objects};

/// What the manifest, the keys and the archive's headers may add to a snapshot.
const MAX_EXTRA_BYTES: u64 = 16 << 20;

/// A cluster's masters.
pub(super) trait ObjectSource {
    /// A digest that changes with the objects and the keys, if a master can tell.
    fn fingerprint(&self) -> Option<String>;
    fn save(&self) -> Result<Snapshot<'_>>;
}

/// Writes a snapshot and its keys as an archive.
pub(super) type ArchiveWriter<'a> = dyn Fn(&mut dyn Write) -> Result<()> + 'a;

/// A snapshot that waits on a master.
pub(super) struct Snapshot<'a> {
    pub kubernetes: String,
    /// The size that the master reports.
    pub bytes: u64,
    pub send: Box<ArchiveWriter<'a>>,
}

/// The objects of a restore point whose volumes are not stored yet.
pub(super) enum CapturedObjects<'a> {
    /// The previous restore point has the same.
    Unchanged(Objects),
    Saved {
        snapshot: Snapshot<'a>,
        taken: String,
        fingerprint: Option<String>,
    },
}

/// Hashes what a master sends, and stops it at the limits of size and time.
struct Meter<'a> {
    output: &'a mut dyn Write,
    hasher: &'a mut blake3::Hasher,
    check: &'a dyn Fn(u64) -> Result<()>,
}

impl<'a> CapturedObjects<'a> {
    /// `may_reuse`: whether a snapshot with the same fingerprint is good enough.
    pub(super) fn new(
        source: &'a dyn ObjectSource,
        repository: &Repository,
        may_reuse: bool,
        now: impl Fn() -> u64,
    ) -> Result<Self> {
        // Rounding up ensures that it has no write from after its time.
        let time = || rfc3339_seconds(from_unix_seconds(now() + 1));
        let fingerprint = source.fingerprint();
        let same = repository.previous_objects().filter(|previous| {
            may_reuse
                && fingerprint.is_some()
                && previous.fingerprint == fingerprint
                && previous.generation == repository.generation()
        });
        Ok(match same {
            Some(previous) => Self::Unchanged(Objects {
                taken: time(),
                is_inherited: false,
                ..previous.clone()
            }),
            None => Self::Saved {
                snapshot: source.save()?,
                taken: time(),
                fingerprint,
            },
        })
    }

    /// Stores and verifies them, if the repository can hold them beside these volumes.
    pub(super) fn store(
        self,
        reader: &Reader<'_>,
        volumes: &[Entry],
        limit: Limit,
        repository: &mut Repository,
    ) -> Result<Objects, VolumeFailure> {
        let (snapshot, taken, fingerprint) = match self {
            Self::Unchanged(objects) => return Ok(objects),
            Self::Saved {
                snapshot,
                taken,
                fingerprint,
            } => (snapshot, taken, fingerprint),
        };
        if snapshot.bytes > reader.quota {
            return Err(VolumeFailure::OverQuota(reader.quota));
        }
        let deadline = Instant::now() + Pipe::time_for(snapshot.bytes);
        let check = |total: u64| {
            if total > snapshot.bytes.saturating_add(MAX_EXTRA_BYTES) {
                Err(anyhow!("the master has sent far more than it announced"))
            } else if Instant::now() > deadline {
                Err(anyhow!("the master sends the snapshot too slowly"))
            } else {
                reader.directory.map_or(Ok(()), check_free_space)
            }
        };
        let had_leftovers = std::mem::replace(&mut repository.has_leftovers, true);
        let mut hasher = blake3::Hasher::new();
        let stored = repository.store.write("etcd", None, &mut |output| {
            (snapshot.send)(&mut Meter {
                output,
                hasher: &mut hasher,
                check: &check,
            })
        });
        // What restic has written of a failed copy counts until it is pruned.
        repository.stored += stored
            .as_ref()
            .map_or(hasher.count(), |it| it.data_added_packed);
        let objects = Objects {
            taken,
            kubernetes: snapshot.kubernetes.clone(),
            snapshot: stored?.snapshot_id,
            digest: hasher.finalize().to_string(),
            bytes: snapshot.bytes,
            generation: repository.generation(),
            fingerprint,
            is_inherited: false,
        };
        if let Err(error) = repository.verify_part(&objects, (&objects.snapshot, &objects.digest)) {
            reader.workers.check_cancellation()?;
            repository.index.set_suspect(true)?;
            return Err(error
                .context("the repository does not return what was stored")
                .into());
        }
        if repository.stored > limit.bytes
            && !repository.can_hold(volumes, Some(&objects), limit.bytes)?
        {
            return Err(VolumeFailure::over(limit));
        }
        repository.has_leftovers = had_leftovers;
        Ok(objects)
    }
}

impl Write for Meter<'_> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        (self.check)(self.hasher.count() + buffer.len() as u64).map_err(io::Error::other)?;
        let written = self.output.write(buffer)?;
        self.hasher.update(&buffer[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

impl ObjectSource for Site<'_> {
    fn fingerprint(&self) -> Option<String> {
        self.connected_masters()
            .find_map(|master| take::fingerprint(self, master).ok())
    }

    fn save(&self) -> Result<Snapshot<'_>> {
        let saved = SavedSnapshot::new(self)?;
        Ok(Snapshot {
            kubernetes: saved.manifest().kubernetes.clone(),
            bytes: saved.manifest().bytes,
            send: Box::new(move |output| saved.send_unencrypted(output)),
        })
    }
}
