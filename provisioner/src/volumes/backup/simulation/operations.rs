//! What tenants, schedules and time do to a cluster's backups.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::{Result, ensure};
use deletion::Reason;
use fastrand::Rng;
use tempfile::TempDir;
use tenant_api::PointSelector;

use super::masters::ModelMasters;
use super::rules::{Promise, PromiseKind};
use super::steps::{Mishap, SteppedStore, Steps};
use super::workers::{Blocks, ModelWorkers, PODS};
use super::{EventCounts, FaultInjector, StoreFault};
use crate::backup::store::SnapshotStore;
use crate::volumes::backup::capture::Reader;
use crate::volumes::backup::index::Index;
use crate::volumes::backup::pass::{Pass, PassResult};
use crate::volumes::backup::quota::Limit;
use crate::volumes::backup::record::{DAY_SECONDS, Retention};
use crate::volumes::backup::repository::{Check, Repository};
use crate::volumes::backup::retention::{MinimumCounts, WEEK_SECONDS};
use crate::volumes::backup::undo::{self, Replacement, UndoFailure, UndoWriter};
use crate::volumes::backup::workers::Workers as _;
use crate::volumes::backup::{cluster_points, final_point, names, points, restores};
use crate::volumes::model::catalog::{Catalog, Entry, Source, VolumeBackup, parse_time};

pub(super) const AMPLE_QUOTA: u64 = 1 << 40;
/// With the real counts, nothing would expire within a run.
const COUNTS: MinimumCounts = MinimumCounts {
    points: 2,
    anchors: 1,
    anchor_every: 3,
};

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Point,
    /// A restore point after a check of all data.
    CheckedPoint,
    NamedPoint,
    /// The last point of a cluster, while this worker does not respond. The cluster is then undeleted.
    FinalPoint(Option<&'static str>),
    ChangeObjects,
    SetMastersLost(bool),
    DeleteName,
    Restore,
    Move,
    Wait(u64),
    SetQuota(u64),
    SetCrowded(bool),
    Damage,
    /// Reads every restore point.
    Recover,
}

pub(super) struct Simulation {
    pub store: SteppedStore,
    pub workers: ModelWorkers,
    pub masters: ModelMasters,
    /// What the cluster's objects were from each time on.
    pub object_history: BTreeMap<u64, String>,
    /// The time of the newest objects that a restore point has saved.
    pub newest_objects: Option<String>,
    pub backup: VolumeBackup,
    pub quota: u64,
    pub promises: Vec<Promise>,
    /// The snapshots whose data was destroyed on purpose.
    pub destroyed: BTreeSet<String>,
    pub history: Vec<String>,
    pub counts: EventCounts,
    random: Rng,
    /// Chooses what happens to the whole cluster.
    cluster_random: Rng,
    _directory: TempDir,
}

/// One pod's restore on the model's workers.
struct ModelRestore<'a> {
    simulation: &'a Simulation,
    claims: &'a [&'a str],
    selector: PointSelector,
    staged: BTreeMap<String, (Entry, Blocks)>,
    promises: &'a mut Vec<Promise>,
}

impl Simulation {
    pub(super) fn new(
        seed: u64,
        store: Box<dyn SnapshotStore>,
        injector: Rc<dyn FaultInjector>,
    ) -> Result<Self> {
        let steps = Rc::new(Steps::new(injector));
        // Each record is synced, which takes no time there.
        let directory = TempDir::new_in("/dev/shm")?;
        Ok(Self {
            store: SteppedStore(store, Rc::clone(&steps)),
            workers: ModelWorkers::new(steps),
            masters: ModelMasters::default(),
            object_history: [(0, ModelMasters::default().objects())].into(),
            newest_objects: None,
            backup: VolumeBackup {
                catalog: Catalog {
                    repository: "model".to_owned(),
                    ..Catalog::default()
                },
                password: String::new().into(),
                directory: directory.path().to_owned(),
            },
            quota: AMPLE_QUOTA,
            promises: Vec::new(),
            destroyed: BTreeSet::new(),
            history: Vec::new(),
            counts: EventCounts::new(),
            random: Rng::with_seed(seed),
            cluster_random: Rng::with_seed(!seed),
            _directory: directory,
        })
    }

