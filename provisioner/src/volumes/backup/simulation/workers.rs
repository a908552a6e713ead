//! A model of workers whose pods keep writing: a database with two claims, and another pod with one.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use agent::storage::snapshot::{Capture, Captured, Goal, Snapshot};
use agent::storage::stream;
use agent::storage::volume::{Image, Inventory, Store, Volume};
use anyhow::{Result, ensure};

use super::steps::Steps;
use crate::volumes::backup::workers::{CaptureConsumer, Workers};
use crate::volumes::model::catalog::Source;

/// The claims of each pod.
pub(super) const PODS: [&[&str]; 2] = [&["data", "wal"], &["files"]];
const BLOCKS: u64 = 16;

/// The value of each block, by its number.
pub(super) type Blocks = BTreeMap<u64, u64>;

pub(super) struct ModelWorkers {
    pub steps: Rc<Steps>,
    /// The seconds since 1970.
    pub clock: Cell<u64>,
    pub volumes: RefCell<BTreeMap<&'static str, ModelVolume>>,
    /// The time of each capture and what the volume then held, by the digest of its stream.
    pub captures: RefCell<BTreeMap<String, (u64, Blocks)>>,
    /// Whether the disks have no room for snapshots.
    pub is_crowded: Cell<bool>,
    /// The worker that does not respond.
    pub unreachable: Cell<Option<&'static str>>,
    writes: Cell<u64>,
}

pub(super) struct ModelVolume {
    pub source: Source,
    pub blocks: Blocks,
    pub is_stopped: bool,
    snapshots: BTreeMap<String, Blocks>,
}

impl ModelVolume {
    /// Puts a new image into service, as a move or a restore does.
    pub(super) fn replace(&mut self, blocks: Blocks) {
        self.source.location.store = Store::Image(self.copy() + 1);
        self.snapshots.clear();
        self.blocks = blocks;
    }

    fn copy(&self) -> u64 {
        match self.source.location.store {
            Store::Image(copy) => copy,
            Store::Directory(_) => unreachable!("the model has only images"),
        }
    }
}

impl ModelWorkers {
    pub(super) fn new(steps: Rc<Steps>) -> Self {
        let volume = |name| ModelVolume {
            source: Source::of(&Volume::new(name, "w1", 0, 1 << 30, serde_json::json!({}))),
            blocks: (0..BLOCKS).map(|block| (block, 0)).collect(),
            is_stopped: false,
            snapshots: BTreeMap::new(),
        };
        Self {
            steps,
            clock: Cell::new(1_800_000_000),
            volumes: RefCell::new(
                PODS.concat()
                    .into_iter()
                    .map(|name| (name, volume(name)))
                    .collect(),
            ),
            captures: RefCell::default(),
            is_crowded: Cell::default(),
            unreachable: Cell::default(),
            writes: Cell::default(),
        }
    }

    pub(super) fn sources(&self, claims: &[&str]) -> Vec<Source> {
        claims
            .iter()
            .map(|claim| self.volumes.borrow()[claim].source.clone())
            .collect()
    }

    pub(super) fn change(&self, claims: &[&str], mut change: impl FnMut(&mut ModelVolume)) {
        let mut volumes = self.volumes.borrow_mut();
        volumes
            .iter_mut()
            .filter(|(name, _)| claims.contains(name))
            .for_each(|(_, volume)| change(volume));
    }

    fn reach(&self, worker: &str) -> Result<()> {
        ensure!(
            self.unreachable.get() != Some(worker),
            "{worker} is unreachable"
        );
        Ok(())
    }

    fn set_stopped(&self, worker: &str, is_stopped: bool) -> Result<()> {
        self.step();
        self.reach(worker)?;
        self.change(&PODS.concat(), |volume| {
            if volume.source.node == worker {
                volume.is_stopped = is_stopped;
            }
        });
        Ok(())
    }

