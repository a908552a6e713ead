//! Reads the restore points of a directory: each backup of a volume, whether or not a backup file names it.
//!
//! Nothing here changes a repository or a record. Each function holds one record at a time, besides what it returns.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use agent::storage::volume::Location;
use anyhow::{Context as _, Result, bail};
use daemon::timestamp::{from_unix_seconds, rfc3339_seconds, unix_seconds};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tenant_api::PointSelector;
use zeroize::Zeroizing;

use super::condition::Condition;
use super::index;
use super::record::{self, Header, Record};
use super::restores::Restores;
use crate::backup::store::SnapshotStore;
use crate::model::error::Error;
use crate::volumes::model::catalog::{Catalog, Content, Entry, Source, VolumeBackup, parse_time};

/// A claim's data at one time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct RestorePoint {
    /// `NAMESPACE/NAME`
    pub claim: String,
    /// `2026-12-24T10:15:00Z`
    pub time: String,
    /// The approximate size of the data.
    pub bytes: u64,
}

/// What a list shows of a restore point.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct PointSummary {
    pub claim: String,
    #[serde(flatten)]
    pub details: tenant_api::RestorePoint,
}

/// A restore point, with what it takes to read it.
#[derive(Clone, Debug)]
pub(crate) struct ListedPoint {
    pub claim: String,
    pub details: tenant_api::RestorePoint,
    pub entry: Entry,
    /// The name and the bucket of its repository.
    pub repository: Catalog,
}

/// An [`Entry`] without its chain and its claim's definition, which are nearly all of it.
#[derive(Deserialize)]
struct Outline {
    location: Location,
    claim: String,
    claim_uid: String,
    taken: String,
    bytes: u64,
    group: Option<String>,
    #[serde(default)]
    generation: u32,
}

/// The store did not return a snapshot.
#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
pub(crate) struct UnreadableBackup(anyhow::Error);

impl ListedPoint {
    /// Describes one of a catalog's entries.
    pub(crate) fn new(catalog: &Catalog, entry: &Entry) -> Self {
        let now = unix_seconds(SystemTime::now());
        let others = catalog.captured_with(entry);
        Self {
            claim: entry.source.claim.clone(),
            details: tenant_api::RestorePoint {
                time: entry.taken.clone(),
                bytes: entry.bytes,
                age_seconds: Some(now.saturating_sub(entry.taken_seconds())),
                captured_with: others.map(|other| other.source.claim.clone()).collect(),
                volume: entry.source.location.volume.clone(),
                ..tenant_api::RestorePoint::default()
            },
            entry: entry.clone(),
            repository: Catalog {
                repository: catalog.repository.clone(),
                s3: catalog.s3.clone(),
                volumes: Vec::new(),
            },
        }
    }
}

impl Outline {
    /// Enough of its source to tell volumes apart.
    fn source(&self) -> Source {
        Source {
            location: self.location.clone(),
            node: String::new(),
            claim: self.claim.clone(),
            claim_uid: self.claim_uid.clone(),
            capacity: 0,
            definition: None,
        }
    }
}

/// All restore points, by claim and then oldest first.
pub(crate) fn list(directory: &Path) -> Result<Vec<PointSummary>> {
    let restores = Restores::read(directory);
    let mut points = BTreeMap::<String, BTreeMap<String, tenant_api::RestorePoint>>::new();
    for record in record::all(directory)? {
        for PointSummary { claim, details } in describe(directory, &record?, &restores)? {
            let own = points.entry(claim).or_default();
            match own.get_mut(&details.time) {
                Some(known) => {
                    known.undo |= details.undo;
                    known.unreadable |= details.unreadable;
                    known.names.extend(details.names);
                }
                None => drop(own.insert(details.time.clone(), details)),
            }
        }
    }
    let summaries = points.into_iter().flat_map(|(claim, own)| {
        own.into_values().map(move |details| PointSummary {
            claim: claim.clone(),
            details,
        })
    });
    Ok(summaries.collect())
}

