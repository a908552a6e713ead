//! A seeded simulation of a fleet on a virtual clock.
//!
//! The broker's own schedule, tasks, rollouts and reports run against a model of hosts and clusters. Between any two calls of a
//! task, `events` may strike or another cluster's task may run. `rules` judges every effect by what is true in the `world`, and
//! the `ledger` accounts for every acknowledged write. When the faults stop, the fleet must converge, with an operator and
//! tenants who only follow `advice`.
//!
//! That fleet has one broker. [`replication`] simulates several brokers, which elect a leader and copy its backups.

mod advice;
mod backend;
mod disks;
mod events;
mod ledger;
mod provisioner;
pub mod replication;
mod rules;
#[cfg(test)]
mod tests;
mod volumes;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use self::world::{HOUR, MINUTE, START, World};
use crate::decisions::schedule::{self, Lane};
use crate::model::clock::Millis;
use crate::storage::view::Job;
use crate::tasks;

const FAULTS_FOR: Millis = 3 * HOUR;
/// A backoff lasts up to an hour, and several can follow each other.
const CONVERGES_WITHIN: Millis = 12 * HOUR;

/// Runs these seeds, and returns how often each notable thing happened.
///
/// # Errors
/// The first seed that breaks a rule, with its history.
pub fn run(seeds: Range<u64>) -> Result<BTreeMap<&'static str, u64>, String> {
    run_seeds(seeds, simulate)
}

/// The same with a provider that has data disks. In every third world, it gets them while clusters run.
///
/// # Errors
/// The first seed that breaks a rule, with its history.
pub fn run_with_disks(seeds: Range<u64>) -> Result<BTreeMap<&'static str, u64>, String> {
    run_seeds(seeds, |mut world| {
        world.disks_from = Some(START + if world.below(3) == 0 { HOUR / 2 } else { 0 });
        simulate(world)
    })
}

fn simulate(world: World) -> World {
    let simulation = Simulation(Mutex::new(world.populated()));
    simulation.run();
    simulation
        .0
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner)
}

/// Gives `simulate` a new world for each seed, and adds up the counts of the worlds that it returns.
fn run_seeds(
    seeds: Range<u64>,
    simulate: impl Fn(World) -> World,
) -> Result<BTreeMap<&'static str, u64>, String> {
    let first = World::new();
    let mut totals = BTreeMap::new();
    for seed in seeds {
        let world = simulate(first.with_seed(seed));
        if let Some(violation) = &world.violation {
            let trace = world.trace.join("\n");
            return Err(format!(
                "{trace}\nseed {seed}: {violation}\nTo repeat it: GATEHOUSE_SEED={seed} ./x test fast simulation"
            ));
        }
        for (name, count) in &world.counts {
            *totals.entry(*name).or_default() += count;
        }
    }
    Ok(totals)
}

struct Simulation(Mutex<World>);

impl Simulation {
    fn world(&self) -> MutexGuard<'_, World> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self) {
        self.run_until(START + FAULTS_FOR);
        self.world().stop_faults();
        let deadline = self.world().time + CONVERGES_WITHIN;
        loop {
            let next = self.world().time + 15 * MINUTE;
            self.run_until(next);
            let mut world = self.world();
            match world.divergence() {
                Some(what) if world.time > deadline => {
                    return world.violate(&format!("no convergence: {what}"));
                }
                Some(_) if world.violation.is_none() => world.follow_advice(),
                _ => return,
            }
        }
    }

    fn run_until(&self, end: Millis) {
        loop {
            self.world().restart_if_killed();
            let idle = self.run_task();
            let mut world = self.world();
            world.pass(idle.min(2 * MINUTE));
            world.check_reports();
            if world.time >= end || world.violation.is_some() {
                return;
            }
        }
    }

    /// Runs one task that is due. If there is none, returns the time until the next.
    fn run_task(&self) -> Millis {
        let mut world = self.world();
        world.advance_rollouts();
        let policy = Arc::clone(&world.policy);
        let at = policy.at(world.controls, world.now());
        let mut tasks = Vec::new();
        for cluster in world.records.values() {
            let [main, backing_up] = [false, true].map(|is_backup| {
                let own = world.jobs.iter().filter(|it| it.key == cluster.name);
                own.map(|it| it.task)
                    .find(|it| (it.lane() == Lane::Backups) == is_backup)
            });
            let next = schedule::next(cluster, backing_up, &at).filter(|_| main.is_none());
            let backup = schedule::next_backup(cluster, main, &at).filter(|_| backing_up.is_none());
            tasks.extend(
                next.into_iter()
                    .chain(backup)
                    .map(|it| (it, Arc::clone(cluster))),
            );
        }
        let earliest = tasks.iter().map(|it| it.0.0).min().unwrap_or(Millis::MAX);
        tasks.retain(|it| it.0.0 <= at.now);
        let Some(((_, task), cluster)) = world.pick(tasks) else {
            return earliest - at.now;
        };
        let job = Job {
            key: cluster.name.clone(),
            task,
            lease: store::LeaseId(1),
            cancelled: Arc::default(),
            started: Instant::now(),
            deadline: Instant::now() + Duration::from_millis(HOUR),
            tenant: cluster.tenant.clone(),
            operation: cluster.operation.id.clone(),
            machines: cluster
                .working_nodes()
                .filter(|_| task.lane() == Lane::Backups)
                .map(|it| it.machine().to_owned())
                .collect(),
        };
        world.check_start(&job, &cluster);
        world.jobs.push(job.clone());
        drop(world);
        let backend = backend::Simulated {
            simulation: self,
            policy: &policy,
            job: &job,
            before: &cluster,
            started: at.now,
        };
        let result = tasks::run_on(&backend, &job, (*cluster).clone());
        let mut world = self.world();
        world.jobs.pop();
        world.check_result(&job, &result);
        0
    }
}
