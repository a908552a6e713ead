//! This broker's copy of the records, and the queues of due tasks that worker threads wait on.

mod job;
mod queue;
mod records;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use config::broker::BrokerConfig;
use store::{Batch, Event, LeaseId, Revision};

pub(crate) use self::job::Job;
use self::queue::Queues;
pub(crate) use self::records::{Records, claimed_task};
use self::records::{record_of, subjects_of};
use crate::decisions::lanes::LaneLoad;
use crate::decisions::schedule::{self, Lane, Origin, RunningTasks, Task};
use crate::model::clock::{self, Millis};
use crate::model::infrastructure::Infrastructure;
use crate::model::record::{Chore, Cluster, Controls, Rollout, Subject};
use crate::model::situation::{Policy, Situation};
use crate::storage::database::keys;

/// Waiting threads look again this often, in case the clock was set.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
/// While tasks run, one of them may become slow and so make room.
const BUSY_WAIT: Duration = Duration::from_secs(1);
/// How long a request waits for the view to catch up with the store.
const VIEW_TIMEOUT: Duration = Duration::from_secs(3);

/// Follows the store. The cost of a change does not depend on the number of clusters.
///
/// Every request takes its lock, so the whole fleet is neither decoded nor scheduled under that lock. New queues are built beside the
/// current ones, and swapped in. They miss no change, because only one thread calls [`View::reset`] and [`View::apply`].
pub(crate) struct View {
    pub(crate) policy: Policy,
    state: Mutex<State>,
    /// One for each lane.
    queued: [Condvar; Lane::ALL.len()],
    advanced: Condvar,
}

/// The records at one revision.
pub(crate) struct Snapshot {
    pub(crate) revision: Revision,
    /// In the order of their names, each with whether a broker is working on it.
    pub(crate) clusters: Vec<(Arc<Cluster>, bool)>,
}

#[derive(Default)]
struct State {
    records: Records,
    /// The broker's own problems, by their source.
    problems: BTreeMap<&'static str, String>,
    /// Whether the last heartbeat could not be written.
    is_read_only: bool,
    /// This broker's. No job starts without one.
    lease: Option<LeaseId>,
    /// The lease with which it has become the leader.
    leader_lease: Option<LeaseId>,
    infrastructure: Infrastructure,
    /// Whether the records have been read, and are being watched.
    is_following: bool,
    is_stopping: bool,
    queues: Queues,
    /// By their [subject](Job::subject).
    jobs: HashMap<String, Job>,
}

impl View {
    pub(crate) fn new(policy: Policy) -> Self {
        Self {
            policy,
            state: Mutex::default(),
            queued: Default::default(),
            advanced: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces all records.
    pub(crate) fn reset(&self, records: impl Into<Records>) {
        let (mut records, mut queues): (Records, _) = (records.into(), Queues::default());
        let at = self.policy.at(records.controls, clock::now());
        let keys = records.clusters.keys().chain(records.bindings.keys());
        for subject in keys.flat_map(|it| subjects_of(it)) {
            queues.set(
                &subject,
                records.next(&subject, RunningTasks::default(), &at),
            );
        }
        let mut state = self.lock();
        // The old ones are freed after the lock is released.
        std::mem::swap(&mut state.records, &mut records);
        std::mem::swap(&mut state.queues, &mut queues);
        self.requeue_running(&mut state);
        state.is_following = true;
        self.announce(&mut state);
        self.queued.iter().for_each(Condvar::notify_all);
    }

    /// The records are out of date until the next reset.
    pub(crate) fn mark_stale(&self) {
        self.lock().is_following = false;
    }

    /// Whether the records are current, and jobs can start.
    pub(crate) fn is_connected(&self) -> bool {
        let state = self.lock();
        state.is_following && state.lease.is_some() && !state.is_read_only
    }

    pub(crate) fn is_following(&self) -> bool {
        self.lock().is_following
    }

    pub(crate) fn set_read_only(&self, is_read_only: bool) {
        self.lock().is_read_only = is_read_only;
    }

    /// Sets or clears a problem of the broker itself.
    pub(crate) fn set_problem(&self, source: &'static str, problem: Option<String>) {
        match problem {
            Some(problem) => self.lock().problems.insert(source, problem),
            None => self.lock().problems.remove(source),
        };
    }

    pub(crate) fn problems(&self) -> BTreeMap<&'static str, String> {
        self.lock().problems.clone()
    }

    pub(crate) fn situation(&self) -> Situation<'_> {
        self.policy.at(self.lock().records.controls, clock::now())
    }

