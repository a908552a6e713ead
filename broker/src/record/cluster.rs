//! A service instance and its cluster.

use std::collections::BTreeMap;

use config::broker::{Maintenance, Release, Template};
use config::plans::{Plan, Size};
use config::roles::Role;
use serde::{Deserialize, Serialize};

use super::{Operation, OperationKind, OperationState, Upgrade};
use crate::clock::Millis;
use crate::failure::Failure;
use crate::parameters::Parameters;
use crate::provider::Host;

/// Earlier operations that a record keeps.
const HISTORY: usize = 5;

/// A cluster, from its order until its backups are purged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// `name` in its `cluster.yaml`. Generated, so that no tenant can claim another's host names.
    pub name: String,
    /// The account that ordered it.
    pub account: String,
    /// The platform's ID for it.
    pub instance_id: String,
    /// Whose quota it counts against.
    pub tenant: String,
    /// The plan's ID and the parameters of the order, to recognise a repeat.
    pub order: (String, Parameters),
    /// Where it is in its life.
    pub phase: Phase,
    /// What it should be.
    pub shape: Shape,
    /// During an update: the shape to return to if it fails.
    pub previous_shape: Option<Shape>,
    /// The shared `cluster` settings at its creation. Those that cannot change are read from here.
    pub initial_settings: Template,
    /// The newest release that any of its hosts may have.
    pub release: Release,
    /// During an update: the release that the tenant asked for.
    pub target_release: Option<Release>,
    /// Whether its hosts or the route registry may hold anything of it.
    pub is_installed: bool,
    /// Whether the last change of its hosts was completed.
    pub is_settled: bool,
    /// Its hosts, oldest first.
    pub slots: Vec<Slot>,
    /// How many slots it has ever had. Node names are not reused.
    pub slots_created: u32,
    /// The platform's latest request.
    pub operation: Operation,
    /// Those before it, newest first.
    pub history: Vec<Operation>,
    /// What the running task is doing.
    pub progress: Option<String>,
    /// The result of the last health check.
    pub health: Option<Health>,
    /// When the next one is due.
    pub check_at: Millis,
    /// What an `apply` would do.
    pub drift: Drift,
    /// Its verified backups, newest first.
    pub backups: Vec<Backup>,
    /// The last attempt at each chore.
    pub attempts: BTreeMap<Chore, Attempt>,
    /// Its part in the latest fleet upgrade that reached it.
    pub upgrade: Option<Upgrade>,
    /// When to ask the provider once more for hosts that an interrupted `acquire` created.
    pub sweep_at: Option<Millis>,
    /// When the record and the backups of a deleted cluster are removed.
    pub purge_at: Option<Millis>,
}

/// Where a cluster is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// It is being created or restored.
    Creating,
    /// It has been handed to the tenant.
    Running,
    /// Its creation failed. Its hosts are released.
    Failed,
    /// It is being destroyed; the final backup, if any, is done.
    Deleting,
    /// Only its backups are left.
    Deleted,
}

/// A plan with the tenant's choices applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape {
    /// The plan's ID.
    pub plan_id: String,
    /// The tenant's choices.
    pub parameters: Parameters,
    /// Single or clustered.
    pub topology: Plan,
    /// The number of masters.
    pub masters: usize,
    /// The number of workers.
    pub workers: usize,
    /// The size of dedicated masters.
    pub master_size: Size,
    /// The size of the hosts that run pods.
    pub size: Size,
    /// The plan's own fields of `cluster.yaml`.
    pub settings: Template,
}

/// A place for one host. It is recorded before the host is acquired, and removed after it is released.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    /// The node's name.
    pub name: String,
    /// What it runs.
    pub role: Role,
    /// The size that it is acquired with.
    pub initial_size: Size,
    /// Whether it stays.
    pub state: SlotState,
    /// The provider's response.
    pub host: Option<Host>,
}

/// The states of a [`Slot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SlotState {
    /// Part of the cluster.
    Active,
    /// To be drained and reset.
    Leaving,
    /// To be removed without being contacted.
    Dead,
    /// Never contacted again: the host may already be another tenant's.
    Releasing,
}

