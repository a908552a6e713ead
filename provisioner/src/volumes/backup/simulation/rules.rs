//! Checks the simulation's rules against what the model's volumes really held.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use tenant_api::PointSelector;

use super::operations::{AMPLE_QUOTA, Simulation};
use super::workers::{Blocks, PODS};
use crate::backup::store::SnapshotStore;
use crate::volumes::backup::cluster_points;
use crate::volumes::backup::points::{self, ListedPoint};
use crate::volumes::backup::record::DAY_SECONDS;
use crate::volumes::backup::record::{self, Record};
use crate::volumes::backup::repository::Check;
use crate::volumes::backup::workers::Workers as _;
use crate::volumes::model::catalog::parse_time;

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
    /// Every restore point that the list shows, with its entry.
    fn listed(&self) -> Result<Vec<ListedPoint>> {
        let mut recorded = BTreeMap::new();
        for record in record::all(&self.backup.directory)? {
            let record: Record = record?;
            for entry in record.volumes {
                let key = (entry.source.claim.clone(), entry.taken.clone());
                recorded.entry(key).or_insert(entry);
            }
        }
        let with_entry = |point: points::PointSummary| ListedPoint {
            entry: recorded[&(point.claim.clone(), point.details.time.clone())].clone(),
            claim: point.claim,
            details: point.details,
            repository: self.backup.catalog.clone(),
        };
        let listed = points::list(&self.backup.directory)?;
        Ok(listed.into_iter().map(with_entry).collect())
    }

    /// The second half of rule 4.
    pub(super) fn check_newest_objects(&self) -> Result<()> {
        let points = cluster_points::of(&self.backup)?;
        let newest = points.into_iter().map(|point| point.objects.taken).max();
        ensure!(
            newest >= self.newest_objects,
            "rule 4: the objects of {:?} are lost",
            self.newest_objects
        );
        Ok(())
    }

    /// The first half of rule 4.
    fn check_objects(&mut self) -> Result<()> {
        for point in cluster_points::of(&self.backup)? {
            let objects = &point.objects;
            if self.destroyed.contains(&objects.snapshot) {
                continue;
            }
            let mut stored = String::new();
            points::read(
                &self.store,
                &self.backup,
                objects,
                &objects.snapshot,
                |input| Ok(input.read_to_string(&mut stored).map(drop)?),
            )
            .with_context(|| format!("rule 1: the objects as of {}", objects.taken))?;
            let moment = match objects.is_inherited {
                true => &objects.taken,
                false => &point.details.time,
            };
            let moment = parse_time(moment).unwrap_or_default();
            let actual = self.object_history.range(..moment).next_back();
            ensure!(
                actual.map(|it| it.1) == Some(&stored),
                "rule 4: {point:?} has {stored}"
            );
            self.count("verified objects");
        }
        Ok(())
    }

    /// Rule 5, after a restore to this time. A broken rule panics, because errors are expected during faults.
    pub(super) fn check_repeated_restore(&mut self, claim: &str, time: &str) {
        let chosen = points::select(&self.backup, &[claim], &PointSelector::Newest, None);
        let rescued = points::newest_of_current(self.backup.clone()).expect("the records are read");
        let chosen = chosen.into_iter().flatten().map(|point| point.entry);
        for entry in chosen.chain(rescued.catalog.volumes) {
            assert!(
                entry.source.claim != claim || *entry.taken <= *time,
                "rule 5: after a restore to {time}, the default is {}\n{}",
                entry.taken,
                self.history.join("\n")
            );
        }
        let listed = self.listed().expect("the records are read");
        if listed.iter().any(|it| it.details.superseded.is_some()) {
            self.count("superseded point");
        }
    }

    /// Rules 2 and 3.
    pub(super) fn check_promises(&mut self) -> Result<()> {
        let listed = self.listed()?;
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
        for point in self.listed()? {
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
        self.check_objects()
    }

    /// Notes what real damage has just destroyed.
    pub(super) fn find_destroyed(&mut self) -> Result<()> {
        let store: &dyn SnapshotStore = &self.store;
        let mut seen = BTreeSet::new();
        for ListedPoint { entry, .. } in &self.listed()? {
            let failing = entry.parts().into_iter().filter(|part| {
                seen.insert(part.0.to_owned()) && store.verify_part(entry, *part).is_err()
            });
            self.destroyed.extend(failing.map(|part| part.0.to_owned()));
        }
        for point in cluster_points::of(&self.backup)? {
            let objects = point.objects;
            if seen.insert(objects.snapshot.clone())
                && store
                    .verify_part(&objects, (&objects.snapshot, &objects.digest))
                    .is_err()
            {
                self.destroyed.insert(objects.snapshot);
            }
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
        let listed = self.listed()?;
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
