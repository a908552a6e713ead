//! The reports' types. They are the JSON of `provisioner fleet`, so fields may be added but not renamed.

use std::collections::BTreeMap;
use std::net::IpAddr;

use config::broker::Window;
use config::cluster::Version;
use config::roles::Role;
use serde::{Deserialize, Serialize};

use crate::model::infrastructure::Infrastructure;
use crate::model::obstacle::Obstacle;
use crate::model::record::{
    Chore, Component, OperationKind, OperationState, Phase, SlotState, Subject, System,
};

/// Seconds since 1970.
pub type Seconds = u64;

/// All clusters.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fleet {
    /// The broker's clock.
    pub now: Seconds,
    /// If not, the report may be out of date.
    pub store_connected: bool,
    /// The last release in the plans file.
    pub latest_release: Version,
    /// Whether automatic changes are paused for all clusters.
    pub paused: bool,
    /// Whether the circuit breaker holds back a replacement.
    pub outage: bool,
    /// For a day after the clock has jumped or no broker has run: the times before and after.
    pub clock_gap: Option<[Seconds; 2]>,
    /// What needs attention, and belongs to no single cluster.
    pub problems: Vec<Problem>,
    /// Sums over the clusters.
    pub totals: Totals,
    /// The latest fleet upgrade.
    pub upgrade: Option<FleetUpgrade>,
    /// The latest rollout of settings.
    pub reconfiguration: Option<FleetUpgrade>,
    /// The latest maintenance of hosts.
    pub maintenance: Option<FleetUpgrade>,
    /// What the clusters depend on.
    pub infrastructure: Infrastructure,
    /// In the order of their names.
    pub clusters: Vec<Summary>,
}

/// Sums over all clusters.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Totals {
    /// Clusters that are not deleted.
    pub clusters: usize,
    /// Their tenants.
    pub tenants: usize,
    /// Hosts that are acquired.
    pub hosts: usize,
    /// Clusters by [`Summary::state`].
    pub states: BTreeMap<String, usize>,
    /// Clusters with an activity.
    pub busy: usize,
    /// Clusters with a problem.
    pub need_attention: usize,
    /// Running clusters that lack the latest release.
    pub outdated: usize,
    /// Hosts on which an update waits for a reboot.
    pub need_reboot: usize,
    /// The component versions that should be replaced.
    pub advisories: Vec<Advisory>,
}

/// A component version that is out of support or has a known fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advisory {
    /// The component's name.
    pub component: String,
    /// Its version.
    pub version: String,
    /// What is wrong, and what to use.
    pub message: String,
    /// The running clusters that have it.
    pub clusters: usize,
}

/// One cluster in brief.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// Its name.
    pub name: String,
    /// The account that ordered it.
    pub account: String,
    /// The platform's ID for it.
    pub instance_id: String,
    /// Its tenant.
    pub tenant: String,
    /// The plan's name; its ID if it is no longer offered.
    pub plan: String,
    /// The version of its release.
    pub release: Version,
    /// The version of Kubernetes.
    pub kubernetes: Version,
    /// Where it is in its life.
    pub phase: Phase,
    /// `None` unless it is running.
    pub health: Option<Condition>,
    /// Hosts that are acquired.
    pub hosts: usize,
    /// The progress of its operation or chore.
    pub activity: Option<String>,
    /// What needs the operator's attention.
    pub problems: Vec<Problem>,
    /// What the tenant must know or fix.
    pub notices: Vec<String>,
    /// Whether its automatic changes, or the fleet's, are paused.
    pub paused: bool,
    /// When volumes were last deleted with a host.
    pub last_loss: Option<Seconds>,
    /// Earliest first.
    pub due: Vec<Due>,
    /// The time up to which it and each of its volumes are backed up.
    pub last_backup: Option<Seconds>,
    /// The same for its volumes alone.
    pub last_volume_backup: Option<Seconds>,
    /// The size of its backups, with the data of their volumes.
    pub backup_bytes: u64,
    /// What counts against its tenant's quota: that size, and what failed backups have left.
    pub charged_backup_bytes: u64,
    /// Days until its first certificate expires.
    pub certificate_days: Option<i64>,
    /// The operating system of each node, as of the last check.
    pub systems: BTreeMap<String, System>,
    /// The components of a running cluster, as of the last check.
    pub components: BTreeMap<String, Component>,
}

/// The result of a running cluster's last health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Condition {
    /// No problem.
    Healthy,
    /// At least one.
    Unhealthy,
    /// There has been no check, or the last one is too old.
    Unchecked,
}

/// Something that needs the operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// `health`, or the operation or chore that failed.
    pub source: String,
    /// The code of a problem that a health check found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// Failed attempts in a row; zero for `health`.
    pub failures: u32,
    /// It may contain text from the tenant or its hosts.
    pub message: String,
}

/// A chore that a cluster needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Due {
    /// The chore.
    pub task: Chore,
    /// Its earliest start; never in the past.
    pub at: Seconds,
}