/// The result of a health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// When it was made.
    pub checked: Millis,
    /// Empty if the cluster is healthy.
    pub problems: Vec<String>,
    /// Days until the first certificate expires.
    pub certificate_days: Option<i64>,
    /// The workers that are down, and since when.
    pub down: BTreeMap<String, Millis>,
}

/// What an `apply` would do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Drift {
    /// Nothing.
    #[default]
    None,
    /// Only steps that may run at any time, such as renewing certificates.
    Harmless,
    /// Steps that evict pods or remove something.
    Destructive,
}

/// A verified backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// Its name in the cluster's backup directory.
    pub file: String,
    /// When it was taken.
    pub taken: Millis,
    /// The release that can restore it.
    pub release: Release,
}

/// Work that the broker starts by itself, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Chore {
    /// Release hosts that the cluster no longer needs.
    Release,
    /// Replace a dead worker.
    Replace,
    /// Take part in a fleet upgrade.
    Upgrade,
    /// Repair drift and renew certificates.
    Repair,
    /// Check its health.
    Check,
    /// Take and verify a backup.
    Backup,
    /// Remove a deleted cluster's record and backups.
    Purge,
}

/// The last attempt at a [`Chore`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// When it finished.
    pub finished: Millis,
    /// How many attempts in a row have failed.
    pub failures: u32,
    /// Why it failed.
    pub failure: Option<Failure>,
}

impl Cluster {
    /// Whether the last check found no problem.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.health
            .as_ref()
            .is_some_and(|it| it.problems.is_empty())
    }

    /// The first moment from `now` on at which its maintenance window is open.
    #[must_use]
    pub fn window_opens(&self, config: &Maintenance, now: Millis) -> Millis {
        let window = self.shape.parameters.maintenance_window.or(config.window);
        window.map_or(now, |it| it.next_open(now))
    }

    /// The hosts that count against its tenant's quota. A deleted cluster counts with none for as long as it has backups.
    #[must_use]
    pub fn usage(&self) -> Option<usize> {
        let shapes = self.previous_shape.iter().chain([&self.shape]);
        let hosts = shapes.map(|it| it.masters + it.workers).max();
        match self.phase {
            Phase::Deleted => (!self.backups.is_empty()).then_some(0),
            _ => hosts,
        }
    }

    /// The provider's key for one of its nodes.
    #[must_use]
    pub fn key_of(&self, node: &str) -> String {
        format!("{}-{node}", self.name)
    }

    /// Starts an operation. One that is still in progress has thereby failed.
    pub(crate) fn begin(&mut self, kind: OperationKind, now: Millis) {
        let mut last = std::mem::replace(&mut self.operation, Operation::new(kind, now));
        if last.is_in_progress() {
            last.state = OperationState::Failed;
            last.failure = None;
        }
        self.history.insert(0, last);
        self.history.truncate(HISTORY);
        self.progress = None;
    }

    /// Gives up an unfinished update. A repair then returns the hosts to the previous shape.
    pub(crate) fn roll_back(&mut self) {
        self.target_release = None;
        if let Some(shape) = self.previous_shape.take() {
            self.is_settled &= shape.has_same_hosts(&self.shape);
            self.shape = shape;
        }
    }
}

impl Shape {
    /// How many hosts have this role.
    #[must_use]
    pub fn count(&self, role: Role) -> usize {
        match (role, self.topology) {
            (Role::Single, Plan::Single) | (Role::Master, Plan::Clustered) => self.masters,
            (Role::Worker, _) => self.workers,
            _ => 0,
        }
    }

    /// The size of the hosts that have this role.
    #[must_use]
    pub fn size_of(&self, role: Role) -> Size {
        match role {
            Role::Master => self.master_size,
            Role::Worker | Role::Single => self.size,
        }
    }

    /// Whether both give the same `cluster.yaml`.
    #[must_use]
    pub fn has_same_hosts(&self, other: &Self) -> bool {
        let hosts = |it: &Self| Role::ALL.map(|role| (it.count(role), it.size_of(role)));
        hosts(self) == hosts(other) && self.settings == other.settings
    }
}