    /// How many of a lane's tasks are due but not started, and how many are running.
    pub(crate) fn load(&self, lane: Lane) -> (usize, usize) {
        let (state, now) = (self.lock(), clock::now());
        let running = state.jobs.values().filter(|it| it.task.lane() == lane);
        let due =
            [Origin::Tenant, Origin::Broker].map(|it| state.queues.of(lane, it).count_due(now));
        (due.iter().sum(), running.count())
    }

    /// The chore that the cluster's operation is queued behind.
    pub(crate) fn awaited(&self, cluster: &Cluster) -> Option<Chore> {
        if !cluster.operation.is_in_progress() {
            return None;
        }
        let running = self.lock().running(&keys::cluster(&cluster.name));
        schedule::awaited(cluster, running, &self.situation())
    }

    pub(crate) fn apply(&self, batch: Batch) {
        let mut state = self.lock();
        let before = state.records.controls;
        for event in batch.events {
            let key = match event {
                Event::Put(entry) => {
                    state.records.put(&entry);
                    entry.key
                }
                Event::Delete(key) => {
                    state.records.delete(&key);
                    key
                }
            };
            self.requeue(&mut state, key.strip_prefix(keys::CLAIMS).unwrap_or(&key));
        }
        state.records.revision = batch.revision;
        self.announce(&mut state);
        let after = Controls {
            heartbeat: before.heartbeat,
            ..state.records.controls
        };
        // A pause or a jump of the clock changes what is due everywhere. Until then, each job checks whether its task still is.
        if after != before {
            self.requeue_running(&mut state);
            let records = state.records.clone();
            drop(state);
            self.reset(records);
        }
    }

    /// Publishes a new revision of the records.
    fn announce(&self, state: &mut State) {
        let offsite_backup = &state.records.offsite_backup;
        state
            .infrastructure
            .offsite_backup
            .clone_from(offsite_backup);
        self.advanced.notify_all();
    }

    /// Requeues the records that have a job or a claim.
    fn requeue_running(&self, state: &mut State) {
        let subjects = state.jobs.keys().chain(state.records.claims.keys());
        for subject in Vec::from_iter(subjects.cloned()) {
            self.requeue(state, &subject);
        }
    }

    /// Queues a record's next tasks, and cancels its superseded jobs. Takes the record's key, or either of its subjects.
    fn requeue(&self, state: &mut State, subject: &str) {
        let key = record_of(subject);
        let at = self.policy.at(state.records.controls, clock::now());
        let running = state.running(key);
        for subject in subjects_of(key) {
            let cluster = state.records.clusters.get(key);
            if let Some((job, cluster)) = state.jobs.get(&subject).zip(cluster)
                && job.is_superseded(cluster, &at)
            {
                job.cancel();
            }
            let next = state.records.next(&subject, running, &at);
            if let Some((_, task, _)) = next {
                self.queued[task.lane() as usize].notify_one();
            }
            state.queues.set(&subject, next);
        }
    }

