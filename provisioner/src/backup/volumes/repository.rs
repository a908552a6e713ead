//! A repository with its records: what it keeps, whether it is intact, and whether it fits its quota.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use daemon::timestamp::rfc3339_seconds;

use super::index::{Index, Record, Retention};
use crate::backup::restic::Restic;
use crate::model::catalog::{Catalog, Entry, Source};

/// A backup reads this much of the older data again, or a fourteenth of it if that is more.
const CHECKED_BYTES: u64 = 1 << 30;
const MAX_CHECK_PARTS: u64 = 14;
/// How long the data that a restore has replaced outlasts the quota.
const UNDO_WITHIN: Duration = Duration::from_hours(24);

pub(super) struct Repository {
    pub restic: Restic,
    pub index: Index,
    /// Its name and its bucket, without volumes.
    pub identity: Catalog,
    /// Its size in bytes.
    pub stored: u64,
    /// Whether it may have data that no record needs.
    pub has_leftovers: bool,
    /// Whether restic has been given data since this was last reset.
    pub is_written: bool,
    /// The backup files whose volumes have made room for newer ones.
    pub expired_files: Vec<PathBuf>,
    /// Whether it was damaged, so that older backups may be lost.
    pub was_repaired: bool,
    /// Whether records may be deleted.
    expires: bool,
}

/// How much of a repository is checked before a backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    /// Nothing, unless the last backup was interrupted. Each restic command takes half a second to derive its key.
    None,
    Structure,
    /// The structure, and the next part of the data.
    SomeData,
    AllData,
}

impl Repository {
    pub(super) fn open(
        restic: Restic,
        index: Index,
        identity: Catalog,
        check: Check,
        expires: bool,
    ) -> Result<Self> {
        let mut repository = Self {
            restic,
            has_leftovers: index.was_interrupted,
            index,
            identity,
            stored: 0,
            was_repaired: false,
            is_written: false,
            expired_files: Vec::new(),
            expires,
        };
        let known = repository.records().next().and_then(|it| it.stored_bytes);
        repository.stored = known.unwrap_or_default();
        if expires {
            repository.index.expire()?;
        }
        repository.index.set_unfinished(true)?;
        let has_lost_files = repository.identity.s3.is_none()
            && repository.restic.pack_bytes() < repository.index.pack_bytes();
        let check = if repository.index.is_suspect() || has_lost_files && known.is_some() {
            Check::AllData
        } else {
            check
        };
        if check != Check::None || repository.has_leftovers || known.is_none() {
            repository.was_repaired = repository.maintain(check)?;
            repository.index.set_suspect(false)?;
        }
        repository.was_repaired |= repository.index.has_unreported_repair();
        repository.index.set_repaired(false)?;
        Ok(repository)
    }

    /// Notes its state for the next backup.
    pub(super) fn close(&self) -> Result<()> {
        self.index
            .set_pack_bytes(self.restic.pack_bytes().unwrap_or_default())?;
        self.index.set_unfinished(self.has_leftovers)
    }

