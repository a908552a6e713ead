//! The backups of a cluster's volumes, and what its tenant asks of them.

use serde::{Deserialize, Serialize};

use crate::model::clock::Millis;
use crate::model::failure::Failure;
use crate::model::parameters::VolumeRequest;

/// What the broker knows of a cluster's volumes. Unlike their annotations, a tenant cannot change it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Volumes {
    /// Whether the last health check found any that should have backups.
    pub exist: bool,
    /// A checksum of those claims' names.
    pub claims_checksum: u32,
    /// When a check last found that checksum changed.
    pub claims_changed: Millis,
    /// When their last backup began.
    pub last_run: Millis,
    /// The size of their backups.
    pub stored_bytes: u64,
    /// What the cluster's directory held besides its backup files, around the last attempt. It includes what failed attempts have left.
    pub measured_bytes: u64,
    /// The part of `stored_bytes` that the newest backup needs.
    pub needed_bytes: u64,
    /// The 20 whose backups need attention first, in that order.
    pub backups: Vec<VolumeBackup>,
    /// When their repository was last found damaged.
    pub repaired: Option<Millis>,
    /// What the running backup is doing.
    pub progress: Option<String>,
    /// What the cluster's update does, if it concerns only volumes.
    pub request: Option<VolumeRequest>,
    /// The latest restore points of superseded data, newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub superseded: Vec<SupersededData>,
    /// Why the last attempt to take such a point failed, unless its host was merely unreachable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superseded_failure: Option<Failure>,
}

/// A restore point with the data that a worker still had when it returned after a restore in its place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupersededData {
    /// The restore point's name.
    pub point: String,
    /// The worker.
    pub node: String,
    /// The claims.
    pub claims: Vec<String>,
}

/// What waits for a worker that is down, and what a restore in its place would lose.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WaitingVolumes {
    /// Some of the pods that use its volumes.
    pub pods: Vec<String>,
    /// The time of the oldest among their newest restore points.
    pub backed_up: Option<Millis>,
    /// Some of the claims that have no restore point.
    pub without_backup: Vec<String>,
}

/// One volume's backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeBackup {
    /// `NAMESPACE/NAME`
    pub claim: String,
    /// When its newest verified backup was taken or, without one, when the first was tried.
    pub since: Millis,
    /// Whether it has one.
    pub exists: bool,
    /// Whether it gets restore points between the cluster's backups.
    pub is_frequent: bool,
    /// Why the last attempt failed, for the operator and for the tenant.
    pub failure: Option<[String; 2]>,
}