    pub(super) fn perform_any(&mut self) -> Result<()> {
        let random = &mut self.random;
        let operation = match random.u8(..100) {
            ..34 => Operation::Point,
            34..42 => Operation::CheckedPoint,
            42..46 => Operation::NamedPoint,
            46..49 => Operation::DeleteName,
            49..69 => Operation::Restore,
            69..74 => Operation::Move,
            74..89 => Operation::Wait(random.u64(..WEEK_SECONDS) >> random.u8(..6)),
            89..93 => Operation::SetQuota([300, 1500, AMPLE_QUOTA, AMPLE_QUOTA][random.usize(..4)]),
            93..96 => Operation::SetCrowded(random.u8(..3) == 0),
            96 => Operation::Damage,
            _ => Operation::Recover,
        };
        let start = random.usize(..60) >> random.u8(..6);
        let steps = start..start + 1 + (random.usize(..200) >> random.u8(..6));
        let fault = StoreFault::all(random.u64(..))[random.usize(..6)];
        let mishap = Mishap {
            fault: random.bool().then_some((fault, steps)),
            kill_at: (random.u8(..4) == 0).then(|| random.usize(..70)),
        };
        self.perform(operation, mishap.clone())?;
        let random = &mut self.cluster_random;
        let operation = match random.u8(..100) {
            _ if !self.counts.contains_key("backup") => return Ok(()),
            ..25 => Operation::ChangeObjects,
            25..35 => Operation::SetMastersLost(random.bool()),
            35..42 => Operation::FinalPoint([None, Some("w1"), Some("w2")][random.usize(..3)]),
            _ => return Ok(()),
        };
        self.perform(operation, mishap)
    }

    /// Fails if a rule is broken, or if an operation fails without a cause.
    pub(super) fn perform(&mut self, operation: Operation, mishap: Mishap) -> Result<()> {
        self.history.push(format!("{operation:?} {mishap:?}"));
        self.wait(10);
        match operation {
            Operation::Wait(seconds) => self.wait(seconds),
            Operation::SetQuota(bytes) => self.quota = bytes,
            Operation::SetCrowded(is_crowded) => self.workers.is_crowded.set(is_crowded),
            Operation::ChangeObjects => {
                self.masters.revision.update(|revision| revision + 1);
                self.object_history
                    .insert(self.workers.now(), self.masters.objects());
            }
            Operation::SetMastersLost(are_lost) => self.masters.are_lost.set(are_lost),
            Operation::Damage => {
                self.check_data()?;
                self.workers.steps.injector.damage(self.random.u64(..));
                self.find_destroyed()?;
            }
            Operation::Recover => self.check_data()?,
            Operation::Move => self.workers.change(PODS[self.random.usize(..2)], |volume| {
                volume.source.node = if volume.source.node == "w1" {
                    "w2"
                } else {
                    "w1"
                }
                .to_owned();
                volume.replace(volume.blocks.clone());
            }),
            Operation::DeleteName => self.delete_name()?,
            Operation::Point
            | Operation::CheckedPoint
            | Operation::NamedPoint
            | Operation::FinalPoint(_)
            | Operation::Restore => self.attempt(operation, mishap)?,
        }
        self.check_promises()?;
        self.check_newest_objects()
    }

    fn attempt(&mut self, operation: Operation, mishap: Mishap) -> Result<()> {
        let may_fail =
            mishap.fault.is_some() || self.quota < AMPLE_QUOTA || !self.destroyed.is_empty();
        let mut promises = Vec::new();
        let result = Rc::clone(&self.workers.steps).during(mishap, || match operation {
            Operation::Restore => self.restore(&mut promises),
            Operation::CheckedPoint => self.back_up(Check::AllData, None),
            Operation::FinalPoint(unreachable) => self.take_final_point(unreachable),
            Operation::NamedPoint => {
                self.back_up(Check::None, Some(format!("name-{}", self.history.len())))
            }
            _ => self.back_up(Check::None, None),
        });
        self.promises.append(&mut promises);
        match result {
            None => self.count("kill"),
            Some(Ok(())) => {}
            Some(Err(error)) if may_fail => {
                self.count(if error.is::<UndoFailure>() {
                    "refused restore"
                } else {
                    "failure"
                });
                self.history.push(format!("  failed: {error:#}"));
            }
            Some(Err(error)) => return Err(error.context("it failed although the store works")),
        }
        self.workers.unreachable.set(None);
        // After a kill, a repair does this.
        self.workers
            .change(&PODS.concat(), |volume| volume.is_stopped = false);
        Ok(())
    }

