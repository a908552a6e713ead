//! One pass over a cluster's volumes, which ends with a record of them all.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};

use super::capture::{Depth, Fault, Reader};
use super::objects::{CapturedObjects, ObjectSource};
use super::outcome::{VolumeFailure, VolumeOutcome};
use super::quota::Limit;
use super::record::Record;
use super::record::Retention;
use super::repository::Repository;
use super::sources;
use crate::backup::store::DataPart;
use crate::volumes::model::catalog::{Catalog, Entry, Objects, Source};

/// The rules of one pass.
pub(super) struct Pass<'a> {
    pub reader: Reader<'a>,
    pub limit: Limit,
    /// Leave out the volumes whose pods would have to wait for a copy.
    pub is_only_snapshots: bool,
    /// Read back the whole chain of each volume and not only its new link, because the original is about to be deleted.
    pub verifies_chains: bool,
    /// Leave out the volumes on these workers.
    pub skipped_workers: BTreeSet<String>,
    /// Where a restore point gets the cluster's objects.
    pub objects: Option<&'a dyn ObjectSource>,
}

/// What a pass has achieved.
pub(super) struct PassResult {
    pub catalog: Catalog,
    /// One for each volume, in their order.
    pub outcomes: Vec<VolumeOutcome>,
    /// Why it has no objects of its own moment, if it should have.
    pub objects_failure: Option<VolumeFailure>,
}

impl<'a> Pass<'a> {
    /// An ordinary pass over all volumes, without the objects.
    pub(super) fn new(reader: Reader<'a>, limit: Limit) -> Self {
        Self {
            reader,
            limit,
            is_only_snapshots: false,
            verifies_chains: false,
            skipped_workers: BTreeSet::new(),
            objects: None,
        }
    }

    /// Backs up each group of volumes, and adds a record of them all. It fails for a volume only if that `is_required`.
    pub(super) fn run(
        &mut self,
        sources: &[Source],
        retention: Retention,
        repository: &mut Repository,
        is_required: impl Fn(&Source) -> bool,
    ) -> Result<PassResult> {
        let limit = self.limit;
        let workers = BTreeSet::from_iter(sources.iter().map(|it| &it.node));
        let inventories = BTreeMap::from_iter(
            workers
                .into_iter()
                .filter_map(|it| Some((it.clone(), self.reader.workers.inventory(it).ok()?))),
        );
        let depth = if retention == Retention::Point {
            Depth::Any
        } else {
            Depth::Anchor
        };
        // An anchor also has the changes that the fingerprint leaves out.
        let captured = self.objects.map(|source| {
            let now = || self.reader.workers.now();
            CapturedObjects::new(source, repository, depth == Depth::Any, now)
        });
        let (mut new, mut results) = (Vec::<Entry>::new(), BTreeMap::new());
        let current = |new: &[Entry], repository: &Repository| {
            let entry = |source: &Source| {
                let own = new.iter().find(|it| it.source.location == source.location);
                own.or_else(|| repository.previous(source)).cloned()
            };
            Vec::from_iter(sources.iter().filter_map(entry))
        };
        let mut frequent = BTreeSet::new();
        for group in sources::groups(sources, &inventories, |it| repository.previous(it)) {
            if self.skipped_workers.contains(&group[0].node) {
                continue;
            } else if !group.iter().any(Source::is_static) {
                frequent.extend(group.iter().map(|it| it.location.volume.clone()));
            } else if self.is_only_snapshots {
                continue;
            }
            let fits = |entries: &[Entry], repository: &Repository| {
                Ok(repository.stored <= limit.bytes
                    || repository.can_hold(
                        &current(&[&new, entries].concat(), repository),
                        None,
                        limit.bytes,
                    )?)
            };
            let result = self.back_up(&group, depth, repository, fits);
            self.reader.workers.check_cancellation()?;
            if let Err(error) = &result
                && let Some(source) = group.iter().find(|it| is_required(it))
            {
                bail!("cannot back up the volume of {}: {error}", source.claim);
            }
            let status = result.as_ref().map(drop).map_err(Clone::clone);
            results.extend(
                group
                    .into_iter()
                    .map(|it| (it.location.volume, status.clone())),
            );
            new.extend(result.unwrap_or_default());
        }
        let catalog = Catalog {
            volumes: current(&new, repository),
            ..repository.identity.clone()
        };
        let is_point = matches!(retention, Retention::Point | Retention::Anchor);
        let stored =
            captured.map(|it| it?.store(&self.reader, &catalog.volumes, limit, repository));
        let (objects, objects_failure) = match stored.transpose() {
            Ok(objects) => (objects, None),
            Err(failure) => {
                self.reader.workers.check_cancellation()?;
                (None, Some(failure))
            }
        };
        // Without a new backup, the old ones stay.
        let has_news = !new.is_empty() || objects.is_some();
        let needs_room = repository.stored > limit.with_history && has_news;
        if has_news && (is_point || needs_room) {
            // Unlike a backup file's record, a point holds the new data at once.
            let retention = if is_point {
                retention.clone()
            } else {
                Retention::Point
            };
            // The last objects must outlast any time without a master.
            let inherited = repository.previous_objects().map(|previous| Objects {
                is_inherited: true,
                ..previous.clone()
            });
            let now = self.reader.workers.now();
            repository.index.add_record(Record {
                objects: objects.or(inherited),
                is_only_objects: new.is_empty(),
                ..Record::new(catalog.clone(), retention, repository.stored, now)
            })?;
        }
        if needs_room {
            repository.make_room(limit.with_history, new.is_empty())?;
        } else if repository.stored > limit.bytes && repository.has_leftovers {
            repository.prune()?;
        }
        if !is_point {
            repository.index.add(
                catalog.clone(),
                retention,
                None,
                repository.stored,
                self.reader.workers.now(),
            )?;
        }
        let outcome = |source: &Source| VolumeOutcome {
            is_frequent: frequent.contains(&source.location.volume),
            ..VolumeOutcome::new(
                source,
                catalog.entry(source),
                results.remove(&source.location.volume),
            )
        };
        let outcomes = sources.iter().map(outcome).collect();
        Ok(PassResult {
            catalog,
            outcomes,
            objects_failure,
        })
    }

