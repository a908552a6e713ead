//! A repository with its records: what it keeps, whether it is intact, and whether it fits its quota.
//!
//! The records say what must exist, and no response of the store ever changes them. Snapshots are deleted only from the current
//! generation, only if no record needs them, and only while the store lists all that the records do need.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use deletion::{Asset, Deletion, Expiry, Reason};

use super::condition::Condition;
use super::index::Index;
use super::record::Header;
use super::record::{DAY_SECONDS, Retention};
use crate::backup::store::{self, DataPart, Diagnosis, SnapshotStore};
use crate::volumes::model::catalog::{Catalog, Content, Entry, Objects, Source};

/// One part of the data is read in each interval: all of a local repository in a day, and of a bucket, which bills for it, in a week.
const CHECK_INTERVAL_SECONDS: u64 = DAY_SECONDS / 4;
const LOCAL_PARTS: u64 = 4;
const BUCKET_PARTS: u64 = 28;
/// A repository of up to this size is also read completely for each backup file.
const SMALL_BYTES: u64 = 1 << 30;
/// A survey reads this many snapshots, those of the newest restore points first.
const MAX_SURVEYED: usize = 300;

pub(super) struct Repository {
    /// The current generation.
    pub store: Box<dyn SnapshotStore>,
    pub index: Index,
    /// Its name and its bucket, without volumes.
    pub identity: Catalog,
    /// The size of the current generation in bytes.
    pub stored: u64,
    /// Whether it may have data that no record needs.
    pub has_leftovers: bool,
    /// Whether restic has been given data since this was last reset.
    pub is_written: bool,
    /// The backup files whose volumes have made room for newer ones.
    pub expired_files: Vec<PathBuf>,
    /// Backups that have no record yet, but on which the next ones build.
    pub unrecorded: Vec<Entry>,
    /// What the operator should know.
    pub warnings: Vec<String>,
    condition: Condition,
    /// The snapshots of the current generation that were read and verified since it was opened or pruned.
    verified: BTreeSet<String>,
    /// Whether records may be deleted.
    expires: bool,
    /// When it was opened, in seconds since 1970.
    pub now: u64,
}

/// What is checked before a backup, besides the data that is due.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    /// Nothing, unless the last backup was interrupted.
    None,
    Structure,
    /// The structure, and all data of a small repository.
    SomeData,
    AllData,
}

impl Repository {
    pub(super) fn open(
        store: &dyn SnapshotStore,
        index: Index,
        identity: Catalog,
        check: Check,
        expires: bool,
        now: u64,
    ) -> Result<Self> {
        let mut condition = Condition::read(&index.directory, &identity.repository);
        let records = index
            .records
            .iter()
            .filter(|record| record.is_of(&identity));
        let known = records.clone().find_map(|record| record.stored_bytes);
        let in_use = BTreeSet::from_iter(
            records
                .flat_map(|record| &record.needs.generations)
                .copied(),
        );
        condition.generation = in_use.iter().copied().fold(condition.generation, u32::max);
        for earlier in in_use.range(..condition.generation) {
            condition.retired.entry(*earlier).or_default();
        }
        let mut repository = Self {
            store: store.generation(condition.generation),
            has_leftovers: index.was_interrupted,
            index,
            identity,
            stored: known.unwrap_or_default(),
            is_written: false,
            expired_files: Vec::new(),
            unrecorded: Vec::new(),
            warnings: Vec::new(),
            condition,
            verified: BTreeSet::new(),
            expires,
            now,
        };
        if expires {
            repository.index.expire(now)?;
        }
        repository.index.set_unfinished(true)?;
        repository.protect_damaged_records()?;
        let parts = repository.parts_to_read(check);
        let is_new = known.is_none() || repository.needed().is_empty();
        if check != Check::None || !parts.is_empty() || repository.has_leftovers || is_new {
            repository.examine(&parts)?;
            repository.prune()?;
            repository.maintain_retired();
        }
        Ok(repository)
    }

    /// Notes its state for the next backup.
    pub(super) fn close(&mut self) -> Result<()> {
        self.condition.pack_bytes = self.store.pack_bytes();
        self.save_condition()?;
        self.index.set_unfinished(self.has_leftovers)
    }