/// The restore points of one record, in the order of its volumes.
fn describe(
    directory: &Path,
    record: &Record<Outline>,
    restores: &Restores,
) -> Result<Vec<PointSummary>> {
    let now = unix_seconds(SystemTime::now());
    let unreadable = unreadable_positions(directory, record)?;
    let mut groups = BTreeMap::<(&str, &str), Vec<usize>>::new();
    for (position, it) in record.volumes.iter().enumerate() {
        if let Some(group) = &it.group {
            groups.entry((group, &it.taken)).or_default().push(position);
        }
    }
    let summary = |(position, it): (usize, &Outline)| {
        let group = it
            .group
            .as_deref()
            .and_then(|group| groups.get(&(group, &it.taken)));
        let others = group.into_iter().flatten().filter(|at| **at != position);
        let taken = parse_time(&it.taken).unwrap_or_default();
        let superseding = restores.superseding(&it.claim, &it.location, taken);
        let details = tenant_api::RestorePoint {
            time: it.taken.clone(),
            bytes: it.bytes,
            age_seconds: Some(now.saturating_sub(taken)),
            names: record.name().map(str::to_owned).into_iter().collect(),
            undo: record.is_undo(),
            superseded: superseding
                .filter(|_| !record.is_undo())
                .map(|restore| rfc3339_seconds(from_unix_seconds(restore.at))),
            unreadable: unreadable.contains(&position)
                || others.clone().any(|at| unreadable.contains(at)),
            captured_with: others.map(|at| record.volumes[*at].claim.clone()).collect(),
            volume: it.location.volume.clone(),
        };
        PointSummary {
            claim: it.claim.clone(),
            details,
        }
    };
    Ok(record.volumes.iter().enumerate().map(summary).collect())
}

/// Which of a record's volumes need a snapshot that the last check could not read. Only earlier generations have any.
fn unreadable_positions(directory: &Path, record: &Record<Outline>) -> Result<BTreeSet<usize>> {
    let condition = Condition::read(directory, &record.repository);
    let is_retired = |it: &Outline| it.generation != condition.generation;
    if condition.unreadable.is_empty() || !record.volumes.iter().any(is_retired) {
        return Ok(BTreeSet::new());
    }
    let whole = record::read::<Entry>(&record.file)?;
    let entries = whole.iter().flat_map(|it| &it.volumes).enumerate();
    let unreadable = entries.filter(|(_, entry)| condition.is_unreadable(*entry));
    Ok(unreadable.map(|(position, _)| position).collect())
}

/// A backup with the newest readable data that its directory has of each volume, also of deleted ones. It has no undo point, and
/// no data that a restore has replaced.
pub(crate) fn newest(backup: VolumeBackup) -> Result<VolumeBackup> {
    collect_newest(backup, true)
}

/// The same for the volumes that the cluster had at its last backup. It usually reads one record.
pub(crate) fn newest_of_current(backup: VolumeBackup) -> Result<VolumeBackup> {
    collect_newest(backup, false)
}

fn collect_newest(backup: VolumeBackup, includes_deleted: bool) -> Result<VolumeBackup> {
    let restores = Restores::read(&backup.directory);
    let is_replaced = |source: &Source, taken: &str| {
        let taken = parse_time(taken).unwrap_or_default();
        let restore = restores.superseding(&source.claim, &source.location, taken);
        restore.is_some_and(|it| it.replaced.volume == source.location.volume)
    };
    let mut newest = None;
    let mut found = BTreeMap::<String, Vec<Source>>::new();
    let has = |found: &BTreeMap<String, Vec<Source>>, source: &Source| {
        let same_name = found.get(&source.location.volume);
        same_name.is_some_and(|all| all.iter().any(|it| it.is_same_volume(source)))
    };
    for record in readable_records::<Outline>(&backup)? {
        let record = record?;
        if record.is_undo() {
            continue;
        }
        let catalog = newest.get_or_insert_with(|| record.identity());
        if record.repository != catalog.repository {
            continue;
        }
        let adds =
            |it: &Outline| !has(&found, &it.source()) && !is_replaced(&it.source(), &it.taken);
        if record.volumes.iter().any(adds)
            && let Some(whole) = record::read::<Entry>(&record.file)?
        {
            let mut older = whole.into_catalog();
            let unreadable = Condition::read(&backup.directory, &older.repository).unreadable;
            older.remove_lost(|id| !unreadable.contains(id));
            for entry in older.volumes {
                let source = &entry.source;
                if !has(&found, source) && !is_replaced(source, &entry.taken) {
                    let same_name = found.entry(source.location.volume.clone());
                    same_name.or_default().push(source.clone());
                    catalog.volumes.push(entry);
                }
            }
        }
        let has_all = || record.volumes.iter().all(|it| has(&found, &it.source()));
        if !includes_deleted && record.is_complete() && has_all() {
            break;
        }
    }
    Ok(match newest {
        Some(catalog) => VolumeBackup { catalog, ..backup },
        None => backup,
    })
}

