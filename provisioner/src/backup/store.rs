//! What backups need from a repository, and what follows when one cannot be read.
//!
//! A repository is never repaired, because a store that fails for a while looks exactly like a damaged one. It gets a successor
//! with the next generation number instead, and stays as it is until all its backups have expired.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};

use agent::storage::snapshot::StreamFormat;
use anyhow::{Context as _, Result, bail, ensure};
use deletion::{Asset, Deletion, Expiry, Reason};
use serde::{Deserialize, Serialize};

use crate::volumes::model::catalog::{Content, Entry};

/// An interrupted creation can leave a generation unusable, so the next one in use may be this many numbers higher.
pub(crate) const MAX_GENERATION_STEP: u32 = 3;

/// One generation of a repository. Only the methods that take a [`Deletion`] remove or replace anything.
pub(crate) trait SnapshotStore {
    /// Another generation of the same repository. The first has the number 0.
    fn generation(&self, number: u32) -> Box<dyn SnapshotStore>;

    /// Its path or URL.
    fn location(&self) -> String;

    fn create(&self) -> Result<()>;

    /// Gives a store that has just failed some time to recover.
    fn wait_for_recovery(&self) {}

    /// The IDs of the snapshots that the store lists, which may be too few. `None` if it finds no repository.
    fn snapshots(&self) -> Result<Option<BTreeSet<String>>>;

    /// Checks its structure, and reads a part of its data.
    fn check(&self, part: Option<DataPart>) -> Result<()>;

    /// The bytes that these snapshots take together. Of very many, shared data may count more than once.
    fn size(&self, snapshots: &BTreeSet<&str>) -> Result<u64>;

    /// The size of a local repository's data files, which is much cheaper to read than [`Self::size`].
    fn pack_bytes(&self) -> Option<u64>;

    /// Makes a snapshot of what `produce` writes, unless that fails. Without a format, that is a tar archive.
    fn write(
        &self,
        tag: &str,
        format: Option<StreamFormat>,
        produce: &mut dyn FnMut(&mut dyn Write) -> Result<()>,
    ) -> Result<Stored>;

    /// Passes a snapshot's file to `consume`, which must read all of it.
    fn read(
        &self,
        snapshot: &str,
        format: Option<StreamFormat>,
        consume: &mut dyn FnMut(&mut dyn Read) -> Result<()>,
    ) -> Result<()>;

    /// Deletes these snapshots. If the store then lists exactly `remaining` others, it deletes the data that none of them needs.
    fn prune(
        &self,
        obsolete: &BTreeSet<String>,
        remaining: usize,
        deletion: Deletion,
    ) -> Result<()>;

    /// Deletes all its data, if it exists.
    fn destroy(&self, deletion: Deletion) -> Result<()>;
}

/// The target of the [`Deletion`] of these snapshots.
pub(super) fn snapshots_name(snapshots: &BTreeSet<String>, location: &str) -> String {
    let names = match snapshots.is_empty() {
        true => "of an unfinished backup".to_owned(),
        false => Vec::from_iter(snapshots.iter().map(|id| format!("{id:.8}"))).join(", "),
    };
    format!("{names} in {location}")
}

/// restic's summary of a new snapshot.
#[derive(Deserialize)]
pub(crate) struct Stored {
    pub snapshot_id: String,
    pub data_added_packed: u64,
}

/// One of `count` equal parts of a repository's data. The first has the number 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DataPart {
    pub number: u64,
    pub count: u64,
}

/// How far the regular reading of a repository's data has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CheckSchedule {
    /// The number of the last interval since 1970 whose part was read.
    last_interval: Option<u64>,
}

/// The result of [`diagnose`].
pub(crate) enum Diagnosis {
    /// The failure has passed.
    Readable,
    /// The repository still fails, while its store works. This generation is ready to take its place.
    Damaged {
        successor: u32,
        cause: anyhow::Error,
    },
}

impl DataPart {
    pub(crate) const ALL: Self = Self {
        number: 1,
        count: 1,
    };
}

impl CheckSchedule {
    /// Returns the parts of the intervals that have begun since the last call. However often that is, it covers all data within
    /// `count` intervals.
    pub(crate) fn advance(
        &mut self,
        now_seconds: u64,
        interval_seconds: u64,
        count: u64,
    ) -> Vec<DataPart> {
        let current = now_seconds / interval_seconds;
        let due = match self.last_interval.replace(current) {
            Some(last) if last <= current => current - last,
            _ => 1,
        };
        if due >= count {
            return vec![DataPart::ALL];
        }
        (0..due)
            .map(|back| DataPart {
                number: (current - back) % count + 1,
                count,
            })
            .collect()
    }
}

