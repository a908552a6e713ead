//! What the broker needs from the provisioner. Every call blocks, and can be repeated after an interruption.

mod cluster_file;
mod data_disk;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use config::broker::{Release, Window};
use serde::{Deserialize, Serialize};

use crate::hosts::first_boot::FirstBoot;
use crate::model::access_log::{LogQuery, RouterLog};
use crate::model::clock::Millis;
use crate::model::failure::Failure;
use crate::model::infrastructure::{PoolState, RouterState};
use crate::model::parameters::Access;
use crate::model::record::Drift;
use crate::model::record::{Applications, Domain, Host, NodeUsage, System};
use crate::model::traffic::Reading;

pub use cluster_file::is_immutable;
pub(crate) use cluster_file::{in_file, target};
pub use data_disk::{DiskStep, DiskWork};
pub use volumes::{
    BackupReport, BackupRules, RestorePoint, SupersededBackup, VolumeChange, VolumeResult,
};

/// Works on the hosts of clusters.
pub trait Driver: Send + Sync {
    /// Checks, without contacting a host, that the cluster file and its bundle fit together.
    ///
    /// # Errors
    /// The reason why they do not.
    fn validate(&self, target: &Target) -> Result<(), Failure>;

    /// Identifies the code that renders the hosts' files. A new one may change every cluster, so it is rolled out.
    fn build(&self) -> String {
        String::new()
    }

    /// Reads what a release's bundle supports, without contacting a host.
    ///
    /// # Errors
    /// If the bundle cannot be opened.
    fn features(&self, _release: &Release) -> Result<ReleaseFeatures, Failure> {
        Ok(ReleaseFeatures::default())
    }

    /// The CAs of the routers' certificates in PEM, unless they are the system's.
    ///
    /// # Errors
    /// If `router_ca` cannot be read.
    fn router_ca(&self) -> Result<Option<String>, Failure> {
        Ok(None)
    }

    /// Asks each router for the recent requests to a cluster.
    fn access_log(&self, _query: &LogQuery) -> Vec<RouterLog> {
        Vec::new()
    }

    /// Asks each router whether it works.
    fn routers(&self) -> Vec<RouterState> {
        Vec::new()
    }

    /// Asks each router for its request counters.
    fn traffic(&self) -> Vec<Reading> {
        Vec::new()
    }

    /// The nodes that announce routes, each with its cluster's name first. `None` if no route registry responds.
    fn announcing_nodes(&self) -> Option<BTreeSet<(String, String)>> {
        None
    }

    /// Takes a step on a host for its data disk, and returns the bytes by which the disk is too small for that. It is called only
    /// for a release that [uses data disks](ReleaseFeatures::uses_data_disks).
    ///
    /// # Errors
    /// [`Unreachable`](crate::model::failure::FailureKind::Unreachable) if the host does not respond.
    fn data_disk(
        &self,
        _target: &Target,
        work: &DiskWork,
        _context: &dyn Context,
    ) -> Result<u64, Failure> {
        Err(without_disk(&work.node))
    }

    /// What prepares the provider's new machines. Without it, `acquire` carries no user data.
    fn first_boot(&self) -> Option<&dyn FirstBoot> {
        None
    }

    /// Counts the hosts of the built-in pool, if that is the provider and its leases can be read.
    fn pool(&self) -> Option<PoolState> {
        None
    }

    /// Counts the quarantined hosts of the built-in pool that a tenant has used, if that is the provider and its leases can be read.
    fn quarantined_hosts(&self, _tenant: &str) -> usize {
        0
    }

    /// Tells the routers whose share a cluster uses. The next health check repeats it, so a failure is only logged.
    fn set_owner(&self, _target: &Target, _tenant: &str) {}

    /// Makes the hosts match the cluster file, renews certificates that are due, and frees the space of a full etcd.
    ///
    /// If a destructive plan is not approved, it runs the harmless steps that can run alone, and fails with
    /// [`Declined`](crate::model::failure::FailureKind::Declined).
    ///
    /// # Errors
    /// Why they do not match.
    fn apply(&self, target: &Target, context: &dyn Context) -> Result<(), Failure>;

    /// Patches and reboots the hosts, one at a time.
    ///
    /// # Errors
    /// The first host's failure, or [`Cancelled`](crate::model::failure::FailureKind::Cancelled) if `window` closes before the last
    /// host starts.
    fn maintain(
        &self,
        target: &Target,
        window: Option<Window>,
        context: &dyn Context,
    ) -> Result<(), Failure>;

    /// Reports health and drift. Changes nothing.
    ///
    /// # Errors
    /// If the check could not be made.
    fn check(&self, target: &Target, context: &dyn Context) -> Result<Report, Failure>;