    /// Finds the restore points that damage has affected, now that the volumes have new ones. Returns whether a generation was
    /// replaced since the last call.
    pub(super) fn report_damage(&mut self) -> bool {
        if self.condition.needs_survey {
            self.survey();
        }
        let Some(cause) = self.condition.unreported_damage.take() else {
            return false;
        };
        self.warnings.push(format!(
            "the volumes' repository is damaged ({cause}), so backups now go to {}, and the old one stays until its restore points expire: check its storage",
            self.store.location()
        ));
        true
    }

    pub(super) fn generation(&self) -> u32 {
        self.condition.generation
    }

    /// Its records, newest first.
    pub(super) fn records(&self) -> impl Iterator<Item = &Header> {
        self.index
            .records
            .iter()
            .filter(|record| record.is_of(&self.identity))
    }

    /// A volume's newest backup, other than an undo point.
    pub(super) fn previous(&self, source: &Source) -> Option<&Entry> {
        self.index.newest.find(source, |origin| {
            origin.is_complete && origin.identity == self.identity
        })
    }

    /// The newest record that has all volumes.
    pub(super) fn newest_complete(&self) -> Option<&Header> {
        self.records().find(|record| record.is_complete())
    }

    /// The objects of the newest restore point, unless a backup file has followed it.
    pub(super) fn previous_objects(&self) -> Option<&Objects> {
        self.newest_complete()?.objects.as_ref()
    }

    /// The backup on which a volume's next one can build.
    pub(super) fn base(&self, source: &Source) -> Option<&Entry> {
        let unrecorded = self
            .unrecorded
            .iter()
            .find(|entry| entry.source.location == source.location);
        unrecorded
            .or_else(|| {
                self.index
                    .newest
                    .find(source, |origin| origin.identity == self.identity)
            })
            .filter(|entry| entry.generation == self.generation())
    }

    /// Reads a snapshot back, unless that was just done.
    pub(super) fn verify_part(&mut self, content: &dyn Content, part: (&str, &str)) -> Result<()> {
        if !self.verified.contains(part.0) {
            self.store.verify_part(content, part)?;
            self.verified.insert(part.0.to_owned());
        }
        Ok(())
    }

    fn parts_to_read(&mut self, check: Check) -> Vec<DataPart> {
        let count = if self.identity.s3.is_some() {
            BUCKET_PARTS
        } else {
            LOCAL_PARTS
        };
        let due = self
            .condition
            .schedule
            .advance(self.now, CHECK_INTERVAL_SECONDS, count);
        let reads_all = check == Check::AllData
            || (check == Check::SomeData && self.stored <= SMALL_BYTES)
            || self.index.is_suspect()
            || self.store.pack_bytes() < self.condition.pack_bytes;
        if reads_all { vec![DataPart::ALL] } else { due }
    }

    /// Checks the current generation, and starts the next one if it is damaged. After an error, the next backup checks again.
    pub(super) fn examine(&mut self, parts: &[DataPart]) -> Result<()> {
        self.condition.needs_survey |= self.index.is_suspect();
        let mut needed = self.needed();
        // The volumes that this backup has stored so far have no record yet.
        needed.extend(self.verified.iter().map(String::as_str));
        if let Err(error) = self.store.inspect(&needed, parts) {
            let diagnosis =
                store::diagnose(&*self.store, self.generation(), &needed).map_err(|_| error);
            let diagnosis = diagnosis
                .context("cannot read the volumes' repository, and the next backup tries again")?;
            if let Diagnosis::Damaged { successor, cause } = diagnosis {
                self.start_generation(successor, format!("{cause:#}"))?;
            }
        }
        self.save_condition()?;
        self.index.set_suspect(false)
    }

    /// Nobody knows which snapshots a damaged record needs, so none of its generation may be deleted.
    fn protect_damaged_records(&mut self) -> Result<()> {
        let damaged = self.index.damaged_records.clone();
        let current = self.generation();
        let known = &mut self.condition.damaged_records;
        known.retain(|name, _| damaged.contains(name));
        let Some(new) = damaged.iter().find(|name| !known.contains_key(*name)) else {
            return Ok(());
        };
        for name in &damaged {
            known.entry(name.clone()).or_insert(current);
        }
        let successor = store::create_successor(&*self.store, current)?;
        self.start_generation(successor, format!("the record {new} is not JSON"))
    }

