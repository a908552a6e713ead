//! An operator edits the file of a running cluster with volumes, and `apply` is interrupted and repeated.
//!
//! The simulated hosts reject any step that loses a volume's data, or that interrupts pods which could have been drained first.

use config::cluster::{ClusterSpec, Host};
use config::plans::Size;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::Config;

use super::world::{MoveProgress, World, spec};
use super::{MOST_ROUNDS, converge, told};
use crate::model::plan::{Action, Plan, Step};
use crate::planning::planner;
use crate::volumes;

/// What happens before a run of `apply`. A number selects among the hosts of the file.
#[derive(Clone, Copy, Debug)]
enum ClusterEdit {
    MoveWorker {
        worker: usize,
        keeps_old_address: bool,
    },
    MoveMaster(usize),
    ResizeWorker(usize),
    AddWorker,
    RemoveWorker(usize, WorkerFate),
    /// The running worker that was removed last is put back into the file.
    UndoRemoval,
    Upgrade,
    StopApiServers,
}

#[derive(Clone, Copy, Debug)]
enum WorkerFate {
    Running,
    /// The worker is abandoned, but its volumes can be read.
    Abandoned,
    /// The worker is abandoned, and its disk is gone.
    Destroyed,
}

/// A run of `apply` that ends early.
#[derive(Clone, Debug)]
struct InterruptedRun {
    edits: Vec<ClusterEdit>,
    last_step: Index,
    /// Whether `last_step` selects only among the steps that change nodes or volumes, which are few in a long plan.
    ends_at_workloads: bool,
    /// How far the last step gets if it moves volumes.
    progress: MoveProgress,
}

fn edit() -> impl Strategy<Value = ClusterEdit> {
    let host = || 0..6_usize;
    let fate = select(vec![
        WorkerFate::Running,
        WorkerFate::Running,
        WorkerFate::Abandoned,
        WorkerFate::Destroyed,
    ]);
    let moves = (host(), prop::bool::weighted(0.8)).prop_map(|(worker, keeps_old_address)| {
        ClusterEdit::MoveWorker {
            worker,
            keeps_old_address,
        }
    });
    prop_oneof![
        4 => moves,
        4 => (host(), fate).prop_map(|(worker, fate)| ClusterEdit::RemoveWorker(worker, fate)),
        1 => host().prop_map(ClusterEdit::MoveMaster),
        1 => host().prop_map(ClusterEdit::ResizeWorker),
        1 => Just(ClusterEdit::AddWorker),
        2 => Just(ClusterEdit::UndoRemoval),
        1 => Just(ClusterEdit::Upgrade),
        1 => Just(ClusterEdit::StopApiServers),
    ]
}

fn interrupted_run() -> impl Strategy<Value = InterruptedRun> {
    let progress = select(vec![
        MoveProgress::Staged,
        MoveProgress::Held,
        MoveProgress::FirstCommitted,
        MoveProgress::Complete,
    ]);
    (
        vec(edit(), 1..3),
        any::<Index>(),
        prop::bool::weighted(0.7),
        progress,
    )
        .prop_map(
            |(edits, last_step, ends_at_workloads, progress)| InterruptedRun {
                edits,
                last_step,
                ends_at_workloads,
                progress,
            },
        )
}

#[derive(Clone)]
struct EditedCluster {
    world: World,
    file: ClusterSpec,
    /// The workers that left the file while they were running.
    removed: Vec<Host>,
    next_worker: u8,
}

impl EditedCluster {
    fn new(masters: &[u8], workers: &[u8], has_wireguard: bool) -> Self {
        let mut world = World::default();
        world.storage.is_enabled = true;
        world.has_wireguard = has_wireguard;
        let file = spec(masters, workers);
        converge(&mut world, &file).unwrap();
        Self {
            world,
            file,
            removed: Vec::new(),
            next_worker: 20,
        }
    }

    fn edit(&mut self, edit: ClusterEdit) {
        let workers = self.file.workers.len();
        match edit {
            ClusterEdit::MoveWorker {
                worker,
                keeps_old_address,
            } => {
                let host = &mut self.file.workers[worker % workers];
                host.address = self.world.give_new_address(&host.name, keeps_old_address);
            }
            ClusterEdit::MoveMaster(master) => {
                let index = master % self.file.masters.len();
                let host = &mut self.file.masters[index];
                host.address = self.world.give_new_address(&host.name, true);
            }
            ClusterEdit::ResizeWorker(worker) => {
                self.file.workers[worker % workers].size = Size::Large
            }
            ClusterEdit::AddWorker => {
                self.file
                    .workers
                    .extend(spec(&[1], &[self.next_worker]).workers);
                self.next_worker += 1;
            }
            ClusterEdit::RemoveWorker(worker, fate) => {
                let host = self.file.workers.remove(worker % workers);
                if matches!(fate, WorkerFate::Destroyed) {
                    self.world.suffer_loss(&host.name);
                }
                if matches!(fate, WorkerFate::Running) {
                    self.removed.push(host);
                } else {
                    self.world.abandoned.insert(host.name);
                }
                if self.file.workers.is_empty() {
                    self.edit(ClusterEdit::AddWorker);
                }
            }
            ClusterEdit::UndoRemoval => self.file.workers.extend(self.removed.pop()),
            ClusterEdit::Upgrade => self.world.release = 21,
            ClusterEdit::StopApiServers => self.world.stop_api_servers(),
        }
    }