    /// Writes a backup to `file`, and verifies it. Without a file, it adds a restore point, which needs no master.
    ///
    /// The restore point of a cluster that [is being deleted](Target::is_being_deleted) is final. It stops each worker's pods, and
    /// reports a volume as saved only if it has its last write. A worker with a failed volume keeps or restarts its pods.
    ///
    /// # Errors
    /// If either fails. A single volume's failure is in the report, except in a final backup with a file. After an error, the pods run again.
    fn backup(
        &self,
        target: &Target,
        file: Option<&Path>,
        rules: &BackupRules,
        context: &dyn Context,
    ) -> Result<BackupReport, Failure>;

    /// Restores or converts volumes, names the restore point that was just added, or deletes a name.
    ///
    /// # Errors
    /// [`Rejected`](crate::model::failure::FailureKind::Rejected) if the request cannot be fulfilled. Returns a notice with the age of each restored claim's data.
    fn change_volumes(
        &self,
        target: &Target,
        change: &VolumeChange<'_>,
        context: &dyn Context,
    ) -> Result<Vec<String>, Failure>;

    /// Moves or restores the volumes of these claims from a worker that is down, which stays in the cluster. It calls
    /// [`Context::confirm_removal`] just before they leave.
    ///
    /// # Errors
    /// If any of them stays.
    fn rescue_volumes(
        &self,
        target: &Target,
        node: &str,
        claims: &[String],
        context: &dyn Context,
    ) -> Result<(), Failure>;

    /// Backs up the copies of volumes that restores have superseded on a worker, and frees their space. Returns their
    /// claims; none if it has no such copy.
    ///
    /// # Errors
    /// [`Unreachable`](crate::model::failure::FailureKind::Unreachable) if the worker or the API does not respond.
    fn back_up_superseded(
        &self,
        target: &Target,
        request: &SupersededBackup<'_>,
        context: &dyn Context,
    ) -> Result<Vec<String>, Failure>;

    /// Lists the restore points of a cluster's volumes, without contacting a host.
    ///
    /// # Errors
    /// If its backup directory cannot be read.
    fn restore_points(&self, cluster: &str) -> Result<Vec<RestorePoint>, Failure>;

    /// Whether a file is known to be the intact `config` of one of the cluster's repositories, because its keys authenticate it.
    fn is_repository_config(
        &self,
        _target: &Target,
        _release: &Release,
        _repository: &Path,
        _file: &Path,
    ) -> bool {
        false
    }

    /// Puts a backup on the masters, and starts the cluster. The backup's hosts that the cluster file lacks are gone, and
    /// workers keep the volumes that they have.
    ///
    /// # Errors
    /// Why the cluster is not running.
    fn restore(&self, target: &Target, file: &Path, context: &dyn Context) -> Result<(), Failure>;

    /// Deletes what a deleted cluster's backups keep outside its backup directory.
    ///
    /// # Errors
    /// If something may be left.
    fn purge(&self, _target: &Target) -> Result<(), Failure> {
        Ok(())
    }

    /// Resets the hosts that allow it, and removes the cluster from the route registry.
    ///
    /// # Errors
    /// If the route registry may still send traffic to the hosts.
    fn destroy(&self, target: &Target, context: &dyn Context) -> Result<(), Failure>;

    /// Issues credentials, and revokes earlier ones of that name.
    ///
    /// # Errors
    /// If the cluster's API fails.
    fn grant(
        &self,
        target: &Target,
        name: &str,
        access: &Access,
        context: &dyn Context,
    ) -> Result<Credentials, Failure>;

    /// Revokes credentials, if they exist.
    ///
    /// # Errors
    /// If the cluster's API fails.
    fn revoke(&self, target: &Target, name: &str, context: &dyn Context) -> Result<(), Failure>;
}

/// The task in which a [`Driver`] is called.
pub trait Context: Sync {
    /// Reports progress, in words for the tenant. Each new text is a write to the store.
    fn progress(&self, text: &str);

    /// Whether a plan may run. Must be called before any host is changed.
    fn approve(&self, is_destructive: bool) -> bool;

    /// Must be called immediately before a Node or an etcd member is deleted (after its drain), and before a removed host is
    /// reset, with facts that were read just then.
    ///
    /// # Errors
    /// The host must stay. The driver fails with this failure.
    fn confirm_removal(&self, node: &str, facts: &NodeFacts) -> Result<(), Failure>;

    /// Gives a node the size that the cluster file names.
    ///
    /// # Errors
    /// The provider's.
    fn resize(&self, node: &str) -> Result<(), Failure>;