    pub(super) fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    pub(super) fn wait(&self, seconds: u64) {
        self.workers.clock.set(self.workers.now() + seconds);
    }

    fn open(&self, check: Check, expires: bool) -> Result<(Pass<'_>, Repository)> {
        let mut index = Index::open(&self.backup.directory, true)?;
        index.counts = COUNTS;
        let repository = Repository::open(
            &self.store,
            index,
            self.backup.catalog.clone(),
            check,
            expires,
            self.workers.now(),
        )?;
        Ok((self.new_pass(&repository), repository))
    }

    fn new_pass(&self, repository: &Repository) -> Pass<'_> {
        Pass::new(
            Reader::new(&self.workers, self.quota, None),
            Limit::new(self.quota, None, repository.stored, None),
        )
    }

    /// Rule 6. A broken rule panics, because errors are expected during faults.
    fn take_final_point(&mut self, unreachable: Option<&'static str>) -> Result<()> {
        self.workers.unreachable.set(unreachable);
        let (_, mut repository) = self.open(Check::AllData, true)?;
        let sources = self.workers.sources(&PODS.concat());
        let new_pass = |repository: &Repository| Ok(self.new_pass(repository));
        let result = final_point::take(&sources, &self.masters, &mut repository, new_pass)?;
        repository.report_damage();
        repository.close()?;
        // Pods that still run write once more.
        self.workers.step();
        for (source, outcome) in sources.iter().zip(&result.outcomes) {
            let volumes = self.workers.volumes.borrow();
            let (volume, captures) = (&volumes[&*source.claim], self.workers.captures.borrow());
            let is_saved = matches!(outcome.result, Some(Ok(())));
            let entry = result.catalog.entry(source);
            let has_last_write = entry.is_some_and(|it| captures[&it.digest].1 == volume.blocks);
            assert!(
                match is_saved {
                    true => has_last_write,
                    false => outcome.failure().is_some() && !volume.is_stopped,
                },
                "rule 6: {outcome:?}\n{}",
                self.history.join("\n")
            );
            let event = match is_saved {
                true => "finally saved volume",
                false => "finally failed volume",
            };
            *self.counts.entry(event).or_default() += 1;
        }
        Ok(())
    }

    pub(super) fn back_up(&mut self, check: Check, name: Option<String>) -> Result<()> {
        let start = self.workers.now();
        let (mut pass, mut repository) = self.open(check, true)?;
        let retention = repository.index.next_point();
        let lifetime = if retention == Retention::Anchor {
            WEEK_SECONDS
        } else {
            DAY_SECONDS
        };
        pass.objects = Some(&self.masters);
        let PassResult {
            catalog,
            outcomes,
            objects_failure,
        } = pass.run(
            &self.workers.sources(&PODS.concat()),
            retention,
            &mut repository,
            |_| false,
        )?;
        if repository.report_damage() {
            self.count("new repository");
        }
        repository.close()?;
        drop(repository);
        if objects_failure.is_none() {
            let newest = cluster_points::list(&self.backup.directory)?.pop();
            let taken = newest.map(|point| point.objects.taken);
            assert!(
                taken.as_deref().and_then(parse_time) > Some(start),
                "rule 4: the restore point has no objects"
            );
            self.newest_objects = taken;
        }
        let objects_failure = objects_failure.filter(|_| !self.masters.are_lost.get());
        if self.masters.are_lost.get() {
            self.count("point without a master");
        }
        let new = || {
            catalog
                .volumes
                .iter()
                .filter(|entry| entry.taken_seconds() > start)
        };
        if let Some(name) = name {
            names::add(&self.backup.directory, &name, start, self.workers.now())?;
            self.promise(new(), u64::MAX, &PromiseKind::Named(name));
        } else {
            self.promise(new(), start + lifetime, &PromiseKind::Ordinary);
        }
        self.count("backup");
        outcomes
            .iter()
            .find_map(|it| it.failure())
            .or(objects_failure.as_ref())
            .map_or(Ok(()), |failure| Err(failure.clone().into()))
    }

    fn promise<'a>(
        &mut self,
        entries: impl Iterator<Item = &'a Entry>,
        until: u64,
        kind: &PromiseKind,
    ) {
        for entry in entries {
            let blocks = self.workers.captures.borrow()[&entry.digest].1.clone();
            self.promises.push(Promise {
                claim: entry.source.claim.clone(),
                blocks,
                until,
                kind: kind.clone(),
                avoids: BTreeSet::new(),
            });
        }
    }

    fn delete_name(&mut self) -> Result<()> {
        let listed = points::list(&self.backup.directory)?;
        if let Some(name) = listed
            .into_iter()
            .flat_map(|point| point.details.names)
            .next()
        {
            names::delete(&self.backup.directory, &name)?;
            self.promises
                .retain(|promise| promise.kind != PromiseKind::Named(name.clone()));
        }
        Ok(())
    }

    fn restore(&mut self, promises: &mut Vec<Promise>) -> Result<()> {
        let claims = PODS[self.random.usize(..2)];
        let mut listed = points::list(&self.backup.directory)?;
        listed.retain(|point| point.claim == claims[0]);
        let Some(point) = self.random.choice(listed) else {
            return Ok(());
        };
        let time = point.details.time.clone();
        let mut restore = ModelRestore {
            simulation: self,
            claims,
            selector: PointSelector::At(point.details.time),
            staged: BTreeMap::new(),
            promises,
        };
        let open = || {
            self.open(Check::None, false)
                .map(|(pass, repository)| UndoWriter::new(pass, repository))
        };
        undo::replace(&mut restore, Some(open))?;
        self.count("restore");
        self.check_repeated_restore(claims[0], &time);
        Ok(())
    }

    /// Reads a chain as a restore does.
    pub(super) fn read(&self, entry: &Entry) -> Result<Blocks> {
        let mut blocks = Blocks::new();
        for (snapshot, digest) in entry.parts() {
            let writes = self.workers.steps.writes.get();
            let mut bytes = Vec::new();
            let result = points::read(&self.store, &self.backup, entry, snapshot, |input| {
                Ok(input.read_to_end(&mut bytes).map(drop)?)
            });
            assert_eq!(
                self.workers.steps.writes.get(),
                writes,
                "reading has written to the store"
            );
            result?;
            ensure!(
                blake3::hash(&bytes).to_string() == digest,
                "the data does not match its checksum"
            );
            blocks.extend(serde_json::from_slice::<(String, Blocks)>(&bytes)?.1);
        }
        Ok(blocks)
    }
}

