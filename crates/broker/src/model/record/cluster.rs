//! A service instance and its cluster.

use std::collections::BTreeMap;

use config::broker::{Maintenance, Release, Template, Window};
use config::plans::{Plan, Size};
use config::roles::Role;
use serde::{Deserialize, Serialize};

use super::{
    Disk, Disks, KeptHost, Operation, OperationKind, OperationState, Settings, Slot, SlotState,
    Stage, Subject, System, Upgrade, UpgradeState, VolumeRequest, Volumes,
};
use crate::model::clock::Millis;
use crate::model::failure::Failure;
use crate::model::parameters::Parameters;

/// Earlier operations that a record keeps.
const HISTORY: usize = 10;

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
    /// The space that ordered it. Records of format 1 have none.
    pub space: Option<String>,
    /// Until a restore has succeeded: the instance ID that it was deleted with.
    pub former_instance_id: Option<String>,
    /// The backup to restore. `None`: the newest. A running cluster has one while its control plane is being restored.
    pub restore_from: Option<String>,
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
    /// The shared settings that it was created with, or that a rollout has verified on it. Records of format 1 have none.
    pub settings: Option<Settings>,
    /// The newest release that any of its hosts may have.
    pub release: Release,
    /// During an update: the release that the tenant asked for.
    pub target_release: Option<Release>,
    /// Whether its hosts or the route registry may hold anything of it.
    pub is_installed: bool,
    /// Whether the last change of its hosts was completed.
    pub is_settled: bool,
    /// Whether that change skipped a worker that was down, which may therefore have an older release.
    #[serde(default)]
    pub has_skipped: bool,
    /// Whether a disruptive change of settings has yet to be rolled back.
    #[serde(default)]
    pub is_rolling_back: bool,
    /// Whether the operator has paused its automatic changes.
    #[serde(default)]
    pub is_paused: bool,
    /// When it last took hosts in place of others.
    #[serde(default)]
    pub substitutions: Vec<Millis>,
    /// Whether it has discarded a host while it was at the limit of those.
    #[serde(default)]
    pub awaits_substitute: bool,
    /// The volumes that were given up, newest first.
    #[serde(default)]
    pub losses: Vec<Loss>,
    /// When its control plane was last restored on new masters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_restored: Option<Millis>,
    /// Its hosts, oldest first.
    pub slots: Vec<Slot>,
    /// Its former hosts that are kept for their data, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_hosts: Vec<KeptHost>,
    /// Its data disks that belong to no node.
    #[serde(default, skip_serializing_if = "Disks::is_empty")]
    pub disks: Disks,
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
    /// The backups of its volumes.
    #[serde(default)]
    pub volumes: Volumes,
    /// The last attempt at each chore.
    pub attempts: BTreeMap<Chore, Attempt>,
    /// Its part in the latest fleet upgrade that reached it.
    pub upgrade: Option<Upgrade>,
    /// Its part in the latest rollout of settings that reached it.
    pub reconfiguration: Option<Upgrade>,
    /// Its part in the latest maintenance of hosts that reached it.
    pub maintenance: Option<Upgrade>,
    /// Its scheduled security updates. The record of an earlier release gets them with its next health check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub patches: Option<super::Patches>,
    /// When to ask the provider once more for hosts that an interrupted `acquire` created.
    pub sweep_at: Option<Millis>,
    /// When the record and the backups of a deleted cluster are removed.
    pub purge_at: Option<Millis>,
    /// Whether its API servers get the broker's keys, if its release supports that; see [`Self::wants_broker_login`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_broker_login: bool,
    /// The keys that its API servers trust. Without them, users' tokens are bindings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_keys: Option<super::TokenKeys>,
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

