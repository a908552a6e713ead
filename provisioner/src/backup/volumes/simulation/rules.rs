//! Checks the simulation's rules against what the model's volumes really held.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use tenant_api::PointSelector;

use super::operations::{AMPLE_QUOTA, Simulation};
use super::workers::{Blocks, PODS};
use crate::backup::store::SnapshotStore;
use crate::backup::volumes::points::{self, ListedPoint};
use crate::backup::volumes::repository::Check;
use crate::backup::volumes::retention::DAY_SECONDS;
use crate::backup::volumes::workers::Workers as _;

/// Data that a listed restore point must have.
#[derive(Debug)]
pub(super) struct Promise {
    pub claim: String,
    pub blocks: Blocks,
    pub until: u64,
    pub kind: PromiseKind,
    /// The destroyed snapshots on which that restore point must not depend.
    pub avoids: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PromiseKind {
    /// A tight quota may end it early, in favour of a newer restore point.
    Ordinary,
    Named(String),
    Undo,
}

impl Simulation {
    /// Rules 2 and 3.
    pub(super) fn check_promises(&mut self) -> Result<()> {
        let listed = points::list(&self.backup.directory)?;
        for promise in std::mem::take(&mut self.promises) {
            let own = || listed.iter().filter(|point| point.claim == promise.claim);
            let keeps = |point: &ListedPoint| {
                self.workers.captures.borrow()[&point.entry.digest].1 == promise.blocks
                    && point.details.undo == (promise.kind == PromiseKind::Undo)
                    && point
                        .entry
                        .snapshots()
                        .all(|id| !promise.avoids.contains(id))
            };
            if own().any(keeps) {
                self.promises.push(promise);
            } else if own().all(|point| point.details.undo) {
                bail!("rule 2: {} has lost its last restore point", promise.claim);
            } else if promise.until <= self.workers.now() {
                self.count("expired point");
            } else {
                ensure!(
                    promise.kind == PromiseKind::Ordinary && self.quota < AMPLE_QUOTA,
                    "rule 2 or 3: no restore point has {promise:?}"
                );
                self.count("point beyond the quota");
            }
        }
        Ok(())
    }

    /// Rule 1.
    pub(super) fn check_data(&mut self) -> Result<()> {
        for point in points::list(&self.backup.directory)? {
            if self.is_destroyed(&point) {
                continue;
            }
            let name = format!("rule 1: {} as of {}", point.claim, point.details.time);
            let (captured, blocks) = self.workers.captures.borrow()[&point.entry.digest].clone();
            ensure!(
                self.read(&point.entry).with_context(|| name.clone())? == blocks,
                "{name} has other data"
            );
            ensure!(
                captured < point.entry.taken_seconds(),
                "{name} may have later writes"
            );
            self.count("verified point");
        }
        Ok(())
    }

    /// Notes what real damage has just destroyed.
    pub(super) fn find_destroyed(&mut self) -> Result<()> {
        let store: &dyn SnapshotStore = &self.store;
        let mut seen = BTreeSet::new();
        for ListedPoint { entry, .. } in &points::list(&self.backup.directory)? {
            let failing = entry.parts().into_iter().filter(|part| {
                seen.insert(part.0.to_owned()) && store.verify_part(entry, *part).is_err()
            });
            self.destroyed.extend(failing.map(|part| part.0.to_owned()));
        }
        Ok(())
    }

    fn is_destroyed(&self, point: &ListedPoint) -> bool {
        point
            .entry
            .snapshots()
            .any(|id| self.destroyed.contains(id))
    }

    /// A day after the last fault, an ordinary backup must have found all damage, and each claim's newest point must be intact.
    pub(super) fn conclude(&mut self) -> Result<()> {
        self.check_data()?;
        self.quota = AMPLE_QUOTA;
        self.wait(DAY_SECONDS + 1);
        self.back_up(Check::None, None)
            .context("backups do not recover")?;
        self.check_promises()?;
        for point in points::select(&self.backup, &PODS.concat(), &PointSelector::Newest, None)? {
            self.read(&point.entry)
                .context("the newest restore point is unreadable")?;
        }
        let listed = points::list(&self.backup.directory)?;
        for point in listed.iter().filter(|point| point.details.unreadable) {
            let mut same_instant = listed
                .iter()
                .filter(|other| other.details.time == point.details.time);
            ensure!(
                same_instant.any(|other| self.is_destroyed(other)),
                "an intact point stays marked as unreadable"
            );
        }
        self.check_data()
    }
}
