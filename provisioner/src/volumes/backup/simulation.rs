//! Runs seeded sequences of backups, restores, moves, expiry and checks against a store that fails, with kills at any step.
//!
//! The records, the repository's decisions, the passes and the order of a restore are the real code. The workers and the clock are
//! models. The store is a model of restic, or restic itself with a bucket that the caller makes fail. These rules must hold:
//!
//! 1. Once the store has recovered, every listed restore point restores exactly, unless its data was really destroyed.
//! 2. No unexpired restore point is missing.
//! 3. The data from before each restore, with its last write, can be brought back for a day.
//! 4. A restore point has the objects of its own moment, and the newest objects outlast any time without a master.
//! 5. Repeating a restore never brings back the data that it has replaced.
//! 6. A final point reports a volume as saved only if it has its last write. The pods of every other volume run.

mod masters;
mod memory;
mod offsite;
mod operations;
mod rules;
mod steps;
mod workers;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

use anyhow::{Context as _, Result};
use config::cluster::S3;

use self::memory::MemoryStore;
use self::operations::{Operation, Simulation};
use self::steps::Mishap;
use super::retention::WEEK_SECONDS;
use crate::backup::restic::Restic;
use crate::host::environment::CancelToken;

/// How often each kind of event has happened.
pub type EventCounts = BTreeMap<&'static str, usize>;

/// The ways in which a store fails for a while. Those with a seed affect the objects that it selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreFault {
    /// Intact objects get 404.
    NotFound(u64),
    /// Every request gets 503.
    Unavailable,
    /// Listings omit objects.
    ShortListing(u64),
    /// Listings omit the snapshots, but only while restic holds a lock, so that no check before a prune can notice it.
    ShortListingWhileLocked,
    /// Intact objects are returned with other bytes.
    WrongBytes(u64),
    /// Every upload is refused.
    FullQuota,
}

/// Makes a store fail.
pub trait FaultInjector {
    /// Starts or ends a fault that leaves the stored data intact.
    fn set_fault(&self, fault: Option<StoreFault>);

    /// Destroys some stored data for good.
    fn damage(&self, seed: u64);
}

/// A real bucket, and the restic binary that uses it.
pub struct RealStore {
    /// The path of the binary.
    pub restic: PathBuf,
    /// The bucket, which must be empty.
    pub s3: S3,
    /// Makes that bucket fail.
    pub injector: Rc<dyn FaultInjector>,
}

impl StoreFault {
    fn all(seed: u64) -> [Self; 6] {
        [
            Self::NotFound(seed),
            Self::Unavailable,
            Self::ShortListing(seed),
            Self::ShortListingWhileLocked,
            Self::WrongBytes(seed),
            Self::FullQuota,
        ]
    }

    /// Whether a seed selects an object. It selects about a third of them.
    #[must_use]
    pub fn selects(seed: u64, object: &str) -> bool {
        blake3::hash(format!("{seed} {object}").as_bytes()).as_bytes()[0].is_multiple_of(3)
    }
}

/// Runs one simulation for each seed against the model of a store.
///
/// # Errors
/// The first broken rule, with its seed and its history.
pub fn run(seeds: Range<u64>) -> Result<EventCounts> {
    let mut counts = EventCounts::new();
    for seed in seeds {
        let store = MemoryStore::default();
        let mut simulation = Simulation::new(seed, Box::new(store.clone()), Rc::new(store))?;
        let result = (0..40)
            .try_for_each(|_| simulation.perform_any())
            .and_then(|()| simulation.conclude());
        result
            .with_context(|| format!("GATEHOUSE_SEED={seed}\n{}", simulation.history.join("\n")))?;
        for (event, count) in simulation.counts {
            *counts.entry(event).or_default() += count;
        }
    }
    Ok(counts)
}

/// Creates a local repository with a real restic, and adds the keys that two backups would.
///
/// # Errors
/// If restic fails.
pub fn create_local_repository(restic: PathBuf, path: PathBuf, password: &str) -> Result<()> {
    let cancel = CancelToken::default();
    let repository = Restic::at(path, None, password.to_owned().into(), None, &cancel)?;
    let repository = repository.with_binary(restic);
    repository.as_store().create()?;
    repository.add_fast_key()?;
    repository.add_fast_key()
}

impl RealStore {
    /// Backs up and restores a cluster's volumes during each fault, then with random faults and kills, and then after real damage.
    ///
    /// # Errors
    /// The first broken rule, with its history.
    pub fn run_volumes(&self, seed: u64) -> Result<EventCounts> {
        let mut simulation = Simulation::new(
            seed,
            Box::new(self.open("volumes")?),
            Rc::clone(&self.injector),
        )?;
        let mut run = || {
            for fault in StoreFault::all(seed) {
                simulation.perform(Operation::Point, Mishap::default())?;
                simulation.perform(Operation::Restore, Mishap::throughout(fault))?;
                simulation.perform(Operation::Wait(WEEK_SECONDS / 3), Mishap::default())?;
                // What the kill leaves behind makes the next backup prune.
                simulation.perform(
                    Operation::Point,
                    Mishap {
                        kill_at: Some(2),
                        ..Mishap::default()
                    },
                )?;
                simulation.perform(Operation::Point, Mishap::throughout(fault))?;
                simulation.perform(Operation::Recover, Mishap::default())?;
            }
            (0..10).try_for_each(|_| simulation.perform_any())?;
            for operation in [
                Operation::Wait(WEEK_SECONDS / 3),
                Operation::Point,
                Operation::Restore,
                Operation::Recover,
                Operation::Damage,
            ] {
                simulation.perform(operation, Mishap::default())?;
            }
            simulation.conclude()
        };
        run().with_context(|| simulation.history.join("\n"))?;
        Ok(simulation.counts)
    }

    /// Takes and reads the platform's off-site backups during each fault, with kills, and after real damage.
    ///
    /// # Errors
    /// The first broken rule.
    pub fn run_offsite(&self, seed: u64) -> Result<EventCounts> {
        offsite::run(self, seed)
    }

    fn open(&self, name: &str) -> Result<Restic> {
        self.open_until(name, &CancelToken::default())
    }

    fn open_until(&self, name: &str, cancel: &CancelToken) -> Result<Restic> {
        let location = format!("s3:{}/{name}", self.s3.url);
        let restic = Restic::at(
            location.into(),
            Some(self.s3.clone()),
            name.to_owned().into(),
            None,
            cancel,
        )?;
        Ok(restic.with_binary(self.restic.clone()))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_404_during_the_first_backup_does_not_create_the_repository_again() {
        assert!(super::run(514..515).unwrap()["verified point"] > 0);
    }

    #[test]
    fn no_fault_of_the_store_and_no_kill_loses_a_restore_point() {
        let chosen = std::env::var("GATEHOUSE_SEED")
            .ok()
            .map(|seed| seed.parse().unwrap());
        let counts = super::run(chosen.map_or(0..12, |seed| seed..seed + 1)).unwrap();
        for event in [
            "kill",
            "restore",
            "refused restore",
            "new repository",
            "expired point",
            "verified objects",
            "point without a master",
            "superseded point",
            "finally saved volume",
            "finally failed volume",
        ] {
            assert!(
                chosen.is_some() || counts.contains_key(event),
                "{event}: {counts:?}"
            );
        }
    }
}