/// The result of a health check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// When it was made.
    pub checked: Millis,
    /// Empty if the cluster is healthy.
    pub problems: Vec<String>,
    /// Days until the first certificate expires.
    pub certificate_days: Option<i64>,
    /// The dedicated masters and workers that are down, and since when.
    pub down: BTreeMap<String, Millis>,
    /// When the nodes failed that no check has found up since. Unlike `down`, it outlasts an API that does not respond.
    pub failed: BTreeMap<String, Millis>,
    /// Since when no API server has responded.
    pub unknown_since: Option<Millis>,
    /// The hosts that SSH could not reach.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
    /// The tenant's own mistakes.
    pub tenant_problems: Vec<String>,
    /// The codes of `problems`, in their order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub codes: Vec<String>,
    /// Those of `tenant_problems` that concern custom domains.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub domain_problems: Vec<String>,
    /// Those domains, and the ones that are served.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<super::Domain>,
    /// Some of each node's bound claims, as of the last check that could list them. The gate needs fresh facts instead.
    pub claims: BTreeMap<String, Vec<String>>,
    /// Those that would be lost with a node, for the nodes where that is not all of them.
    pub at_risk: BTreeMap<String, Vec<String>>,
    /// By node with a data disk: its claims whose volumes are not on that disk.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub off_disk: BTreeMap<String, Vec<String>>,
    /// A node whose data disk could not be enlarged for a claim, and the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_failure: Option<(String, Failure)>,
    /// By worker that is down and has claims.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub waiting: BTreeMap<String, super::WaitingVolumes>,
    /// What the tenant must know about its volumes.
    pub volume_notices: Vec<String>,
    /// Whether a replacement or a rollback can take its next step.
    pub needs_replacement: bool,
    /// The operating system of each node that responded.
    pub systems: BTreeMap<String, System>,
    /// The components that it uses, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub components: BTreeMap<String, super::Component>,
    /// What the tenant runs in it, unless that could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applications: Option<super::Applications>,
    /// The load of each node that responded.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub usage: BTreeMap<String, super::NodeUsage>,
    /// The cluster's own CA in PEM, if the routers pass TLS through to its API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_ca: Option<String>,
}

/// Volumes that were given up with their host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// When.
    pub at: Millis,
    /// The node's name.
    pub node: String,
    /// Their claims.
    pub claims: Vec<String>,
    /// Whether the operator accepted it, or else the tenant.
    pub by_operator: bool,
    /// Whether nobody had to accept it, because the host's disk was gone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_disk_lost: bool,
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
    /// Both, and some harmless steps can run while the others wait.
    Mixed,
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
    /// Its size; zero if unknown.
    #[serde(default)]
    pub bytes: u64,
    /// The fingerprints of the keys that decrypt it; empty if unknown.
    #[serde(default)]
    pub keys: Vec<String>,
    /// Whether it is known to hold the password of the volumes' backups.
    #[serde(default)]
    pub has_volumes: bool,
    /// Whether its volumes were deleted to make room for newer ones.
    #[serde(default)]
    pub is_expired: bool,
}

/// Work that the broker starts by itself, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Chore {
    /// Release hosts that the cluster no longer needs.
    Release,
    /// Replace a dead host, or remove a spare.
    Replace,
    /// Take part in a fleet upgrade.
    Upgrade,
    /// Take part in a rollout of settings.
    Reconfigure,
    /// Patch and reboot its hosts.
    Maintain,
    /// Repair drift and renew certificates.
    Repair,
    /// Check its health.
    Check,
    /// Take and verify a backup.
    Backup,
    /// Add a restore point of its volumes.
    #[serde(rename = "volume-backup")]
    VolumeBackup,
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

impl Chore {
    /// Whether a pause stops it.
    pub(crate) fn is_change(self) -> bool {
        self != Self::Check && !self.is_backup()
    }

    pub(crate) fn is_backup(self) -> bool {
        matches!(self, Self::Backup | Self::VolumeBackup)
    }
}

impl Cluster {
    /// Whether a certificate expires so soon that its renewal waits for no rollout and no pause.
    pub(crate) fn has_expiring_certificate(&self) -> bool {
        const URGENT_DAYS: i64 = 21;
        let days = self.health.as_ref().and_then(|it| it.certificate_days);
        days.is_some_and(|it| it <= URGENT_DAYS)
    }

    /// The Pod Security level that the tenant, the plan or the shared settings choose, or else the default.
    pub(crate) fn pod_security(&self) -> &str {
        let level = self.setting("pod_security").and_then(|it| it.as_str());
        config::cluster::pod_security::level(level, self.release.kubernetes)
    }

    /// Whether its API servers should verify the broker's tokens at this release. Switching that on restarts them, which ends
    /// every watch and `kubectl exec`. So a running cluster gets it only with a new Kubernetes, which restarts them anyway.
    pub(crate) fn wants_broker_login(&self, release: &Release) -> bool {
        self.has_broker_login || release.kubernetes != self.release.kubernetes
    }

    /// Whether clients of its API get its own certificate, and not the routers'.
    pub(crate) fn has_api_passthrough(&self) -> bool {
        self.setting("edge")
            .is_some_and(|it| it["api"]["passthrough"] == true)
    }