    /// Plans a round. While preflight finds no room for the volumes, the operator follows its advice and adds a worker.
    fn plan(&mut self) -> Plan {
        for _ in 0..MOST_ROUNDS {
            let plan = self.world.look(&self.file, |view| {
                let problems = volumes::phases::problems(view, view.part.cluster().unwrap());
                problems
                    .iter()
                    .all(|problem| !problem.fatal)
                    .then(|| planner::plan(view))
            });
            match plan {
                Some(plan) => return plan,
                None => self.edit(ClusterEdit::AddWorker),
            }
        }
        panic!("new workers make no room for the volumes");
    }

    /// Runs the first `count` steps of a plan, the last of them as far as `progress`.
    fn run(&mut self, plan: &Plan, count: usize, progress: MoveProgress) {
        for (index, step) in plan.steps[..count].iter().enumerate() {
            if self.world.storage.refuses(step) {
                return;
            }
            let result = match &step.action {
                Action::Volume(change) if index + 1 == count => {
                    self.world.change_volumes(&step.host, change, progress)
                }
                _ => self.world.simulate(step),
            };
            if let Err(reason) = result {
                panic!("{}: {}: {reason}\n{}", step.host, step.what, told(plan));
            }
        }
    }

    fn interrupt(&mut self, run: &InterruptedRun) {
        for edit in &run.edits {
            self.edit(*edit);
        }
        let plan = self.plan();
        let is_candidate = |step: &Step| {
            !run.ends_at_workloads || matches!(step.action, Action::Node(_) | Action::Volume(_))
        };
        let candidates =
            Vec::from_iter((0..plan.steps.len()).filter(|index| is_candidate(&plan.steps[*index])));
        let count = if candidates.is_empty() {
            plan.steps.len()
        } else {
            run.last_step.get(&candidates) + 1
        };
        self.run(&plan, count, run.progress);
    }

    /// Applies the file to the end. `has_late_claims`: the workers that leave get volumes that the first plan does not know.
    fn finish(&mut self, has_late_claims: bool) {
        for round in 0..MOST_ROUNDS {
            let plan = self.plan();
            if plan.is_empty() && !self.world.remove_old_addresses() {
                assert!(self.world.is_upgraded());
                assert!(self.world.are_volumes_available());
                assert!(self.world.is_pod_network_current());
                return;
            }
            if has_late_claims && round == 0 {
                for host in &self.removed {
                    self.world.create_volume(&host.name, "late", 1);
                }
            }
            self.run(&plan, plan.steps.len(), MoveProgress::Complete);
        }
        panic!("apply does not end:\n{}", told(&self.plan()));
    }
}

#[test]
fn no_sequence_of_edits_loses_a_volume_or_skips_a_drain() {
    let small = EditedCluster::new(&[1], &[11, 12], false);
    let large = EditedCluster::new(&[1, 2, 3], &[11, 12, 13], true);
    let config = Config {
        cases: 64,
        failure_persistence: None,
        ..Config::default()
    };
    proptest!(config, |(
        is_large in prop::bool::weighted(0.2),
        volumes in vec((11..14_u8, select(vec!["shop", "blog"]), 1..3_u64), 2..8),
        runs in vec(interrupted_run(), 1..4),
        has_late_claims in prop::bool::ANY,
    )| {
        let mut cluster = if is_large { &large } else { &small }.clone();
        for (worker, namespace, gibibytes) in volumes {
            cluster.world.create_volume(&format!("h{worker}"), namespace, gibibytes);
        }
        for run in &runs {
            cluster.interrupt(run);
        }
        cluster.finish(has_late_claims);
    });
}

/// The interrupted move leaves the worker cordoned and its volume held. The upgrade then has to drain the other worker.
#[test]
fn a_worker_whose_removal_is_undone_serves_again_before_another_is_drained() {
    let mut cluster = EditedCluster::new(&[1], &[11, 12], false);
    cluster.world.create_volume("h12", "shop", 1);
    cluster.edit(ClusterEdit::RemoveWorker(1, WorkerFate::Running));
    let plan = cluster.plan();
    let first_move = plan
        .steps
        .iter()
        .position(|step| matches!(step.action, Action::Volume(_)));
    cluster.run(&plan, first_move.unwrap() + 1, MoveProgress::Held);
    cluster.edit(ClusterEdit::UndoRemoval);
    cluster.edit(ClusterEdit::Upgrade);
    cluster.finish(false);
}