    fn start_generation(&mut self, successor: u32, cause: String) -> Result<()> {
        let condition = &mut self.condition;
        store::check_replacement_rate(&condition.retired, self.now)
            .with_context(|| cause.clone())?;
        condition.retired.insert(condition.generation, self.now);
        condition.generation = successor;
        condition.needs_survey = true;
        condition.unreported_damage = Some(cause);
        condition.pack_bytes = None;
        self.store = self.store.generation(successor);
        self.stored = 0;
        self.verified.clear();
        self.save_condition()
    }

    fn save_condition(&self) -> Result<()> {
        self.condition
            .save(&self.index.directory, &self.identity.repository)
    }

    /// Whether `found` is true for a backup in an earlier generation. It sees the newest first, and one record at a time.
    fn any_retired(&self, mut found: impl FnMut(&dyn Content) -> bool) -> Result<bool> {
        let is_retired = |generation: u32| generation != self.generation();
        for header in self.records() {
            if header.needs.generations.iter().copied().any(is_retired) {
                let record = header.load()?;
                let mut retired = record.contents().filter(|it| is_retired(it.generation()));
                if retired.any(&mut found) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Reads the restore points of earlier generations, so that no restore chooses an unreadable one by default.
    fn survey(&mut self) {
        let mut read = BTreeSet::new();
        let mut unreadable = BTreeSet::new();
        let is_interrupted = self.any_retired(|content| {
            for part in content.parts() {
                if read.len() < MAX_SURVEYED
                    && read.insert(part.0.to_owned())
                    && self.store.verify_part(content, part).is_err()
                {
                    // During an outage, or after a cancellation, a failed read says nothing about the snapshot.
                    if !matches!(self.store.snapshots(), Ok(Some(_))) {
                        return true;
                    }
                    unreadable.insert(part.0.to_owned());
                }
                if unreadable.contains(part.0) {
                    break;
                }
            }
            false
        });
        if matches!(is_interrupted, Ok(false)) {
            self.condition.unreadable = unreadable;
            self.condition.needs_survey = false;
        }
    }

    /// Tries the unreadable snapshots again, and deletes the generations whose records have all expired.
    fn maintain_retired(&mut self) {
        let mut untried = self.condition.unreadable.clone();
        let has_recovered = !untried.is_empty()
            && self
                .any_retired(|content| {
                    let mut parts = content.parts().into_iter();
                    parts.any(|part| {
                        untried.remove(part.0) && self.store.verify_part(content, part).is_ok()
                    })
                })
                .unwrap_or_default();
        self.condition.needs_survey |= has_recovered;
        for number in self.condition.retired.clone().into_keys() {
            if !self.expires
                || self
                    .records()
                    .any(|record| record.needs.generations.contains(&number))
            {
                continue;
            }
            let store = self.store.generation(number);
            let location = store.location();
            if let Some((record, _)) = self
                .condition
                .damaged_records
                .iter()
                .find(|(_, last)| number <= **last)
            {
                self.warnings.push(format!(
                    "{location} is kept for the damaged record {record}: repair or delete that file"
                ));
                continue;
            }
            let destroy = || {
                store.destroy(Deletion::decide(
                    Asset::Repository,
                    &location,
                    Reason::Expired(Expiry::Unreferenced),
                )?)
            };
            match destroy() {
                Ok(()) => drop(self.condition.retired.remove(&number)),
                Err(error) => self.warnings.push(format!("cannot delete {location}, whose backups have expired ({error:#}): delete it by hand")),
            }
        }
    }

    /// The snapshots of the current generation that these backups and the matching records need.
    fn snapshots_of<'a>(
        &'a self,
        contents: impl Iterator<Item = &'a dyn Content>,
        is_counted: impl Fn(&Header) -> bool,
    ) -> BTreeSet<&'a str> {
        let counted = self.records().filter(|record| is_counted(record));
        let needs = counted.map(|record| &record.needs);
        let mut snapshots = self.index.snapshots.union(needs, self.generation());
        let current = contents.filter(|it| it.generation() == self.generation());
        snapshots.extend(current.flat_map(|it| it.parts()).map(|(id, _)| id));
        snapshots
    }

    fn needed(&self) -> BTreeSet<&str> {
        self.snapshots_of(std::iter::empty(), |_| true)
    }

    /// The bytes that these backups take together with the matching records.
    pub(super) fn size_with(
        &self,
        entries: &[Entry],
        is_counted: impl Fn(&Header) -> bool,
    ) -> Result<u64> {
        let contents = entries.iter().map(|it| it as &dyn Content);
        self.store.size(&self.snapshots_of(contents, is_counted))
    }

    /// Whether these entries and objects fit once all records that may expire have done so.
    pub(super) fn can_hold(
        &self,
        entries: &[Entry],
        objects: Option<&Objects>,
        limit: u64,
    ) -> Result<bool> {
        let is_fixed = |record: &Header| !self.is_recent_undo(record) && !self.may_expire(record);
        let volumes = entries.iter().map(|it| it as &dyn Content);
        let contents = volumes.chain(objects.map(|it| it as &dyn Content));
        Ok(self.store.size(&self.snapshots_of(contents, is_fixed))? <= limit)
    }

    /// At most how many bytes the named restore points and the newest record need.
    pub(super) fn needed_bytes(&self) -> Result<u64> {
        let named = self.records().filter(|record| record.name().is_some());
        let mut bytes = 0;
        for header in named.chain(self.newest_complete()) {
            let record = header.load()?;
            let volumes = record.volumes.iter().map(Entry::stream_bytes);
            let sizes = volumes.chain(record.objects.as_ref().map(|it| it.bytes));
            bytes = sizes.fold(bytes, u64::saturating_add);
        }
        Ok(bytes.min(self.stored))
    }

    /// Such records have an allowance of their own, so they neither make room nor push out others.
    pub(super) fn is_recent_undo(&self, record: &Header) -> bool {
        record.is_undo() && (record.is_of_last_day(self.now) || record.name().is_some())
    }

    /// If the records exceed the limit, deletes the oldest until a tenth of it is free. The newest stays.
    ///
    /// `is_only_objects`: whether the newest has no new data of a volume. Only others of that kind then give way.
    pub(super) fn make_room(&mut self, limit: u64, is_only_objects: bool) -> Result<()> {
        let records = &self.index.records;
        let is_candidate = |position: &usize| {
            let record = &records[*position];
            record.is_of(&self.identity)
                && record.needs.generations.contains(&self.generation())
                && (record.is_only_objects || !is_only_objects)
                && self.may_expire(record)
                && !self.is_recent_undo(record)
        };
        let oldest_first = Vec::from_iter((1..records.len()).rev().filter(is_candidate));
        let size_without = |expired: &[usize]| {
            let files =
                BTreeSet::from_iter(expired.iter().map(|position| &records[*position].file));
            self.size_with(&[], |record| {
                !files.contains(&record.file) && !self.is_recent_undo(record)
            })
        };
        let mut low = 0;
        let mut high = if size_without(&[])? > limit {
            oldest_first.len()
        } else {
            0
        };
        while low < high {
            let middle = low.midpoint(high);
            match size_without(&oldest_first[..middle])? <= limit / 10 * 9 {
                true => high = middle,
                false => low = middle + 1,
            }
        }
        let reason = |record: &Header| match record.is_undo() {
            true => Reason::Expired(Expiry::Retention),
            false => Reason::Expired(Expiry::Quota),
        };
        for record in self.index.remove(&oldest_first[..low], reason)? {
            if let Retention::WithFile(file) = record.retention {
                self.expired_files.push(file);
            }
        }
        self.prune()
    }

    /// Deletes what no record needs.
    pub(super) fn prune(&mut self) -> Result<()> {
        let needed = self.needed();
        let mut obsolete = self.store.list_with(needed.iter().copied())?;
        obsolete.retain(|id| !needed.contains(id.as_str()));
        if self.has_leftovers || !obsolete.is_empty() {
            self.store
                .delete_snapshots(&obsolete, needed.len(), Expiry::Unreferenced)?;
        }
        self.stored = self.store.size(&needed)?;
        self.has_leftovers = false;
        self.verified.clear();
        self.condition.pack_bytes = self.store.pack_bytes();
        match self
            .index
            .records
            .iter_mut()
            .find(|record| record.is_of(&self.identity))
        {
            Some(newest) if newest.stored_bytes != Some(self.stored) => {
                newest.stored_bytes = Some(self.stored);
                let mut record = newest.load()?;
                record.stored_bytes = newest.stored_bytes;
                record.save()
            }
            _ => Ok(()),
        }
    }

    fn may_expire(&self, record: &Header) -> bool {
        self.expires && record.retention != Retention::Manual
    }
}