    /// A field of its cluster file, as the tenant, the plan or the shared settings have it.
    fn setting(&self, field: &str) -> Option<&serde_json::Value> {
        let shared = self
            .settings
            .as_ref()
            .map_or(&self.initial_settings, |it| &it.shared);
        let sources = [
            &self.shape.parameters.settings.0,
            &self.shape.settings,
            shared,
        ];
        sources.into_iter().find_map(|it| it.get(field))
    }

    /// The hosts of a role that stay, oldest first. Those beyond the shape's count are extras.
    pub(crate) fn members(&self, role: Role) -> impl Iterator<Item = &Slot> {
        self.slots
            .iter()
            .filter(move |it| it.role == role && it.is_member())
    }

    /// How many hosts of this role its cluster file may have on the way to `shape`.
    ///
    /// A cluster of three masters never gets a fourth: that would raise etcd's quorum while one member is down.
    pub(crate) fn host_limit(&self, shape: &Shape, role: Role) -> usize {
        if role == Role::Worker {
            return *shape.topology.workers().end();
        }
        let is_installed = |slot: &&Slot| {
            slot.role == role && slot.stage != Stage::Unused && slot.state != SlotState::Releasing
        };
        let masters = self.slots.iter().filter(is_installed).count();
        let most = *shape.topology.masters().end();
        if masters.max(shape.masters) > 3 {
            most
        } else {
            most.min(3)
        }
    }

    pub(crate) fn slot(&self, node: &str) -> Option<&Slot> {
        self.slots.iter().find(|it| it.name == node)
    }

    pub(crate) fn slot_mut(&mut self, node: &str) -> Option<&mut Slot> {
        self.slots.iter_mut().find(|it| it.name == node)
    }

    /// The update in progress, if it concerns only volumes.
    pub(crate) fn volume_request(&self) -> Option<&VolumeRequest> {
        self.volumes
            .request
            .as_ref()
            .filter(|_| self.operation.is_doing(OperationKind::Update))
    }

    /// The nodes that a backup may contact.
    pub(crate) fn working_nodes(&self) -> impl Iterator<Item = &Slot> {
        let is_contacted = |it: &Slot| it.is_member() || it.state == SlotState::Leaving;
        self.slots
            .iter()
            .filter(move |it| it.stage != Stage::Unused && is_contacted(it))
    }

    /// The size of its backups, with the data of their volumes.
    pub(crate) fn backup_bytes(&self) -> u64 {
        self.backup_file_bytes() + self.volumes.stored_bytes.max(self.volumes.measured_bytes)
    }

    /// The same without the data of volumes.
    pub(crate) fn backup_file_bytes(&self) -> u64 {
        self.backups.iter().map(|it| it.bytes).sum()
    }

    /// Since when checks have found a node down.
    pub(crate) fn down_since(&self, node: &str) -> Option<Millis> {
        self.health.as_ref()?.down.get(node).copied()
    }

    /// Whether the last check could not reach a node's host over SSH.
    pub(crate) fn is_unreachable(&self, node: &str) -> bool {
        let mut unreachable = self.health.iter().flat_map(|it| &it.unreachable);
        unreachable.any(|it| it == node)
    }

    /// Since when no API server has responded to the checks.
    pub(crate) fn without_api_since(&self) -> Option<Millis> {
        self.health.as_ref()?.unknown_since
    }

    /// Whether its lost masters have left, and their substitutes may not have its data yet.
    pub(crate) fn is_restoring_control_plane(&self) -> bool {
        self.phase == Phase::Running && self.restore_from.is_some()
    }

    /// The claims on a node whose volumes, at the last check, could be neither moved nor restored.
    pub(crate) fn claims_at_risk(&self, node: &str) -> &[String] {
        let claims = self.health.as_ref().and_then(|it| it.at_risk.get(node));
        claims.map_or(self.claims_on(node), Vec::as_slice)
    }

    /// The claims that the last check found on a node.
    pub(crate) fn claims_on(&self, node: &str) -> &[String] {
        let claims = self.health.as_ref().and_then(|it| it.claims.get(node));
        claims.map_or(&[], Vec::as_slice)
    }

    /// Its part in the latest rollout of that subject.
    pub(crate) fn part(&self, subject: Subject) -> Option<&Upgrade> {
        match subject {
            Subject::Release => self.upgrade.as_ref(),
            Subject::Settings => self.reconfiguration.as_ref(),
            Subject::Hosts => self.maintenance.as_ref(),
        }
    }