    /// Every running pod writes to each of its volumes.
    pub(super) fn step(&self) {
        for volume in self
            .volumes
            .borrow_mut()
            .values_mut()
            .filter(|volume| !volume.is_stopped)
        {
            self.writes.set(self.writes.get() + 1);
            volume
                .blocks
                .insert(self.writes.get() % BLOCKS, self.writes.get());
        }
        self.steps.step();
    }
}

impl Workers for ModelWorkers {
    fn inventory(&self, worker: &str) -> Result<Inventory> {
        self.step();
        self.reach(worker)?;
        let volumes = self.volumes.borrow();
        let here = volumes
            .values()
            .filter(|volume| volume.source.node == worker);
        let image = |it: &ModelVolume| Image {
            volume: it.source.claim.clone(),
            copy: it.copy(),
            ..Image::default()
        };
        let names = |claims: &[&str]| BTreeSet::from_iter(claims.iter().map(ToString::to_string));
        Ok(Inventory {
            images: here.map(image).collect(),
            in_use: names(&PODS.concat()),
            used_together: [names(PODS[0])].into(),
            is_crowded: self.is_crowded.get(),
            ..Inventory::default()
        })
    }

    /// A stream is the snapshot's name and the blocks that differ from its parent's, in JSON.
    fn capture(
        &self,
        worker: &str,
        capture: Capture,
        consume: &mut CaptureConsumer<'_>,
    ) -> Result<()> {
        self.reach(worker)?;
        ensure!(
            capture.owner.is_none() || !self.is_crowded.get(),
            "there is no room for a snapshot"
        );
        // About every fifth capture has so many changes that a draft comes first.
        let is_draft = capture.goal == Goal::ExactIfSmall
            && !capture.is_stopped
            && self.writes.get().is_multiple_of(5);
        let mut described = Vec::new();
        let mut output = Vec::new();
        // Flushing takes time, and pods write until the snapshot is taken.
        self.clock.set(self.now() + self.writes.get() % 3);
        self.step();
        for request in &capture.volumes {
            if is_draft {
                self.step();
            }
            let mut volumes = self.volumes.borrow_mut();
            let volume = volumes
                .get_mut(&*request.location.volume)
                .expect("the request names a volume");
            let parent = request
                .parent
                .as_ref()
                .and_then(|name| volume.snapshots.get(name));
            let is_incremental = parent.is_some();
            let mut changed = volume.blocks.clone();
            changed.retain(|block, value| parent.is_none_or(|parent| parent[block] != *value));
            let name = format!("model.{}.0", self.captures.borrow().len());
            let bytes = serde_json::to_vec(&(&name, changed))?;
            stream::send(&mut output, None, |it| Ok(it.write_all(&bytes)?))?;
            self.captures.borrow_mut().insert(
                blake3::hash(&bytes).to_string(),
                (self.now(), volume.blocks.clone()),
            );
            volume
                .snapshots
                .retain(|name, _| request.keep.contains(name));
            volume.snapshots.insert(name.clone(), volume.blocks.clone());
            let snapshot = capture.owner.is_some().then_some(Snapshot {
                name,
                size: 1 << 30,
                is_incremental,
            });
            described.push(Captured {
                bytes: BLOCKS,
                snapshot,
                is_draft,
                ..Captured::default()
            });
        }
        self.step();
        consume(described, &mut &output[..])
    }

    fn stop_pods(&self, worker: &str) -> Result<()> {
        self.set_stopped(worker, true)
    }

    fn start_pods(&self, worker: &str) -> Result<()> {
        self.set_stopped(worker, false)
    }

    fn progress<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: u64,
    ) -> Box<dyn FnMut(u64) -> Result<()> + 'a> {
        Box::new(|_| Ok(()))
    }

    fn say(&self, _: &str, _: &str) {}

    fn check_cancellation(&self) -> Result<()> {
        Ok(())
    }

    fn now(&self) -> u64 {
        self.clock.get()
    }
}