    /// Waits for a due task. `None`: the broker is stopping.
    pub(crate) fn take(&self, lane: Lane) -> Option<Job> {
        let mut state = self.lock();
        while !state.is_stopping {
            let now = clock::now();
            let wait = match state.first(lane, &self.policy.config) {
                Some((at, job)) if at <= now => {
                    state.jobs.insert(job.subject(), job.clone());
                    self.requeue(&mut state, &job.key);
                    return Some(job);
                }
                Some((at, _)) => Duration::from_millis(at - now),
                None => LONGEST_WAIT,
            };
            let is_busy = state.jobs.values().any(|job| job.task.lane() == lane);
            let wait = wait.min(if is_busy { BUSY_WAIT } else { LONGEST_WAIT });
            let waited = self.queued[lane as usize].wait_timeout(state, wait);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        None
    }

    /// Ends a job, once the view has caught up with `seen`, the last revision that the job saw.
    pub(crate) fn finish(&self, job: &Job, seen: Revision) {
        let limit = Duration::from_secs(1);
        let waited = self
            .advanced
            .wait_timeout_while(self.lock(), limit, |it| it.records.revision < seen);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        state.jobs.remove(&job.subject());
        self.queued[job.task.lane() as usize].notify_one();
        self.requeue(&mut state, &job.key);
    }

    /// Sets this broker's lease. Jobs that were claimed with an earlier one are cancelled.
    pub(crate) fn set_lease(&self, lease: Option<LeaseId>) {
        let mut state = self.lock();
        state.lease = lease;
        state.jobs.values().for_each(Job::cancel);
        self.queued.iter().for_each(Condvar::notify_all);
    }

    pub(crate) fn lease(&self) -> Option<LeaseId> {
        self.lock().lease
    }

    /// Starts tasks for as long as this lease lasts.
    pub(crate) fn lead(&self, lease: LeaseId) {
        self.lock().leader_lease = Some(lease);
        self.queued.iter().for_each(Condvar::notify_all);
    }

    /// Whether this broker runs tasks. Without `replication`, every broker does.
    pub(crate) fn is_leader(&self) -> bool {
        self.lock().is_leader(&self.policy.config)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.lock().is_stopping
    }

    pub(crate) fn with_infrastructure<T>(
        &self,
        access: impl FnOnce(&mut Infrastructure) -> T,
    ) -> T {
        access(&mut self.lock().infrastructure)
    }

    /// Cancels all jobs, and starts no more.
    pub(crate) fn stop(&self) {
        let mut state = self.lock();
        state.is_stopping = true;
        state.jobs.values().for_each(Job::cancel);
        self.queued.iter().for_each(Condvar::notify_all);
    }

    pub(crate) fn cancel_overdue(&self) {
        let state = self.lock();
        state
            .jobs
            .values()
            .filter(|it| it.is_overdue())
            .for_each(Job::cancel);
    }

    /// Reads the clusters without copying them. The view is locked meanwhile, so `read` must not call it.
    pub(crate) fn with_clusters<T>(
        &self,
        read: impl FnOnce(&mut dyn Iterator<Item = &Cluster>) -> T,
    ) -> T {
        read(&mut self.lock().records.clusters().map(|it| &**it))
    }

    /// The clusters that meet a condition, which must not call the view.
    pub(crate) fn clusters_where(&self, is_wanted: impl Fn(&Cluster) -> bool) -> Vec<Arc<Cluster>> {
        let state = self.lock();
        state
            .records
            .clusters()
            .filter(|it| is_wanted(it))
            .cloned()
            .collect()
    }

    pub(crate) fn revision(&self) -> Revision {
        self.lock().records.revision
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        let state = self.lock();
        let (records, revision) = (&state.records, state.records.revision);
        let clusters = Vec::from_iter(records.clusters().cloned());
        let claims = records.claims.keys().map(|it| record_of(it));
        let claimed = claims.filter_map(|it| Some(records.clusters.get(it)?.name.clone()));
        let claimed: HashSet<String> = claimed.collect();
        drop(state);
        let with_claim = |cluster: Arc<Cluster>| {
            let is_claimed = claimed.contains(&cluster.name);
            (cluster, is_claimed)
        };
        Snapshot {
            revision,
            clusters: clusters.into_iter().map(with_claim).collect(),
        }
    }

    pub(crate) fn rollout(&self, subject: Subject) -> Option<Rollout> {
        self.lock().records.rollouts[subject as usize].clone()
    }
}

/// Waits a moment for a condition on the view, and returns whether it holds.
pub(crate) async fn wait_until(condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + VIEW_TIMEOUT;
    while !condition() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    condition()
}

impl State {
    fn is_leader(&self, config: &BrokerConfig) -> bool {
        config.replication.is_none() || self.lease.is_some() && self.lease == self.leader_lease
    }

    /// A claim on this broker's own lease, without a job, is left from a commit whose response was lost.
    fn task_of(&self, subject: &str) -> Option<Task> {
        let foreign = self
            .records
            .claims
            .get(subject)
            .filter(|it| it.0 != self.lease);
        let own = self.jobs.get(subject).map(|it| it.task);
        own.or(foreign.map(|it| it.1))
    }

    fn running(&self, key: &str) -> RunningTasks {
        RunningTasks {
            main: self.task_of(key),
            backup: self.task_of(&format!("{}{key}", keys::BACKUPS)),
        }
    }