/// Chooses a restore point for each claim. Only an exact time or a name selects one that was taken after `requested`.
pub(crate) fn select(
    backup: &VolumeBackup,
    claims: &[&str],
    selector: &PointSelector,
    requested: Option<u64>,
) -> Result<Vec<ListedPoint>> {
    /// A claim's best restore point so far.
    struct Candidate {
        details: tenant_api::RestorePoint,
        file: PathBuf,
        position: usize,
    }
    let restores = Restores::read(&backup.directory);
    let mut best = BTreeMap::from_iter(claims.iter().map(|claim| (*claim, None::<Candidate>)));
    for record in readable_records(backup)? {
        let record = record?;
        let points = describe(&backup.directory, &record, &restores)?;
        for (position, PointSummary { claim, details }) in points.into_iter().enumerate() {
            let Some(known) = best.get_mut(claim.as_str()) else {
                continue;
            };
            let is_in_time = selector.identifies(&details)
                || requested.is_none_or(|time| parse_time(&details.time) <= Some(time));
            if is_in_time
                && selector.select([&details]).is_some()
                && known
                    .as_ref()
                    .is_none_or(|it| it.details.time < details.time)
            {
                *known = Some(Candidate {
                    details,
                    file: record.file.clone(),
                    position,
                });
            }
        }
    }
    let mut by_file = BTreeMap::<&Path, Vec<(usize, &Candidate)>>::new();
    for (number, claim) in claims.iter().enumerate() {
        let Some(chosen) = &best[claim] else {
            bail!(Error::Invalid(format!(
                "{}: list the restore points",
                selector.not_found(claim)
            )));
        };
        let same_file = by_file.entry(&chosen.file).or_default();
        same_file.push((number, chosen));
    }
    let mut selected = BTreeMap::new();
    for (file, chosen) in by_file {
        let record = record::load(file)?;
        for (number, it) in chosen {
            let entry = record.volumes.get(it.position);
            let point = ListedPoint {
                claim: claims[number].to_owned(),
                details: it.details.clone(),
                entry: entry.context("a record has changed: try again")?.clone(),
                repository: record.identity(),
            };
            selected.insert(number, point);
        }
    }
    Ok(selected.into_values().collect())
}

/// Opens the restore points of a directory whose backup files lack their password. `passwords`: the possible ones, newest first.
pub(crate) fn open_with(directory: &Path, passwords: &[Zeroizing<String>]) -> Option<VolumeBackup> {
    let newest: Header = record::all(directory).ok()?.next()?.ok()?;
    let is_remote = newest.s3.is_some();
    let has_named = |password: &&Zeroizing<String>| {
        index::repository_name(directory, password, is_remote)
            .is_ok_and(|name| name == newest.repository)
    };
    // The name of a bucket's repository differs in each copy of the directory.
    let password = passwords.iter().find(has_named);
    let password = password.or(passwords.first().filter(|_| is_remote))?;
    Some(VolumeBackup {
        catalog: newest.identity(),
        password: password.clone(),
        directory: directory.to_owned(),
    })
}

/// Reads one of the content's snapshots for a restore. If the store fails, the next backup checks the repository.
pub(crate) fn read(
    store: &dyn SnapshotStore,
    backup: &VolumeBackup,
    content: &dyn Content,
    snapshot: &str,
    mut consume: impl FnMut(&mut dyn Read) -> Result<()>,
) -> Result<()> {
    let mut has_consumer_failed = false;
    let result = store.read_part(content, snapshot, &mut |input| {
        consume(input).inspect_err(|_| has_consumer_failed = true)
    });
    match result {
        Err(error) if !has_consumer_failed => {
            suspect(backup);
            Err(UnreadableBackup(error).into())
        }
        result => result,
    }
}

/// Makes the next backup check all data, because some could not be read.
pub(crate) fn suspect(backup: &VolumeBackup) {
    // The directory may be a read-only copy, to which no backup is added.
    let _ = std::fs::write(backup.directory.join("backups").join(index::SUSPECT), "");
}

/// How many records were added in the last day.
pub(crate) fn count_of_last_day(directory: &Path, now: u64) -> Result<usize> {
    record::all(directory)?
        .map(|record: Result<Header>| Ok(usize::from(record?.is_of_last_day(now))))
        .sum()
}

/// The highest generation that a backup's repository has reached.
pub(crate) fn last_generation(backup: &VolumeBackup) -> u32 {
    let current = Condition::read(&backup.directory, &backup.catalog.repository).generation;
    backup
        .catalog
        .volumes
        .iter()
        .map(|entry| entry.generation)
        .fold(current, u32::max)
}

/// The records that a backup's password opens, newest first. Each master's directory has a repository of its own.
pub(super) fn readable_records<V: DeserializeOwned>(
    backup: &VolumeBackup,
) -> Result<impl Iterator<Item = Result<Record<V>>> + use<V>> {
    let own = [false, true]
        .map(|is_remote| index::repository_name(&backup.directory, &backup.password, is_remote));
    let mut names = Vec::from_iter(own.into_iter().flatten());
    names.push(backup.catalog.repository.clone());
    let is_readable = move |record: &Record<V>| names.contains(&record.repository);
    Ok(record::all(&backup.directory)?
        .filter(move |record| record.as_ref().map_or(true, &is_readable)))
}

#[cfg(test)]
mod tests;