    /// Stores and verifies one group. `fits` says whether the repository can hold its entries.
    pub(super) fn back_up(
        &mut self,
        group: &[Source],
        mut depth: Depth,
        repository: &mut Repository,
        fits: impl Fn(&[Entry], &Repository) -> Result<bool>,
    ) -> Result<Vec<Entry>, VolumeFailure> {
        let mut is_examined = false;
        loop {
            repository.is_written = false;
            let budget = self.reader.budget;
            let captured = self.reader.capture(group, depth, repository);
            let had_leftovers = repository.has_leftovers;
            repository.has_leftovers |= repository.is_written;
            match captured {
                Err(Fault::TooLarge) => return Err(VolumeFailure::OverQuota(self.reader.quota)),
                Err(Fault::Damaged(claim)) => return Err(VolumeFailure::Damaged(claim)),
                Err(Fault::Other(_))
                    if depth != Depth::Paused && self.may_pause(&group[0].node) =>
                {
                    depth = Depth::Paused
                }
                Err(Fault::Other(error)) => return Err(error.into()),
                Ok(entries) => match self.verify(&entries, repository) {
                    Err(error) => {
                        self.reader.workers.check_cancellation()?;
                        let was_suspect = repository.index.is_suspect();
                        repository.index.set_suspect(true)?;
                        if is_examined || was_suspect {
                            return Err(error
                                .context("the repository does not return what was stored")
                                .into());
                        }
                        is_examined = true;
                        repository.examine(&[DataPart::ALL])?;
                    }
                    Ok(()) if fits(&entries, repository)? => {
                        repository.has_leftovers = had_leftovers;
                        return Ok(entries);
                    }
                    // A full backup needs none of the earlier ones.
                    Ok(())
                        if !entries
                            .iter()
                            .flat_map(Entry::snapshots)
                            .all(|id| self.reader.is_new(id)) =>
                    {
                        depth = Depth::Full
                    }
                    Ok(()) => return Err(VolumeFailure::over(self.limit)),
                },
            }
            // The next attempt replaces what this one has read.
            self.reader.budget = budget;
        }
    }

    /// Whether a failed capture is repeated without snapshots, for which its worker may have had no room.
    fn may_pause(&self, worker: &str) -> bool {
        let workers = self.reader.workers;
        let may_pause = !self.is_only_snapshots
            && workers
                .inventory(worker)
                .is_ok_and(|found| found.is_crowded);
        if may_pause {
            workers.say(
                worker,
                "the disk has no room for snapshots, so writes wait until the volume is copied",
            );
        }
        may_pause
    }

    fn verify(&self, entries: &[Entry], repository: &mut Repository) -> Result<()> {
        for entry in entries {
            // The earlier links were verified when they were new, and the regular checks read them again.
            let parts = entry.parts().into_iter();
            let mut due = parts.filter(|(id, _)| self.verifies_chains || self.reader.is_new(id));
            due.try_for_each(|part| repository.verify_part(entry, part))?;
        }
        Ok(())
    }
}