impl dyn SnapshotStore + '_ {
    /// Lists the snapshots, and fails unless all the needed ones are among them.
    pub(crate) fn list_with<'a>(
        &self,
        needed: impl IntoIterator<Item = &'a str>,
    ) -> Result<BTreeSet<String>> {
        let location = self.location();
        let listed = self
            .snapshots()?
            .with_context(|| format!("there is no repository at {location}"))?;
        match needed.into_iter().find(|id| !listed.contains(*id)) {
            Some(missing) => bail!("{location} does not list the snapshot {missing:.8}"),
            None => Ok(listed),
        }
    }

    /// Checks that it has the needed snapshots and is consistent, and reads these parts of its data.
    ///
    /// It is created only if nothing is needed from it: a new key would make the old data unreadable for good.
    pub(crate) fn inspect(&self, needed: &BTreeSet<&str>, parts: &[DataPart]) -> Result<()> {
        if !needed.is_empty() {
            self.list_with(needed.iter().copied())?;
        } else if self.snapshots()?.is_none() {
            return self.create();
        }
        match parts {
            [] => self.check(None),
            _ => parts.iter().try_for_each(|part| self.check(Some(*part))),
        }
    }

    /// Decides and runs a [prune](SnapshotStore::prune).
    pub(crate) fn delete_snapshots(
        &self,
        obsolete: &BTreeSet<String>,
        remaining: usize,
        expiry: Expiry,
    ) -> Result<()> {
        let name = snapshots_name(obsolete, &self.location());
        let deletion = Deletion::decide(Asset::RepositorySnapshots, name, Reason::Expired(expiry))?;
        self.prune(obsolete, remaining, deletion.within(self.location()))
    }

    /// Checks that the snapshots of these entries are listed.
    pub(crate) fn require(&self, entries: &[Entry]) -> Result<()> {
        for number in BTreeSet::from_iter(entries.iter().map(|entry| entry.generation)) {
            let store = self.generation(number);
            let location = store.location();
            let listed = store.snapshots()?.with_context(|| {
                format!("the volumes' data is not at {location}: put it there, or use --volume-directory")
            })?;
            for entry in entries.iter().filter(|entry| entry.generation == number) {
                ensure!(
                    entry.snapshots().all(|id| listed.contains(id)),
                    "{location} no longer has the data of {}, or does not list it: try again, or use a newer backup or --newest-volumes",
                    entry.source.claim
                );
            }
        }
        Ok(())
    }

    /// Reads all of an entry's snapshots, and compares them with what the worker sent.
    pub(crate) fn verify(&self, entry: &Entry) -> Result<()> {
        entry
            .parts()
            .into_iter()
            .try_for_each(|part| self.verify_part(entry, part))
    }

    pub(crate) fn verify_part(
        &self,
        content: &dyn Content,
        (snapshot, digest): (&str, &str),
    ) -> Result<()> {
        let mut hasher = blake3::Hasher::new();
        self.read_part(content, snapshot, &mut |input| {
            Ok(hasher.update_reader(input).map(drop)?)
        })?;
        ensure!(
            hasher.finalize().to_string() == digest,
            "the data does not match its checksum"
        );
        Ok(())
    }

    /// Reads one of the content's snapshots from the generation that has it.
    pub(crate) fn read_part(
        &self,
        content: &dyn Content,
        snapshot: &str,
        consume: &mut dyn FnMut(&mut dyn Read) -> Result<()>,
    ) -> Result<()> {
        self.generation(content.generation())
            .read(snapshot, content.format(), consume)
    }
}

/// Decides what a failed inspection of the generation `current` means. Creating the successor first shows that the store works,
/// so an outage is an error and not damage. Nothing is lost if the diagnosis is wrong.
pub(crate) fn diagnose(
    store: &dyn SnapshotStore,
    current: u32,
    needed: &BTreeSet<&str>,
) -> Result<Diagnosis> {
    let successor = create_successor(store, current)?;
    // A few seconds of errors are not worth a full backup.
    store.wait_for_recovery();
    let Err(cause) = store.generation(current).inspect(needed, &[DataPart::ALL]) else {
        return Ok(Diagnosis::Readable);
    };
    // The store may have failed, or the operation may have been cancelled, during that inspection.
    store.generation(successor).check(None)?;
    Ok(Diagnosis::Damaged { successor, cause })
}

/// Each generation costs a full backup, so a store that keeps failing must not get one for each attempt. `retired` has the times
/// at which the earlier generations were replaced.
pub(crate) fn check_replacement_rate(retired: &BTreeMap<u32, u64>, now: u64) -> Result<()> {
    const MAX_PER_DAY: usize = 3;
    let recent = retired
        .values()
        .filter(|since| since.abs_diff(now) < 86_400);
    ensure!(
        recent.count() < MAX_PER_DAY,
        "the repository is damaged again after {MAX_PER_DAY} replacements within a day: repair or replace its storage"
    );
    Ok(())
}

/// Returns the number of an empty generation after `current`.
pub(crate) fn create_successor(store: &dyn SnapshotStore, current: u32) -> Result<u32> {
    let mut last_used = current;
    let mut number = current;
    loop {
        number += 1;
        let candidate = store.generation(number);
        match candidate.snapshots()? {
            Some(snapshots) if snapshots.is_empty() => return Ok(number),
            Some(_) => last_used = number,
            None => match candidate.create() {
                Err(_) if number < last_used + MAX_GENERATION_STEP => {}
                created => return created.map(|()| number),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_data_is_read_once_in_a_period_however_often_backups_run() {
        const DAY: u64 = 86_400;
        for every in [300, 3600, DAY, 6 * DAY] {
            let mut schedule = CheckSchedule::default();
            schedule.advance(100 * DAY, DAY, 30);
            let runs = (1..=30 * DAY / every).map(|run| 100 * DAY + run * every);
            let mut read = Vec::from_iter(
                runs.flat_map(|now| schedule.advance(now, DAY, 30))
                    .map(|part| part.number),
            );
            read.sort_unstable();
            assert_eq!(read, Vec::from_iter(1..=30), "{every}");
            assert_eq!(schedule.advance(999 * DAY, DAY, 30), [DataPart::ALL]);
            assert_eq!(schedule.advance(131 * DAY, DAY, 30).len(), 1);
        }
    }
}