impl Replacement for ModelRestore<'_> {
    fn stage(&mut self) -> Result<()> {
        for point in points::select(&self.simulation.backup, self.claims, &self.selector, None)? {
            let blocks = self.simulation.read(&point.entry)?;
            self.staged.insert(point.claim, (point.entry, blocks));
        }
        Ok(())
    }

    fn replaced(&self) -> Result<Vec<Source>> {
        Ok(self.simulation.workers.sources(self.claims))
    }

    fn stop_pods(&mut self) -> Result<()> {
        self.simulation.workers.step();
        self.simulation
            .workers
            .change(self.claims, |volume| volume.is_stopped = true);
        Ok(())
    }

    fn commit(&mut self, _: Option<Reason>) -> Result<()> {
        let workers = &self.simulation.workers;
        // The undo point is read back first.
        self.simulation.wait(5);
        for claim in self.claims {
            workers.step();
            let (entry, blocks) = &self.staged[*claim];
            let replaced = workers.sources(&[claim]).remove(0).location;
            workers.change(&[claim], |volume| {
                self.promises.push(Promise {
                    claim: claim.to_string(),
                    blocks: volume.blocks.clone(),
                    until: workers.now() + DAY_SECONDS,
                    kind: PromiseKind::Undo,
                    avoids: self.simulation.destroyed.clone(),
                });
                volume.replace(blocks.clone());
            });
            let directory = &self.simulation.backup.directory;
            restores::add(directory, claim, &replaced, entry, workers.now())?;
        }
        Ok(())
    }

    fn resume(&mut self) -> Result<()> {
        self.simulation
            .workers
            .change(self.claims, |volume| volume.is_stopped = false);
        Ok(())
    }
}