    /// The lane's earliest task that may start. A cluster runs one binding at a time, so that one which hangs leaves its tenant's share
    /// to the other clusters.
    fn first(&self, lane: Lane, config: &BrokerConfig) -> Option<(Millis, Job)> {
        let may_work = self.is_following && self.is_leader(config);
        let (config, now) = (&config.operations, Instant::now());
        let running = || self.jobs.values().filter(|it| it.task.lane() == lane);
        let lease = self.lease.filter(|_| may_work)?;
        let may_start = |subject: &str, load: &LaneLoad<'_>| {
            let key = record_of(subject);
            let is_cluster_busy = keys::cluster_of_binding(key).is_some_and(|cluster| {
                running().any(|job| keys::cluster_of_binding(&job.key) == Some(cluster))
            });
            !is_cluster_busy
                && self
                    .records
                    .owner(key)
                    .is_some_and(|it| load.may_start(it.0))
        };
        let first_of = |origin: Origin| {
            let ages = running().map(|job| (job.task, &*job.tenant, now - job.started));
            let load =
                Some(LaneLoad::new(lane, origin, config, ages)).filter(|it| !it.is_closed())?;
            self.queues
                .of(lane, origin)
                .first(|it| may_start(it, &load))
        };
        // Among those that are due, the request goes first.
        let firsts = [Origin::Tenant, Origin::Broker]
            .into_iter()
            .filter_map(first_of);
        let due_by = clock::now();
        let (at, subject) = firsts.min_by_key(|it| it.0.max(due_by))?;
        let key = record_of(subject);
        let (tenant, operation) = self.records.owner(key)?;
        let contacted = self
            .records
            .clusters
            .get(key)
            .filter(|_| lane == Lane::Backups);
        let job = Job {
            key: key.to_owned(),
            task: self.queues.task_of(subject)?,
            lease,
            cancelled: Arc::default(),
            started: now,
            deadline: now + lane.timeout(config),
            tenant: tenant.to_owned(),
            operation: operation.id.clone(),
            machines: contacted
                .iter()
                .flat_map(|it| it.working_nodes())
                .map(|it| it.machine().to_owned())
                .collect(),
        };
        Some((*at, job))
    }
}

#[cfg(test)]
mod tests {
    use store::{KeyValue, Listing};

    use super::*;
    use crate::fixtures;
    use crate::model::record::Drift;
    use crate::storage::database::encode;

    fn entry(key: &str, record: &impl serde::Serialize, lease: Option<LeaseId>) -> KeyValue {
        KeyValue {
            key: key.to_owned(),
            value: encode(record).into(),
            created: Revision(1),
            modified: Revision(1),
            lease,
        }
    }

    #[test]
    fn rebuilt_queues_leave_out_what_is_running_here_or_on_another_broker() {
        let policy = fixtures::at(0).policy;
        let view = View::new(Policy {
            config: Arc::clone(&policy.config),
            releases: Vec::new(),
            unsupported: Vec::new(),
            settings: policy.settings.clone(),
            keys: Vec::new(),
            retired_keys: Vec::new(),
        });
        let mut entries = Vec::from(["k1", "k2", "k3"].map(|name| {
            let mut cluster = fixtures::running();
            (cluster.name, cluster.drift) = (name.to_owned(), Drift::Harmless);
            entry(&keys::cluster(name), &cluster, None)
        }));
        let claim = keys::claim(&keys::cluster("k1"));
        entries.push(entry(&claim, &"repair", Some(LeaseId(2))));
        let reset = || {
            view.reset(Listing {
                revision: Revision(1),
                entries: entries.clone(),
            });
        };
        view.set_lease(Some(LeaseId(1)));
        view.lead(LeaseId(1));
        reset();
        let job = view.take(Lane::Maintenance).unwrap();
        assert_eq!(job.key, keys::cluster("k2"));
        reset();
        assert_eq!(view.load(Lane::Maintenance), (1, 1));

        let set_paused = |is_paused| {
            let controls = Controls {
                is_paused,
                ..Controls::default()
            };
            view.apply(Batch {
                revision: Revision(2),
                events: vec![Event::Put(entry(keys::CONTROLS, &controls, None))],
            });
            view.load(Lane::Maintenance)
        };
        assert!(!job.is_cancelled());
        assert_eq!(set_paused(true), (0, 1));
        assert!(job.is_cancelled());
        assert_eq!(set_paused(false), (1, 1));
    }
}
