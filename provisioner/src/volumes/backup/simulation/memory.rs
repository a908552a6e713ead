//! A model of restic's repositories in a store that fails.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::rc::Rc;

use agent::storage::snapshot::StreamFormat;
use anyhow::{Context as _, Result, ensure};
use deletion::Deletion;

use super::{FaultInjector, StoreFault};
use crate::backup::store::{DataPart, SnapshotStore, Stored};

/// The data of each snapshot. `None` once it is destroyed.
type Snapshots = BTreeMap<String, Option<Vec<u8>>>;

#[derive(Clone, Default)]
pub(super) struct MemoryStore {
    repositories: Rc<RefCell<BTreeMap<u32, Snapshots>>>,
    fault: Rc<Cell<Option<StoreFault>>>,
    last_id: Rc<Cell<u64>>,
    generation: u32,
}

impl FaultInjector for MemoryStore {
    fn set_fault(&self, fault: Option<StoreFault>) {
        self.fault.set(fault);
    }

    fn damage(&self, seed: u64) {
        let mut repositories = self.repositories.borrow_mut();
        let newest = repositories
            .values_mut()
            .rfind(|snapshots| !snapshots.is_empty());
        if let Some((_, data)) = newest
            .into_iter()
            .flatten()
            .find(|(id, _)| StoreFault::selects(seed, id))
        {
            *data = None;
        }
    }
}

impl MemoryStore {
    /// The snapshots, unless the repository's configuration is not found.
    fn try_open(&self) -> Result<Option<Snapshots>> {
        ensure!(self.fault.get() != Some(StoreFault::Unavailable), "503");
        let is_hidden = matches!(self.fault.get(), Some(StoreFault::NotFound(seed)) if StoreFault::selects(seed, &self.location()));
        Ok(self
            .repositories
            .borrow()
            .get(&self.generation)
            .filter(|_| !is_hidden)
            .cloned())
    }

    fn open(&self) -> Result<Snapshots> {
        self.try_open()?.context("there is no repository")
    }

    fn save(&self, snapshots: Snapshots) -> Result<()> {
        ensure!(self.fault.get() != Some(StoreFault::FullQuota), "403");
        self.repositories
            .borrow_mut()
            .insert(self.generation, snapshots);
        Ok(())
    }

    fn is_listed(&self, id: &str) -> bool {
        !matches!(self.fault.get(), Some(StoreFault::ShortListing(seed)) if StoreFault::selects(seed, id))
    }

    /// restic authenticates what it reads, so wrong bytes are an error too.
    fn is_returned(&self, id: &str) -> bool {
        !matches!(self.fault.get(), Some(StoreFault::NotFound(seed) | StoreFault::WrongBytes(seed)) if StoreFault::selects(seed, id))
    }
}

impl SnapshotStore for MemoryStore {
    fn generation(&self, generation: u32) -> Box<dyn SnapshotStore> {
        Box::new(Self {
            generation,
            ..self.clone()
        })
    }

    fn location(&self) -> String {
        format!("memory-{}", self.generation)
    }

    /// If restic finds nothing, it writes a new key, which reads none of the old data.
    fn create(&self) -> Result<()> {
        ensure!(self.try_open()?.is_none(), "the repository exists");
        self.save(Snapshots::new())
    }

    fn snapshots(&self) -> Result<Option<BTreeSet<String>>> {
        Ok(self
            .try_open()?
            .map(|all| all.into_keys().filter(|id| self.is_listed(id)).collect()))
    }

    fn check(&self, part: Option<DataPart>) -> Result<()> {
        for (id, data) in self.open()?.iter().filter(|(id, _)| self.is_listed(id)) {
            let number: u64 = id.parse()?;
            let is_read = part.is_some_and(|part| number % part.count + 1 == part.number);
            ensure!(
                self.is_returned(id) && (data.is_some() || !is_read),
                "cannot read {id}"
            );
        }
        Ok(())
    }

    /// restic ignores the snapshots that it does not find.
    fn size(&self, snapshots: &BTreeSet<&str>) -> Result<u64> {
        let all = self.open()?;
        let found = snapshots
            .iter()
            .filter(|id| self.is_listed(id) && self.is_returned(id));
        Ok(found
            .filter_map(|id| all.get(*id)?.as_ref())
            .map(|data| data.len() as u64)
            .sum())
    }

    fn pack_bytes(&self) -> Option<u64> {
        None
    }

    fn write(
        &self,
        _: &str,
        _: Option<StreamFormat>,
        produce: &mut dyn FnMut(&mut dyn Write) -> Result<()>,
    ) -> Result<Stored> {
        let mut all = self.open()?;
        let mut data = Vec::new();
        produce(&mut data)?;
        self.last_id.set(self.last_id.get() + 1);
        let stored = Stored {
            snapshot_id: format!("{:08}", self.last_id.get()),
            data_added_packed: data.len() as u64,
        };
        all.insert(stored.snapshot_id.clone(), Some(data));
        self.save(all).map(|()| stored)
    }

    fn read(
        &self,
        snapshot: &str,
        _: Option<StreamFormat>,
        consume: &mut dyn FnMut(&mut dyn Read) -> Result<()>,
    ) -> Result<()> {
        let data = self
            .open()?
            .remove(snapshot)
            .flatten()
            .filter(|_| self.is_returned(snapshot));
        consume(&mut &data.with_context(|| format!("cannot read {snapshot}"))?[..])
    }

    fn prune(&self, obsolete: &BTreeSet<String>, remaining: usize, _: Deletion) -> Result<()> {
        let is_listed = |id: &str| {
            self.is_listed(id) && self.fault.get() != Some(StoreFault::ShortListingWhileLocked)
        };
        let mut all = self.open()?;
        all.retain(|id, _| !(obsolete.contains(id) && is_listed(id)));
        self.save(all.clone())?;
        ensure!(
            all.keys().filter(|id| is_listed(id)).count() == remaining,
            "the listing is short"
        );
        for (_, data) in all.iter_mut().filter(|(id, _)| !is_listed(id)) {
            *data = None;
        }
        self.save(all)
    }

    fn destroy(&self, deletion: Deletion) -> Result<()> {
        deletion.consume(self.location())?;
        self.try_open()?
            .map_or(Ok(()), |_| self.save(Snapshots::new()))
    }
}