    /// Gives a worker's data disk this much more room, for volumes that are about to be copied to it.
    ///
    /// # Errors
    /// The provider's, or that of a full quota.
    fn enlarge_disk(&self, node: &str, _bytes: u64) -> Result<(), Failure> {
        Err(without_disk(node))
    }

    /// What to call before the cluster's repository is declared damaged, if other brokers have copies of it.
    fn backup_repair(&self) -> Option<BackupRepair> {
        None
    }

    /// Set when the driver should stop as soon as that is safe.
    fn cancelled(&self) -> &Arc<AtomicBool>;
}

fn without_disk(node: &str) -> Failure {
    let message =
        format!("this task cannot change the data disk of {node}; this is a bug in Gatehouse");
    Failure::new(crate::model::failure::FailureKind::Step, message)
}

/// Replaces the damaged and missing files of a cluster's backup directory with intact copies.
pub type BackupRepair = Arc<dyn Fn() + Send + Sync>;

/// The optional parts of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReleaseFeatures {
    /// Whether this provisioner can install its Gatehouse binaries.
    pub is_installable: bool,
    /// Whether its API servers can verify the broker's tokens.
    pub verifies_tokens: bool,
    /// Whether it has the add-on for the Gateway API.
    pub has_gateway: bool,
    /// Whether its storage controller works with a data disk.
    pub uses_data_disks: bool,
}

impl Default for ReleaseFeatures {
    /// What is safe to assume about an unknown release: tokens are bindings, and no order is refused.
    fn default() -> Self {
        Self {
            is_installable: true,
            verifies_tokens: false,
            has_gateway: true,
            uses_data_disks: false,
        }
    }
}

/// A cluster, as the provisioner's commands would be given it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The cluster's name.
    pub name: String,
    /// The text of `cluster.yaml`, in JSON syntax.
    pub file: String,
    /// The file against whose directory its relative paths are resolved.
    pub base: PathBuf,
    /// A cluster file that has the hosts to drain and reset.
    pub previous: Option<String>,
    /// Nodes to remove without a drain or a reset.
    pub abandon: Vec<String>,
    /// The workers among them. One that still responds has its volumes moved.
    pub dead_workers: Vec<DeadWorker>,
    /// All hosts of both files, by node name.
    pub hosts: BTreeMap<String, Host>,
    /// The nodes and claims whose volumes may be deleted.
    pub accepted_losses: Vec<String>,
    /// The newest verified backup.
    pub backup: Option<PathBuf>,
    /// The hosts that [`Driver::destroy`] must leave as they are, for the data on their disks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spared: Vec<String>,
    /// Whether the next backup is the final one.
    pub is_being_deleted: bool,
    /// For [`Driver::restore`] of a running cluster's control plane: the names of the bindings' credentials that stay valid.
    /// `None` if all hosts are new, and every binding is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valid_bindings: Option<Vec<String>>,
    /// For [`Driver::apply`]: the sealed order that the masters must store once the cluster has these hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<String>,
}

/// How to reach a worker that is abandoned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadWorker {
    /// A cluster file that has it.
    pub file: String,
    /// Its host.
    pub host: Host,
}

/// What a cluster reports of one of its nodes. `None` is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// Whether a worker's Node exists and is Ready, or a master's etcd member exists and is healthy.
    pub is_up: Option<bool>,
    /// The bound claims whose volumes would be lost with it, as `NAMESPACE/NAME`.
    pub claims: Option<Vec<String>>,
    /// The claims whose data cannot be read, and would be restored from backups of these times.
    pub rollbacks: BTreeMap<String, Millis>,
}

