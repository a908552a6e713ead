//! The backups of a cluster's volumes, and what its tenant asks of them.

use serde::{Deserialize, Serialize};

use crate::model::clock::Millis;
use crate::model::parameters::VolumeRequest;

/// What the broker knows of a cluster's volumes. Unlike their annotations, a tenant cannot change it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Volumes {
    /// Whether the last health check found any that should have backups.
    pub exist: bool,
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