    /// Its records, newest first.
    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.index
            .records
            .iter()
            .filter(|it| is_of(&self.identity, it))
    }

    /// A volume's newest backup.
    pub(super) fn previous(&self, source: &Source) -> Option<&Entry> {
        self.records().find_map(|it| it.catalog.entry(source))
    }

    /// Creates or repairs it, forgets what it has lost, and deletes what no record needs. Returns whether it was damaged.
    fn maintain(&mut self, check: Check) -> Result<bool> {
        let Some(mut found) = self.restic.snapshots()? else {
            self.restic.init()?;
            return self.keep_only(&BTreeSet::new()).map(|()| false);
        };
        let parts = self
            .stored
            .div_ceil(CHECKED_BYTES)
            .clamp(1, MAX_CHECK_PARTS);
        let subset = match check {
            Check::None | Check::Structure => None,
            Check::SomeData => Some((self.index.count_check()? % parts + 1, parts)),
            Check::AllData => Some((1, 1)),
        };
        let mut damage = self.restic.find_damage(subset)?;
        let was_damaged = damage.is_some();
        if was_damaged && subset != Some((1, 1)) {
            // One damaged file makes others likely.
            damage = self.restic.find_damage(Some((1, 1)))?;
        }
        if let Some(packs) = damage {
            let repaired = self
                .restic
                .repair(&packs)
                .and_then(|()| self.restic.find_damage(Some((1, 1))));
            let cause = repaired
                .as_ref()
                .err()
                .map(|it| format!(" ({it:#})"))
                .unwrap_or_default();
            ensure!(
                repaired.is_ok_and(|it| it.is_none()),
                "the repository is damaged{cause}: repair it with restic, or move its directory away to start a new one"
            );
            found = self.restic.snapshots()?.unwrap_or_default();
        }
        self.keep_only(&found).map(|()| was_damaged)
    }

    /// Makes the records and the snapshots agree.
    fn keep_only(&mut self, found: &BTreeSet<String>) -> Result<()> {
        for record in self
            .index
            .records
            .iter_mut()
            .filter(|it| is_of(&self.identity, it))
        {
            if record.catalog.remove_lost(|it| found.contains(it)) {
                record.save()?;
            }
        }
        let needed = BTreeSet::from_iter(self.records().flat_map(|it| it.catalog.snapshots()));
        let obsolete = BTreeSet::from_iter(
            found
                .iter()
                .filter(|it| !needed.contains(it.as_str()))
                .cloned(),
        );
        if self.has_leftovers || !obsolete.is_empty() {
            self.restic.prune(&obsolete)?;
        }
        self.stored = self.restic.size(&needed)?;
        self.has_leftovers = false;
        Ok(())
    }

    /// Whether these entries fit once all records that may expire have done so.
    pub(super) fn can_hold(&self, entries: &[Entry], limit: u64) -> Result<bool> {
        let fixed = self
            .records()
            .filter(|it| !self.may_expire(it))
            .flat_map(|it| it.catalog.snapshots());
        let needed = entries
            .iter()
            .flat_map(Entry::parts)
            .map(|it| it.0)
            .chain(fixed);
        Ok(self.restic.size(&needed.collect())? <= limit)
    }

    /// Deletes the oldest records until a tenth of the limit is free, or only the newest and the [`undo_point`] are left.
    pub(super) fn make_room(&mut self, limit: u64) -> Result<()> {
        let records = &self.index.records;
        let catalogs = Vec::from_iter(records.iter().map(|it| &it.catalog));
        let undo = undo_point(&catalogs, &rfc3339_seconds(SystemTime::now() - UNDO_WITHIN));
        let is_candidate = |index: &usize| {
            is_of(&self.identity, &records[*index])
                && self.may_expire(&records[*index])
                && Some(*index) != undo
        };
        let oldest_first = Vec::from_iter((1..records.len()).rev().filter(is_candidate));
        let size_without = |expired: &[usize]| {
            let kept = records
                .iter()
                .enumerate()
                .filter(|it| !expired.contains(&it.0) && is_of(&self.identity, it.1));
            self.restic
                .size(&kept.flat_map(|it| it.1.catalog.snapshots()).collect())
        };
        let (mut low, mut high) = (0, oldest_first.len());
        while low < high {
            let middle = low.midpoint(high);
            match size_without(&oldest_first[..middle])? <= limit / 10 * 9 {
                true => high = middle,
                false => low = middle + 1,
            }
        }
        for index in &oldest_first[..low] {
            if let Retention::WithFile(file) = self.index.remove(*index)?.retention {
                self.expired_files.push(file);
            }
        }
        self.prune()
    }

    /// Deletes what no record needs.
    pub(super) fn prune(&mut self) -> Result<()> {
        self.keep_only(&self.restic.snapshots()?.unwrap_or_default())?;
        let newest = self
            .index
            .records
            .iter_mut()
            .find(|it| is_of(&self.identity, it));
        newest.map_or(Ok(()), |it| {
            it.stored_bytes = Some(self.stored);
            it.save()
        })
    }

    fn may_expire(&self, record: &Record) -> bool {
        self.expires && record.retention != Retention::Manual
    }
}

fn is_of(identity: &Catalog, record: &Record) -> bool {
    (&record.catalog.repository, &record.catalog.s3) == (&identity.repository, &identity.s3)
}

/// The last backup of a copy that a restore or a move has replaced, if it was taken after `since`. `catalogs`: newest first.
fn undo_point(catalogs: &[&Catalog], since: &str) -> Option<usize> {
    let is_replaced = |old: &Entry| {
        let current = catalogs[0].entry(&old.source);
        *old.taken > *since && current.is_some_and(|it| it.source.location != old.source.location)
    };
    catalogs
        .iter()
        .position(|it| it.volumes.iter().any(is_replaced))
}