/// The result of [`Driver::check`]. It covers the nodes of both files, and those in [`Target::abandon`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Empty if the cluster is healthy, and every router serves its API and its ingress.
    pub problems: Vec<String>,
    /// Mistakes in the tenant's own objects, such as a rejected Ingress.
    pub tenant_problems: Vec<String>,
    /// The codes of `problems`, in their order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub codes: Vec<String>,
    /// Those of `tenant_problems` that concern custom domains.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub domain_problems: Vec<String>,
    /// Those domains, and the ones that are served.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<Domain>,
    /// Days until the first certificate expires.
    pub certificate_days: Option<i64>,
    /// Dedicated workers whose Node is missing or not Ready. `None` if no API server responds.
    pub workers_down: Option<Vec<String>>,
    /// Dedicated masters whose etcd member is missing or unhealthy, as the other masters see it.
    pub masters_down: Vec<String>,
    /// Hosts of [`Target::file`] that SSH cannot reach.
    pub unreachable: Vec<String>,
    /// The bound claims of the nodes that have any. `None` if they cannot be listed.
    pub claims: Option<BTreeMap<String, Vec<String>>>,
    /// Those whose volumes are images. A node's data disk has all of these, and no others.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<String, Vec<String>>,
    /// By worker: the room that its data disk lacks for the first claim that waits, for the first two, and so on.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub disk_shortfalls: BTreeMap<String, Vec<u64>>,
    /// Those of `claims` whose volumes can be moved or, if their node is down and cannot be read, restored.
    pub portable: BTreeMap<String, Vec<String>>,
    /// Of those, the ones that would be restored, with the times of their backups.
    pub rollbacks: BTreeMap<String, BTreeMap<String, Millis>>,
    /// For each node that is down: the groups of portable claims that have room elsewhere, and whose pods need no other claim on it.
    pub separable: BTreeMap<String, Vec<Vec<String>>>,
    /// For each node that is down: the pods that use its claims.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub waiting_pods: BTreeMap<String, Vec<String>>,
    /// For each worker whose disk was read: the claims of which it has a copy that is no longer in service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub superseded: BTreeMap<String, Vec<String>>,
    /// The workers that respond, and whose disks have no volume that has been in service. It needs no API server.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub without_volumes: Vec<String>,
    /// The claims that should have backups.
    pub protected: Vec<String>,
    /// The nodes for whose portable volumes the other workers have no room.
    pub without_room: Vec<String>,
    /// What the tenant must know about its volumes, such as the age of restored data.
    pub volume_notices: Vec<String>,
    /// Whether [`Driver::apply`] would refuse to start, for another reason than a host that is down or unreachable.
    pub is_blocked: bool,
    /// What [`Driver::apply`] would do.
    pub drift: Drift,
    /// The operating system of each node that responded.
    pub systems: BTreeMap<String, System>,
    /// The components that it uses, by name.
    pub components: BTreeMap<String, crate::model::record::Component>,
    /// What the tenant runs in it. `None` if that cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applications: Option<Applications>,
    /// The load of each node that responded.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub usage: BTreeMap<String, NodeUsage>,
    /// The cluster's own CA in PEM, if the routers pass TLS through to its API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_ca: Option<String>,
}

impl Report {
    /// Whether every host is known to match the cluster file.
    pub(crate) fn is_converged(&self) -> bool {
        self.drift == Drift::None
            && !self.is_blocked
            && self.unreachable.is_empty()
            && self.workers_down.is_some()
    }

    pub(crate) fn is_up(&self, node: &str) -> Option<bool> {
        let mut down = self.workers_down.as_ref()?.iter().chain(&self.masters_down);
        Some(down.all(|it| it != node))
    }

    /// Whether a host of the cluster file has shown a sign of life.
    pub(crate) fn responds(&self, node: &str) -> bool {
        let has_run = self.workers_down.is_some() || !self.unreachable.is_empty();
        self.systems.contains_key(node) || (has_run && self.unreachable.iter().all(|it| it != node))
    }

    pub(crate) fn claims_on(&self, node: &str) -> Option<Vec<String>> {
        Some(self.claims.as_ref()?.get(node).cloned().unwrap_or_default())
    }

    /// A node's claims whose volumes no data disk holds. `None` if the claims cannot be listed.
    pub(crate) fn off_disk(&self, node: &str) -> Option<Vec<String>> {
        let images = BTreeSet::from_iter(self.images.get(node).into_iter().flatten());
        let mut claims = self.claims_on(node)?;
        claims.retain(|claim| !images.contains(claim));
        Some(claims)
    }

    pub(crate) fn is_portable(&self, node: &str, claim: &String) -> bool {
        self.portable.get(node).is_some_and(|it| it.contains(claim))
    }

    pub(crate) fn facts(&self, node: &str) -> NodeFacts {
        let has_room = self.without_room.iter().all(|it| it != node);
        let is_lost = |claim: &String| !has_room || !self.is_portable(node, claim);
        NodeFacts {
            is_up: self.is_up(node),
            rollbacks: self.rollbacks.get(node).cloned().unwrap_or_default(),
            claims: self
                .claims_on(node)
                .map(|it| it.into_iter().filter(is_lost).collect()),
        }
    }
}

/// `credentials` of a binding. It has no `Debug`, so that it cannot reach a log.
#[derive(Serialize, Deserialize)]
pub struct Credentials {
    /// A complete kubeconfig file.
    pub kubeconfig: String,
    /// The URL of the cluster's API.
    pub server: String,
    /// The bearer token in the kubeconfig.
    pub token: String,
    /// When it expires. The API reports it in the binding's metadata.
    #[serde(default, skip_serializing)]
    pub expires: Millis,
}
