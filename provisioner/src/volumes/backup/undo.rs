//! Replaces the data of volumes so that the restore can be undone.
//!
//! The old data stays in service until the restored copy is verified. It is replaced only after an undo point has been taken with
//! the pods stopped, read back in full and recorded. A failure at any step therefore leaves the old data in the volume, or in a
//! listed undo point.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use deletion::{CopyLocation, Reason, Request};

use super::capture::Depth;
use super::outcome::VolumeFailure;
use super::pass::Pass;
use super::record::Record;
use super::record::{Label, Retention};
use super::repository::Repository;
use super::sources::groups;
use crate::volumes::model::catalog::{Catalog, Entry, Source};

/// The steps that replace the data of one pod's volumes.
pub(crate) trait Replacement {
    /// Puts a verified copy of the restored data on a worker.
    fn stage(&mut self) -> Result<()>;
    /// The volumes that have data to lose.
    fn replaced(&self) -> Result<Vec<Source>>;
    fn stop_pods(&mut self) -> Result<()>;
    /// Puts the staged copies into service, and deletes the old data if there is a reason to.
    fn commit(&mut self, reason: Option<Reason>) -> Result<()>;
    /// Lets the pods start again after a failure.
    fn resume(&mut self) -> Result<()>;
}

/// Takes an undo point. It keeps the backup directory locked.
pub(crate) struct UndoWriter<'a> {
    pass: Pass<'a>,
    repository: Repository,
}

/// The data that a restore would replace cannot be backed up.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct UndoFailure(pub VolumeFailure);

/// Runs a replacement, and returns the entries of its undo point. Without `open`, the owner has given up the old data.
pub(crate) fn replace<'a>(
    volumes: &mut impl Replacement,
    open: Option<impl FnOnce() -> Result<UndoWriter<'a>>>,
) -> Result<Vec<Entry>> {
    // A backup that cannot be read ends the restore before anything is written.
    volumes.stage()?;
    let attempt = || {
        let Some(open) = open else {
            volumes.stop_pods()?;
            volumes.commit(Some(Reason::OwnerRequest(Request::RestoreWithoutUndo)))?;
            return Ok(Vec::new());
        };
        let sources = volumes.replaced()?;
        if sources.is_empty() {
            volumes.stop_pods()?;
            volumes.commit(None)?;
            return Ok(Vec::new());
        }
        let mut writer = open().map_err(|error| UndoFailure(error.into()))?;
        // Most of the data is copied, and most failures show, while the pods still run.
        writer.copy(&by_worker(&sources)).map_err(UndoFailure)?;
        volumes.stop_pods()?;
        let entries = writer.finish(&sources).map_err(UndoFailure)?;
        volumes.commit(Some(Reason::VerifiedCopy(CopyLocation::UndoPoint)))?;
        anyhow::Ok(entries)
    };
    attempt().or_else(|error| {
        volumes.resume().with_context(|| format!("{error:#}"))?;
        Err(error)
    })
}

impl<'a> UndoWriter<'a> {
    pub(super) fn new(mut pass: Pass<'a>, repository: Repository) -> Self {
        pass.verifies_chains = true;
        pass.is_only_snapshots = false;
        pass.reader.accepts_damage = true;
        Self { pass, repository }
    }

    /// Takes the undo point of volumes that take no more writes.
    pub(crate) fn finish(self, sources: &[Source]) -> Result<Vec<Entry>, VolumeFailure> {
        self.record(None, &by_worker(sources))
    }

    /// The same, for a point that has a name, and stays until its owner deletes it. Its volumes belong to many pods, so only those
    /// that were backed up together before must be restored together.
    pub(crate) fn finish_as(
        self,
        name: &str,
        sources: &[Source],
    ) -> Result<Vec<Entry>, VolumeFailure> {
        let groups = groups(sources, &BTreeMap::new(), |it| self.repository.previous(it));
        self.record(Some(name), &groups)
    }

    fn record(
        mut self,
        name: Option<&str>,
        groups: &[Vec<Source>],
    ) -> Result<Vec<Entry>, VolumeFailure> {
        self.pass.reader.is_stopped = true;
        self.copy(groups)?;
        let repository = &mut self.repository;
        let catalog = Catalog {
            volumes: repository.unrecorded.clone(),
            ..repository.identity.clone()
        };
        let retention = name.map_or(Retention::Point, |_| Retention::Manual);
        let now = self.pass.reader.workers.now();
        repository.index.add_record(Record {
            label: Some(Label::Undo),
            undo_name: name.map(str::to_owned),
            ..Record::new(catalog, retention, repository.stored, now)
        })?;
        repository.index.keep_added();
        repository.close()?;
        Ok(self.repository.unrecorded)
    }

    /// The named undo points and those of a day may take as much as the quota, in addition to the other backups.
    fn copy(&mut self, groups: &[Vec<Source>]) -> Result<(), VolumeFailure> {
        let limit = self.pass.limit.bytes;
        self.pass.reader.budget = self.pass.reader.quota;
        let mut copied = Vec::new();
        for group in groups {
            let fits = |entries: &[Entry], repository: &Repository| {
                let all = [&copied, entries].concat();
                Ok(repository.stored <= limit
                    || repository.size_with(&all, |record| repository.is_recent_undo(record))?
                        <= limit)
            };
            let entries = self
                .pass
                .back_up(group, Depth::Any, &mut self.repository, fits)?;
            copied.extend(entries);
        }
        self.repository.unrecorded = copied;
        Ok(())
    }
}

fn by_worker(sources: &[Source]) -> Vec<Vec<Source>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for source in sources {
        groups.entry(&source.node).or_default().push(source.clone());
    }
    groups.into_values().collect()
}