/// One cluster in full.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Details {
    /// What a list shows.
    #[serde(flatten)]
    pub summary: Summary,
    /// The broker's clock.
    pub now: Seconds,
    /// If not, the report may be out of date.
    pub store_connected: bool,
    /// When its health was last checked.
    pub checked: Option<Seconds>,
    /// `None`: any time.
    pub maintenance_window: Option<Window>,
    /// The window of its scheduled security updates, unless those are declined.
    #[serde(default)]
    pub patch_window: Option<Window>,
    /// Oldest first.
    pub nodes: Vec<Node>,
    /// Newest first.
    pub operations: Vec<OperationReport>,
    /// Newest first.
    pub backups: Vec<BackupFile>,
    /// The name of the backup that is being restored.
    pub restoring: Option<String>,
}

/// A node and its host.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Node {
    /// The node's name.
    pub name: String,
    /// What it runs.
    pub role: Role,
    /// Whether it stays.
    pub state: SlotState,
    /// The provider's name for the host; `None` until it is acquired.
    pub id: Option<String>,
    /// The host's address.
    pub address: Option<IpAddr>,
    /// Since when checks have found it down.
    pub down_since: Option<Seconds>,
    /// The bound claims whose volumes it holds; the first 20.
    pub claims: Vec<String>,
    /// Whether the operator or the tenant has asked for its replacement.
    pub replace_requested: bool,
    /// Whether it has left, and is kept for the newer data of its claims.
    #[serde(default, rename = "kept")]
    pub is_kept: bool,
    /// If so: when it is released, unless no time releases it.
    pub kept_until: Option<Seconds>,
}

/// A create, update or delete.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OperationReport {
    /// What was requested.
    pub kind: OperationKind,
    /// How far it is.
    pub state: OperationState,
    /// When it was accepted.
    pub started: Seconds,
    /// The attempts that have failed.
    pub failures: u32,
    /// Why the last one failed, with the details that the tenant does not get.
    pub error: Option<String>,
    /// The earliest start of a retry.
    pub next_attempt: Option<Seconds>,
}

/// A verified backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupFile {
    /// When it was taken.
    pub taken: Seconds,
    /// The cluster's version at that time.
    pub kubernetes: Version,
    /// The file.
    pub path: String,
}

/// The progress of a fleet upgrade, or of a rollout of settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FleetUpgrade {
    /// Tells it from earlier ones.
    pub id: String,
    /// What it changes.
    pub subject: Subject,
    /// The version of the target release.
    pub release: Version,
    /// How many clusters are upgraded at a time, after the first.
    pub parallel: usize,
    /// When it was requested.
    pub started: Seconds,
    /// How far it is.
    pub state: FleetUpgradeState,
    /// What stopped it.
    pub failure: Option<UpgradeFailure>,
    /// How many clusters it has upgraded.
    pub upgraded: usize,
    /// The clusters that are being upgraded.
    pub upgrading: Vec<String>,
    /// The clusters that are left.
    pub waiting: Vec<Waiting>,
    /// The clusters that need the release, but are left out.
    pub skipped: Vec<String>,
    /// The clusters whose own state is in the way.
    pub blocked: Vec<UpgradeFailure>,
    /// The changes of settings, each with the number of clusters that still lack it.
    pub changes: BTreeMap<String, usize>,
}

/// The states of a [`FleetUpgrade`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FleetUpgradeState {
    /// Clusters are being upgraded, or are waiting.
    Running,
    /// A cluster's upgrade failed.
    Stopped,
    /// The operator cancelled it.
    Cancelled,
    /// Every cluster that is not skipped has the release.
    Done,
}

/// Why a rollout did not change a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UpgradeFailure {
    /// The cluster's name.
    pub cluster: String,
    /// The cause.
    pub error: String,
}

/// A cluster that a fleet upgrade has yet to upgrade.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Waiting {
    /// Its name.
    pub cluster: String,
    /// Why it waits.
    pub reason: Obstacle,
    /// When its maintenance window opens, if it is closed.
    pub until: Option<Seconds>,
}

impl Fleet {
    /// The latest rollout of each subject.
    pub fn into_rollouts(self) -> impl Iterator<Item = FleetUpgrade> {
        [self.upgrade, self.reconfiguration, self.maintenance]
            .into_iter()
            .flatten()
    }
}

impl Summary {
    /// Every value of [`Summary::state`].
    pub const STATES: [&str; 7] = [
        "healthy",
        "unhealthy",
        "unchecked",
        "creating",
        "failed",
        "deleting",
        "deleted",
    ];

    /// Its health if it is running, or else its phase.
    #[must_use]
    pub fn state(&self) -> &'static str {
        match (self.phase, self.health) {
            (Phase::Running, Some(Condition::Healthy)) => "healthy",
            (Phase::Running, Some(Condition::Unhealthy)) => "unhealthy",
            (Phase::Running, _) => "unchecked",
            (Phase::Creating, _) => "creating",
            (Phase::Failed, _) => "failed",
            (Phase::Deleting, _) => "deleting",
            (Phase::Deleted, _) => "deleted",
        }
    }
}
