//! This broker's copy of the records, and the queues of due tasks that worker threads wait on.

mod job;
mod queue;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use config::broker::BrokerConfig;
use store::{Batch, Event, KeyValue, LeaseId, Listing, Revision};

pub(crate) use self::job::Job;
use self::queue::Queue;
use crate::decisions::lanes::LaneLoad;
use crate::decisions::schedule::{self, Lane, Task};
use crate::model::clock::{self, Millis};
use crate::model::infrastructure::Infrastructure;
use crate::model::record::{Binding, Cluster, Controls, Operation, Rollout, Subject};
use crate::model::situation::{Policy, Situation};
use crate::storage::database::{DatabaseError, decode, keys};

/// Waiting threads look again this often, in case the clock was set.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
/// While tasks run, one of them may become slow and so make room.
const BUSY_WAIT: Duration = Duration::from_secs(1);
/// How long a request waits for the view to catch up with the store.
const VIEW_TIMEOUT: Duration = Duration::from_secs(3);

/// Follows the store. The cost of a change does not depend on the number of clusters.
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
    revision: Revision,
    /// These two by the record's key. Claims, due tasks and jobs are by their [subject](Job::subject).
    clusters: BTreeMap<String, Arc<Cluster>>,
    bindings: HashMap<String, Binding>,
    claims: HashMap<String, Option<LeaseId>>,
    /// One for each subject.
    rollouts: [Option<Rollout>; Subject::ALL.len()],
    controls: Controls,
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
    queues: [Queue; Lane::ALL.len()],
    /// The time, task and group of each queued record. A binding's group is its cluster, and a cluster's its tenant.
    due: HashMap<String, (Millis, Task, String)>,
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
    pub(crate) fn reset(&self, listing: Listing) {
        let mut state = self.lock();
        let clusters = state.clusters.keys().chain(state.bindings.keys()).cloned();
        let claims = state.claims.keys().map(|it| keys::claim(it));
        let known = clusters
            .chain(claims)
            .chain(Subject::ALL.map(|it| keys::rollout(it).to_owned()));
        let mut events: Vec<Event> = known.map(Event::Delete).collect();
        events.extend(listing.entries.into_iter().map(Event::Put));
        self.change(&mut state, listing.revision, events);
        state.is_following = true;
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
        self.policy.at(self.lock().controls, clock::now())
    }

    /// How many of a lane's tasks are due but not started, and how many are running.
    pub(crate) fn load(&self, lane: Lane) -> (usize, usize) {
        let (state, now) = (self.lock(), clock::now());
        let running = state.jobs.values().filter(|it| it.task.lane() == lane);
        (state.queues[lane as usize].count_due(now), running.count())
    }

    pub(crate) fn apply(&self, batch: Batch) {
        self.change(&mut self.lock(), batch.revision, batch.events);
    }

    fn change(&self, state: &mut State, revision: Revision, events: Vec<Event>) {
        let before = state.controls;
        for event in events {
            let key = match event {
                Event::Put(entry) => {
                    if let Err(error) = state.put(&entry) {
                        tracing::error!(%error, "ignoring a record");
                        state.delete(&entry.key);
                    }
                    entry.key
                }
                Event::Delete(key) => {
                    state.delete(&key);
                    key
                }
            };
            self.requeue(state, key.strip_prefix(keys::CLAIMS).unwrap_or(&key));
        }
        // A pause or a jump of the clock changes what is due everywhere.
        if (Controls {
            heartbeat: before.heartbeat,
            ..state.controls
        }) != before
        {
            let all: Vec<String> = state
                .clusters
                .keys()
                .chain(state.bindings.keys())
                .cloned()
                .collect();
            all.iter().for_each(|key| self.requeue(state, key));
        }
        state.revision = revision;
        self.advanced.notify_all();
    }

    /// Takes a record's key, or either of its subjects.
    fn requeue(&self, state: &mut State, subject: &str) {
        let key = record_of(subject);
        self.requeue_subject(state, key);
        if key.starts_with(keys::CLUSTERS) {
            self.requeue_subject(state, &format!("{}{key}", keys::BACKUPS));
        }
    }

    fn requeue_subject(&self, state: &mut State, subject: &str) {
        let key = record_of(subject);
        if let Some((at, task, group)) = state.due.remove(subject) {
            state.queues[task.lane() as usize].remove(&group, &(at, subject.to_owned()));
        }
        let at = self.policy.at(state.controls, clock::now());
        if let Some((job, cluster)) = state.jobs.get(subject).zip(state.clusters.get(key))
            && job.is_superseded(cluster, &at)
        {
            job.cancel();
        }
        if state.is_taken(subject) {
            return;
        }
        let due = match state.clusters.get(key) {
            Some(cluster) if key != subject => schedule::next_backup(cluster, &at),
            Some(cluster) => schedule::next(
                cluster,
                state.is_taken(&format!("{}{key}", keys::BACKUPS)),
                &at,
            ),
            None => {
                let operation = state.bindings.get(key).map(|it| &it.operation);
                operation
                    .filter(|it| it.is_in_progress())
                    .map(|it| (schedule::next_attempt(it, &at), Task::Binding))
            }
        };
        if let Some(((at, task), (tenant, _))) = due.zip(state.owner(key)) {
            let group = keys::cluster_of_binding(key).unwrap_or(tenant).to_owned();
            state.queues[task.lane() as usize].insert(&group, (at, subject.to_owned()));
            state.due.insert(subject.to_owned(), (at, task, group));
            self.queued[task.lane() as usize].notify_one();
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
            .wait_timeout_while(self.lock(), limit, |it| it.revision < seen);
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
        read(&mut self.lock().clusters.values().map(|it| &**it))
    }

    /// The clusters that meet a condition, which must not call the view.
    pub(crate) fn clusters_where(&self, is_wanted: impl Fn(&Cluster) -> bool) -> Vec<Arc<Cluster>> {
        let state = self.lock();
        state
            .clusters
            .values()
            .filter(|it| is_wanted(it))
            .cloned()
            .collect()
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        let state = self.lock();
        let is_claimed = |key: &String| {
            state.claims.contains_key(key)
                || state
                    .claims
                    .contains_key(&format!("{}{key}", keys::BACKUPS))
        };
        let cluster = |(key, it): (&String, &Arc<Cluster>)| (Arc::clone(it), is_claimed(key));
        Snapshot {
            revision: state.revision,
            clusters: state.clusters.iter().map(cluster).collect(),
        }
    }

    pub(crate) fn rollout(&self, subject: Subject) -> Option<Rollout> {
        self.lock().rollouts[subject as usize].clone()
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

fn record_of(subject: &str) -> &str {
    subject.strip_prefix(keys::BACKUPS).unwrap_or(subject)
}

impl State {
    fn is_leader(&self, config: &BrokerConfig) -> bool {
        config.replication.is_none() || self.lease.is_some() && self.lease == self.leader_lease
    }

    /// A claim on this broker's own lease, without a job, is left from a commit whose response was lost.
    fn is_taken(&self, subject: &str) -> bool {
        self.jobs.contains_key(subject)
            || self.claims.get(subject).is_some_and(|it| *it != self.lease)
    }

    fn put(&mut self, entry: &KeyValue) -> Result<(), DatabaseError> {
        let key = entry.key.clone();
        if let Some(record) = key.strip_prefix(keys::CLAIMS) {
            self.claims.insert(record.to_owned(), entry.lease);
        } else if key.starts_with(keys::CLUSTERS) {
            self.clusters.insert(key, Arc::new(decode(entry)?));
        } else if key.starts_with(keys::BINDINGS) {
            let binding = Binding {
                encrypted: None,
                ..decode(entry)?
            };
            self.bindings.insert(key, binding);
        } else if key == keys::CONTROLS {
            self.controls = decode(entry)?;
        } else if key == keys::OFFSITE_BACKUP {
            self.infrastructure.offsite_backup = Some(decode(entry)?);
        } else if let Some(rollout) = self.rollout_mut(&key) {
            *rollout = Some(decode(entry)?);
        }
        Ok(())
    }

    fn delete(&mut self, key: &str) {
        if let Some(record) = key.strip_prefix(keys::CLAIMS) {
            self.claims.remove(record);
        } else if let Some(rollout) = self.rollout_mut(key) {
            *rollout = None;
        }
        self.clusters.remove(key);
        self.bindings.remove(key);
    }

    fn rollout_mut(&mut self, key: &str) -> Option<&mut Option<Rollout>> {
        let subject = Subject::ALL
            .into_iter()
            .find(|it| keys::rollout(*it) == key)?;
        Some(&mut self.rollouts[subject as usize])
    }

    /// The lane's earliest task that may start. A cluster runs one binding at a time, so that one which hangs leaves its tenant's share
    /// to the other clusters.
    fn first(&self, lane: Lane, config: &BrokerConfig) -> Option<(Millis, Job)> {
        let may_work = self.is_following && self.is_leader(config);
        let (config, now) = (&config.operations, Instant::now());
        let running = || self.jobs.values().filter(|it| it.task.lane() == lane);
        let load = LaneLoad::new(
            lane,
            config,
            running().map(|job| (&*job.tenant, now - job.started)),
        );
        let lease = self.lease.filter(|_| may_work && !load.is_closed())?;
        let may_start = |subject: &str| {
            let key = record_of(subject);
            let is_cluster_busy = keys::cluster_of_binding(key).is_some_and(|cluster| {
                running().any(|job| keys::cluster_of_binding(&job.key) == Some(cluster))
            });
            let queued = self.owner(key).zip(self.due.get(subject));
            !is_cluster_busy
                && queued.is_some_and(|((tenant, _), (_, task, _))| load.may_start(tenant, *task))
        };
        let (at, subject) = self.queues[lane as usize].first(may_start)?;
        let key = record_of(subject);
        let (tenant, operation) = self.owner(key)?;
        let contacted = self.clusters.get(key).filter(|_| lane == Lane::Backups);
        let job = Job {
            key: key.to_owned(),
            task: self.due.get(subject)?.1,
            lease,
            cancelled: Arc::default(),
            started: now,
            deadline: now + lane.timeout(config),
            tenant: tenant.to_owned(),
            operation: operation.id.clone(),
            nodes: contacted
                .iter()
                .flat_map(|it| it.working_nodes())
                .map(|it| it.name.clone())
                .collect(),
        };
        Some((*at, job))
    }

    /// A record's tenant and operation.
    fn owner(&self, key: &str) -> Option<(&str, &Operation)> {
        match self.clusters.get(key) {
            Some(cluster) => Some((&cluster.tenant, &cluster.operation)),
            None => self
                .bindings
                .get(key)
                .map(|it| (&*it.tenant, &it.operation)),
        }
    }
}