    pub(crate) fn part_mut(&mut self, subject: Subject) -> &mut Option<Upgrade> {
        match subject {
            Subject::Release => &mut self.upgrade,
            Subject::Settings => &mut self.reconfiguration,
            Subject::Hosts => &mut self.maintenance,
        }
    }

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
        self.window(config).map_or(now, |it| it.next_open(now))
    }

    /// The window for upgrades and disruptive repairs. `None` is any time.
    pub(crate) fn window(&self, config: &Maintenance) -> Option<Window> {
        let choices = [self.shape.parameters.maintenance_window, config.window];
        choices.into_iter().find_map(|it| it?.window())
    }

    /// The hosts that count against its tenant's quota. A deleted cluster counts with none for as long as it has backups.
    #[must_use]
    pub fn usage(&self) -> Option<usize> {
        let shapes = self.previous_shape.iter().chain([&self.shape]);
        // One spare of each role is free. More remain only if a failed update's workers hold volumes.
        let held = |role| {
            let slots = self.slots.iter();
            let held = slots.filter(|it| it.role == role && it.state != SlotState::Releasing);
            self.shape.count(role).max(held.count().saturating_sub(1))
        };
        let held = self
            .previous_shape
            .is_none()
            .then(|| Role::ALL.map(held).iter().sum());
        let hosts = shapes.map(|it| it.masters + it.workers).chain(held).max();
        match self.phase {
            Phase::Deleted => (!self.backups.is_empty()).then_some(0),
            _ => hosts,
        }
    }

    /// The provider's key for the host of one of its nodes.
    #[must_use]
    pub fn key_of(&self, node: &str) -> String {
        let slots = self.slots.iter().map(|it| (&it.name, &it.machine));
        let kept = self.kept_hosts.iter().map(|it| (&it.node, &it.machine));
        let found = slots.chain(kept).find(|(name, _)| *name == node);
        self.key_named(found.and_then(|it| it.1.as_deref()).unwrap_or(node))
    }

    /// The provider's key for a machine of this name, or for the data disk of a node of this name.
    pub(crate) fn key_named(&self, name: &str) -> String {
        format!("{}-{name}", self.name)
    }

    /// The data disks of its nodes and of its kept hosts, each with its node's name.
    pub(crate) fn data_disks(&self) -> impl Iterator<Item = (&str, &Disk)> {
        let slots = self.slots.iter().map(|it| (&it.name, &it.disk));
        let kept = self.kept_hosts.iter().map(|it| (&it.node, &it.disk));
        let all = slots.chain(kept);
        all.filter_map(|(node, disk)| Some((node.as_str(), disk.as_ref()?)))
    }

    pub(crate) fn disk_mut(&mut self, node: &str) -> Option<&mut Disk> {
        self.slot_mut(node)?.disk.as_mut()
    }

    /// What its data disks count against its tenant's quota.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.data_disks().map(|(_, it)| it.ordered_bytes).sum()
    }

    pub(crate) fn has_disks(&self) -> bool {
        self.data_disks().next().is_some() || !self.disks.spent.is_empty()
    }

    /// Starts an operation. One that is still in progress has thereby failed.
    pub(crate) fn begin(&mut self, kind: OperationKind, now: Millis) {
        self.replace_operation(Operation::new(kind, now));
        self.progress = None;
        self.leave_rollout_queues();
    }

    /// Records an update that is complete at once, because no host has to change.
    pub(crate) fn record_completed_update(&mut self, now: Millis) {
        self.replace_operation(Operation::new(OperationKind::Update, now));
        self.operation.succeed();
    }

    fn replace_operation(&mut self, operation: Operation) {
        let mut last = std::mem::replace(&mut self.operation, operation);
        if last.is_in_progress() {
            last.state = OperationState::Failed;
            last.failure = None;
        }
        self.history.insert(0, last);
        self.history.truncate(HISTORY);
        self.volumes.request = None;
    }

    /// Whether the operation in progress can be cancelled. A restore of volumes cannot, because it would be left half done.
    pub(crate) fn has_cancellable_update(&self) -> bool {
        self.operation.is_doing(OperationKind::Update) && self.volume_request().is_none()
    }

    /// Gives its turn to another cluster, so that no rollout waits for this one.
    pub(crate) fn leave_rollout_queues(&mut self) {
        for subject in Subject::ALL {
            if let Some(part) = self
                .part_mut(subject)
                .as_mut()
                .filter(|it| it.state == UpgradeState::Queued)
            {
                part.state = UpgradeState::Withdrawn;
            }
        }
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

    /// The role of the hosts that run the control plane.
    pub(crate) fn master_role(&self) -> Role {
        match self.topology {
            Plan::Single => Role::Single,
            Plan::Clustered => Role::Master,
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
        hosts(self) == hosts(other)
            && self.settings == other.settings
            && self.parameters.settings == other.parameters.settings
    }
}
